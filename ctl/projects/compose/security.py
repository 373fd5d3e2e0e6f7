"""Converts a Compose service's security options and network isolation to their Kubernetes equivalents.

A manifest must not silently allow what the Compose file forbids. So a setting that restricts access or protects data
is rejected if it cannot be converted, and NetworkPolicies keep the project's networks apart.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable, Iterator

from knarr.control.api.networking.builtin_peers import DNS_NAMESPACE, DNS_POD, DNS_PORT, NAME_LABEL
from knarr.control.api.pods.annotations import INTERNAL, NO_NETWORK
from knarr.control.api.serialization.documents import Document
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.model import (
    Service,
)
from knarr.ctl.projects.compose.project import Project

_UNCONFINED = re.compile(r"\w+[=:]unconfined|label[=:](disable|type:(spc|container_runtime|unconfined)_t)")
_DEFAULT_PROFILES = {"seccomp=builtin": "seccompProfile", "apparmor=docker-default": "appArmorProfile"}
_DNS = {
    "to": [
        {"namespaceSelector": {"matchLabels": {NAME_LABEL: DNS_NAMESPACE}}, "podSelector": {"matchLabels": DNS_POD}}
    ],
    "ports": [{"port": DNS_PORT, "protocol": protocol} for protocol in ("UDP", "TCP")],
}
_HARMLESS_NETWORK_OPTIONS = {"com.docker.network.driver.mtu", "com.docker.network.bridge.name"}
_ORDINARY = {
    "network_mode": ("", "none", "host", "bridge", "default"),
    "runtime": ("", "runc", "nvidia"),
    "stop_signal": ("", "SIGTERM", "TERM", "15", "SIGKILL", "KILL", "9"),
    "userns_mode": ("", "host"),
}
"""The values of these service keys that a pod can enforce, or that restrict nothing."""


def lost_protections(project: Project) -> list[str]:
    """Return the settings that restrict access or protect data, and that pods lack, such as "volume db: driver"."""
    lost = [f"service {name}: {key}" for name, service in project.services.items() for key in _lost_by(service)]
    for name, volume in project.used("volumes").items():
        if volume.get("driver", "local") != "local":
            lost.append(f"volume {name}: driver")
        if volume.get("driver_opts"):
            lost.append(f"volume {name}: driver_opts")
    for name, network in project.used("networks").items():
        if network.get("driver", "bridge") not in ("bridge", "overlay"):
            lost.append(f"network {name}: driver")
        if network.get("driver_opts", {}).keys() - _HARMLESS_NETWORK_OPTIONS:
            lost.append(f"network {name}: driver_opts")
    return lost


def _lost_by(service: Service) -> Iterator[str]:
    yield from (key for key in ("volumes_from", "pre_stop", "umask") if service.get(key))
    yield from (key for key, ordinary in _ORDINARY.items() if service.get(key, "") not in ordinary)
    for entry in service.get("tmpfs", ()):
        target, _, options = entry.partition(":")
        for option in options.split(","):
            if option in ("noexec", "nosuid") or (option.startswith("mode=") and not option.endswith("777")):
                yield f"the option {option} of the tmpfs {target}"
    for mount in service.get("volumes", ()):
        if mount["type"] == "cluster":
            yield f"the cluster volume at {mount['target']}"
        if mount.get("bind", {}).get("recursive") in ("disabled", "readonly"):
            yield f"bind.recursive at {mount['target']}"
        if int(mount.get("tmpfs", {}).get("mode") or 0o777) & 0o777 != 0o777:
            yield f"tmpfs.mode at {mount['target']}"


def confinement_of(project: Project, service: Service) -> str:
    """Return ``NO_NETWORK`` for ``network_mode: none``, ``INTERNAL`` if all networks are internal, or else ""."""
    if service.get("network_mode") == "none":
        return NO_NETWORK
    networks = service.get("networks", {})
    return INTERNAL if networks and all(project.model["networks"][key].get("internal") for key in networks) else ""


def security_context(name: str, service: Service, on_omitted: Callable[[str], object]) -> Document:
    """Convert a service's ``security_opt`` to securityContext fields. Raises CtlError.

    Options that only lift a restriction are dropped and passed to ``on_omitted``.
    """
    context: Document = {}
    for option in service.get("security_opt", ()):
        key, value = [*re.split("[=:]", option, maxsplit=1), "true"][:2]
        if key == "no-new-privileges":
            context["allowPrivilegeEscalation"] = value.lower() in ("0", "f", "false")
        elif field := _DEFAULT_PROFILES.get(f"{key}={value}"):
            context[field] = {"type": "RuntimeDefault"}
        elif _UNCONFINED.fullmatch(option):
            on_omitted(option)
        else:
            fail(
                f'service "{name}": convert cannot translate the security_opt {option}, and the pod would run without '
                "it: remove it, convert, and then add the profile to the pod's securityContext"
            )
    return context


def network_policy(project: Project, name: str, label_of: Callable[[str], str]) -> Document | None:
    """Return a NetworkPolicy spec if a service has ``network_mode: none`` or only internal networks, or None.

    ``label_of`` maps a service name to the value of its ``app`` label.
    """
    service = project.services[name]
    spec = {"podSelector": {"matchLabels": {"app": label_of(name)}}, "policyTypes": ["Ingress", "Egress"]}
    confinement = confinement_of(project, service)
    if confinement != INTERNAL:
        return spec if confinement else None
    networks = service["networks"].keys()
    members = project.services | project.inactive
    labels = sorted({label_of(key) for key, other in members.items() if networks & other.get("networks", {}).keys()})
    peers = [{"podSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": labels}]}}]
    return spec | {"ingress": [{"from": peers}], "egress": [{"to": peers}, _DNS]}


def separation_policy(project: Project, name: str, label_of: Callable[[str], str]) -> Document | None:
    """Return the spec of a NetworkPolicy that protects the service ``name``, or None if it needs no policy.

    The policy blocks connections from the project's services that share no network with this service. All other pods
    may still connect, and any client may use the published ports.
    """
    service = project.services[name]
    own = service.get("networks", {}).keys()
    members = project.services | project.inactive
    networks = {key: other["networks"] for key, other in members.items() if other.get("networks")}
    strangers = sorted({label_of(key) for key, theirs in networks.items() if own.isdisjoint(theirs)})
    if not own or not strangers:
        return None
    selector = {"matchExpressions": [{"key": "app", "operator": "NotIn", "values": strangers}]}
    rules: list[Document] = [{"from": [{"namespaceSelector": {}, "podSelector": selector}]}]
    if ports := [{"port": port["target"], "protocol": port["protocol"].upper()} for port in service.get("ports", ())]:
        rules.append({"ports": ports})
    return {"podSelector": {"matchLabels": {"app": label_of(name)}}, "policyTypes": ["Ingress"], "ingress": rules}
