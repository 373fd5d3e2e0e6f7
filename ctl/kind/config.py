"""Parse and validate kind's configuration file (v1alpha4).

As in kind, unknown keys are errors, and string fields accept any scalar. The dataclass fields are named after the YAML
keys, so the classes also serve as the schema. This module is pure (it does no I/O).
"""

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass, field, is_dataclass
from ipaddress import ip_address, ip_network
from itertools import combinations
from typing import Any, get_args, get_origin, get_type_hints

from knarr.ctl.lib.errors import CtlError
from knarr.formats import yaml_reader
from knarr.formats.yaml_reader.scalars import WORD_BOOLEANS

API_VERSION = "kind.x-k8s.io/v1alpha4"
CONTROL_PLANE = "control-plane"
WORKER = "worker"
NAME = r"^[a-z0-9.-]+$"


@dataclass
class Mount:
    """A host path to mount into a node (``extraMounts`` in a kind config)."""

    containerPath: str = ""
    hostPath: str = ""
    readOnly: bool = False
    selinuxRelabel: bool = False
    propagation: str = ""


@dataclass
class PortMapping:
    """A node port to publish on the host (``extraPortMappings``). A host port of 0 or -1 selects a free port."""

    containerPort: int = 0
    hostPort: int = 0
    listenAddress: str = ""
    protocol: str = ""


@dataclass
class JsonPatch:
    """An item of ``kubeadmConfigPatchesJSON6902``."""

    group: str = ""
    version: str = ""
    kind: str = ""
    patch: str = ""


@dataclass
class Node:
    """A node in a kind config."""

    role: str = ""
    image: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    extraMounts: list[Mount] = field(default_factory=list)
    extraPortMappings: list[PortMapping] = field(default_factory=list)
    kubeadmConfigPatches: list[str] = field(default_factory=list)
    kubeadmConfigPatchesJSON6902: list[JsonPatch] = field(default_factory=list)


@dataclass
class Networking:
    """The ``networking`` section of a kind config."""

    ipFamily: str = ""
    apiServerPort: int = 0
    apiServerAddress: str = ""
    podSubnet: str = ""
    serviceSubnet: str = ""
    disableDefaultCNI: bool = False
    kubeProxyMode: str = ""
    dnsSearch: list[str] = field(default_factory=list)


@dataclass
class Config:
    """A kind cluster configuration."""

    kind: str = ""
    apiVersion: str = ""
    name: str = ""
    nodes: list[Node] = field(default_factory=list)
    networking: Networking = field(default_factory=Networking)
    featureGates: dict[str, bool] = field(default_factory=dict)
    runtimeConfig: dict[str, str] = field(default_factory=dict)
    kubeadmConfigPatches: list[str] = field(default_factory=list)
    kubeadmConfigPatchesJSON6902: list[JsonPatch] = field(default_factory=list)
    containerdConfigPatches: list[str] = field(default_factory=list)
    containerdConfigPatchesJSON6902: list[str] = field(default_factory=list)


def parse(text: str, warn: yaml_reader.Warn) -> Config:
    """Parse the first YAML document in ``text`` as a kind config. Raises CtlError."""
    try:
        document = yaml_reader.compose_first(text, yaml_reader.GO_YAML_3, warn)
        members = document.value if document is not None and isinstance(document.value, dict) else {}
        header = {key: member.value for key, member in members.items()}
        version, kind = (_decode(header.get(key), str, key) for key in ("apiVersion", "kind"))
        if version != API_VERSION:
            raise CtlError(f"unknown apiVersion: {version} (use {API_VERSION})")
        if kind != "Cluster":
            raise CtlError(f"unknown kind {kind} for apiVersion: {version} (use Cluster)")
        config: Config = _decode(document, Config, "")
    except ValueError as err:
        raise CtlError(f"unable to decode config: {err}") from err
    return config


def complete(config: Config, name: str, image: str) -> None:
    """Apply the flags ``--name`` and ``--image``, and the defaults, and validate the result. Raises CtlError."""
    config.name = name or config.name or "kind"
    config.nodes = config.nodes or [Node()]
    for node in config.nodes:
        node.role = node.role or CONTROL_PLANE
        node.image = image or node.image
    if problems := list(_problems(config)):
        raise CtlError("; ".join(problems))


