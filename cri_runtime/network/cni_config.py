"""Loads CNI network configurations, and builds the input for each plugin.

Source: CNI specification 1.0.0, sections 1 (configuration format) and 3 (execution of network configurations).
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from knarr.cri_runtime.network.errors import ConfigInvalid
from knarr.cri_runtime.network.types import PodIdentity, PortMapping
from knarr.formats import go_json

VERSIONS = ("0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0")
RESULT = {
    "interfaces": [{"name": str, "mac": str, "sandbox": str}],
    "ips": [{"address": str, "interface": go_json.Pointer(int)}],
}
"""The fields of a plugin's output that the runtime reads."""
_PLUGIN = {"cniVersion": str, "name": str, "type": str, "capabilities": go_json.Map(bool)}
BURST_MAX = (1 << 32) - 1
"""The largest burst size, in bits, that the CNI bandwidth plugin accepts."""
PROTOCOLS = {0: "tcp", 1: "udp", 2: "sctp"}


@dataclass(frozen=True)
class NetworkConfig:
    """A CNI network configuration with its list of plugins."""

    name: str
    version: str
    plugins: Sequence[Mapping[str, Any]]
    disable_check: bool = False


def find_config(directory: Path) -> NetworkConfig | None:
    """Load the directory's alphabetically first CNI configuration, or return None. Raises ConfigInvalid."""
    names = sorted(path for path in directory.glob("*") if path.suffix in (".conflist", ".conf", ".json"))
    return load_config(names[0]) if names else None


def load_config(path: Path) -> NetworkConfig:
    """Read a ``.conflist`` file or a single plugin's configuration file. Raises ConfigInvalid."""
    try:
        data = go_json.loads(path.read_bytes(), {"plugins": [_PLUGIN]} if path.suffix == ".conflist" else _PLUGIN)
    except (OSError, ValueError) as err:
        raise ConfigInvalid(f"CNI configuration {path}: {err}") from err
    if not isinstance(data, dict):
        raise ConfigInvalid(f"CNI configuration {path} is not a JSON object")
    plugins = data.get("plugins") if path.suffix == ".conflist" else [data]
    if not data.get("name") or not isinstance(plugins, list) or not plugins:
        raise ConfigInvalid(f"CNI configuration {path} needs a name and at least one plugin")
    for plugin in plugins:
        if not isinstance(plugin, dict) or not plugin.get("type") or "/" in plugin["type"]:
            raise ConfigInvalid(f"CNI configuration {path}: each plugin needs a type, the name of a program")
    version = str(data.get("cniVersion", "0.3.0"))
    if version not in VERSIONS:
        raise ConfigInvalid(f"CNI configuration {path}: cniVersion {version} is not one of {', '.join(VERSIONS)}")
    return NetworkConfig(data["name"], version, plugins, bool(data.get("disableCheck", False)))


def request_of(
    config: NetworkConfig, plugin: Mapping[str, Any], runtime: Mapping[str, Any], previous: Mapping[str, Any] | None
) -> dict[str, Any]:
    """Build the JSON configuration that a plugin reads from stdin (CNI specification, section 3).

    ``runtime`` maps capability names to values. The plugin only receives the capabilities that it declares.
    """
    request = {key: value for key, value in plugin.items() if key not in ("capabilities", "args")}
    request |= {"cniVersion": config.version, "name": config.name}
    declared = {name for name, enabled in (plugin.get("capabilities") or {}).items() if enabled}
    if values := {name: value for name, value in runtime.items() if name in declared}:
        request["runtimeConfig"] = values
    if previous is not None:
        request["prevResult"] = previous
    return request


def runtime_config(pod: PodIdentity, mappings: Iterable[PortMapping]) -> dict[str, Any]:
    """Return the pod's values for the CNI capabilities portMappings, bandwidth and dns. Raises ConfigInvalid."""
    ports = [
        {
            "hostPort": mapping.host_port,
            "containerPort": mapping.container_port,
            "protocol": PROTOCOLS[mapping.protocol],
            **({"hostIP": mapping.host_ip} if mapping.host_ip else {}),
        }
        for mapping in mappings
        if mapping.host_port
    ]
    values = {"portMappings": ports, "bandwidth": _bandwidth(pod.annotations), "dns": dict(pod.dns)}
    return {name: value for name, value in values.items() if value}


def _bandwidth(annotations: Mapping[str, str]) -> dict[str, int]:
    """Convert a pod's bandwidth annotations to the settings of the CNI bandwidth plugin."""
    limits: dict[str, int] = {}
    for direction in ("ingress", "egress"):
        name = f"kubernetes.io/{direction}-bandwidth"
        if name in annotations:
            limits |= {f"{direction}Rate": _quantity(name, annotations[name]), f"{direction}Burst": BURST_MAX}
    return limits


def _quantity(name: str, text: str) -> int:
    parts = re.fullmatch(r"(\d+(?:\.\d+)?)([kMGTP]|[KMGTP]i|)", text)
    if parts is None:
        raise ConfigInvalid(f'annotation {name}: "{text}" is not a rate in bits per second, such as 10M')
    base, power = (1024, "KMGTP") if parts[2].endswith("i") else (1000, "kMGTP")
    return int(float(parts[1]) * base ** (power.index(parts[2][0]) + 1 if parts[2] else 0))


def arguments(pod: PodIdentity, sandbox_id: str) -> str:
    """CNI_ARGS, as Kubernetes runtimes pass them."""
    pairs = {
        "IgnoreUnknown": "1",
        "K8S_POD_NAMESPACE": pod.namespace,
        "K8S_POD_NAME": pod.name,
        "K8S_POD_INFRA_CONTAINER_ID": sandbox_id,
        "K8S_POD_UID": pod.uid,
    }
    return ";".join(f"{key}={value}" for key, value in pairs.items())


def addresses_of(result: Mapping[str, Any]) -> tuple[list[str], str, str]:
    """Return the pod's IP addresses (IPv4 first), interface name and MAC address from a CNI result."""
    interfaces = result.get("interfaces") or []
    ips = result.get("ips") or []
    inside = {i for i, interface in enumerate(interfaces) if interface.get("sandbox")}
    addresses = [ip["address"].partition("/")[0] for ip in ips if ip.get("interface", 0) in inside]
    addresses = addresses or [ip["address"].partition("/")[0] for ip in ips]
    device: Mapping[str, str] = next((interface for interface in interfaces if interface.get("sandbox")), {})
    ordered = sorted(addresses, key=lambda address: ":" in address)
    return ordered, device.get("name", "eth0"), device.get("mac", "")