def _decode(node: yaml_reader.Node | None, kind: Any, path: str) -> Any:
    """Convert a YAML node to the type ``kind``. ``path`` is used in error messages. Raises ValueError."""
    origin = get_origin(kind) or kind
    if node is None or node.value is None:
        return origin()
    value = node.value
    if is_dataclass(kind) and isinstance(value, dict):
        return _decode_fields(value, kind, path)
    if origin is dict and isinstance(value, dict):
        return {key: _decode(member.value, get_args(kind)[1], f"{path}.{key}") for key, member in value.items()}
    if origin is list and isinstance(value, list):
        items = (item for item in value if item.value is not None)
        return [_decode(item, get_args(kind)[0], f"{path}[{index}]") for index, item in enumerate(items)]
    if kind is str and node.is_scalar:
        return value if isinstance(value, str) else node.text
    if kind is bool and isinstance(value, bool):
        return value
    if kind is bool and node.text in WORD_BOOLEANS:  # where a boolean is expected, even a quoted "yes" is one
        return WORD_BOOLEANS[node.text]
    if kind is int and isinstance(value, (int, float)) and not isinstance(value, bool) and math.isfinite(value):
        return int(value)
    expected = {str: "a string", bool: "true or false", int: "a number", list: "a list"}.get(origin, "a mapping")
    raise ValueError(f"line {node.line}: {path} must be {expected}")


def _decode_fields(members: dict[str, yaml_reader.Member], kind: Any, path: str) -> Any:
    types = get_type_hints(kind)
    values = {}
    for key, member in members.items():
        if key not in types:
            where = path or "the config"
            raise ValueError(
                f"line {member.key.line}: field {key} not found in {where}, which may have {', '.join(types)}"
            )
        values[key] = _decode(member.value, types[key], f"{path}.{key}".lstrip("."))
    return kind(**values)


def _problems(config: Config) -> Iterator[str]:
    if not re.fullmatch(NAME, config.name):
        yield f"'{config.name}' is not a valid cluster name, cluster names must match `{NAME}`"
    yield from _network_problems(config.networking)
    for index, node in enumerate(config.nodes):
        for problem in _node_problems(node):
            yield f"invalid configuration for node {index}: {problem}"
    if all(node.role != CONTROL_PLANE for node in config.nodes):
        yield f"must have at least one {CONTROL_PLANE} node"


def _network_problems(networking: Networking) -> Iterator[str]:
    if not -1 <= networking.apiServerPort <= 65535:
        yield f"invalid apiServerPort: invalid port number: {networking.apiServerPort}"
    family = networking.ipFamily or "ipv4"
    if family not in ("ipv4", "ipv6", "dual"):
        yield f"invalid ipFamily: {family} (use ipv4, ipv6 or dual)"
    if networking.kubeProxyMode not in ("", "iptables", "ipvs", "nftables", "none"):
        yield f"invalid kubeProxyMode: {networking.kubeProxyMode} (use iptables, ipvs, nftables or none)"
    allowed = {"ipv4": [[4]], "ipv6": [[6]]}.get(family, [[4], [6], [4, 6]])
    for key, text in (("podSubnet", networking.podSubnet), ("serviceSubnet", networking.serviceSubnet)):
        if text and sorted(map(_version_of, text.split(","))) not in allowed:
            yield f"invalid {key}: {text} is not one CIDR for each IP family of the cluster ({family})"


def _version_of(cidr: str) -> int:
    """Return the IP version of a CIDR, or 0 if the CIDR is invalid."""
    try:
        return ip_network(cidr, strict=False).version if cidr.partition("/")[2].isdecimal() else 0
    except ValueError:
        return 0


def _node_problems(node: Node) -> Iterator[str]:
    if node.role not in (CONTROL_PLANE, WORKER):
        yield f'"{node.role}" is not a valid node role (use {CONTROL_PLANE} or {WORKER})'
    for mount in node.extraMounts:
        if mount.propagation not in ("", "None", "HostToContainer", "Bidirectional"):
            yield f"invalid propagation: {mount.propagation} (use None, HostToContainer or Bidirectional)"
    for mapping in node.extraPortMappings:
        for key, port in (("hostPort", mapping.hostPort), ("containerPort", mapping.containerPort)):
            if not -1 <= port <= 65535:
                yield f"invalid {key}: invalid port number: {port}"
        if mapping.protocol.upper() not in ("", "TCP", "UDP", "SCTP"):
            yield f"invalid protocol: {mapping.protocol} (use TCP, UDP or SCTP)"
        if not listen_address(mapping):
            yield f"invalid listenAddress: {mapping.listenAddress} is not an IP address"
    for one, other in combinations(node.extraPortMappings, 2):
        addresses = {listen_address(one), listen_address(other)}
        is_same_port = one.hostPort == other.hostPort > 0 and protocol_of(one) == protocol_of(other)
        if is_same_port and (len(addresses) == 1 or "0.0.0.0" in addresses):
            yield f"invalid extraPortMappings: two of them have the host port {one.hostPort}"


def listen_address(mapping: PortMapping) -> str:
    """Return a port mapping's listen address (0.0.0.0 by default), or an empty string if it is invalid."""
    try:
        address = ip_address(mapping.listenAddress or "0.0.0.0")
    except ValueError:
        return ""
    return "0.0.0.0" if address.is_unspecified else str(address)


def protocol_of(mapping: PortMapping) -> str:
    """Return a port mapping's protocol in upper case. The default is TCP."""
    return mapping.protocol.upper() or "TCP"
