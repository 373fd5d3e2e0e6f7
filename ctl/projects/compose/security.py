"""Converts a Compose service's security options and network isolation to their Kubernetes equivalents.

A manifest must not silently allow what the Compose file forbids. So a security profile that cannot be converted is
rejected, and NetworkPolicies keep the project's networks apart.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable

from knarr.control.api.serialization.documents import Document
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.model import (
    Service,
)
from knarr.ctl.projects.compose.project import Project

_UNCONFINED = re.compile(r"\w+[=:]unconfined|label[=:](disable|type:(spc|container_runtime|unconfined)_t)")
_DEFAULT_PROFILES = {"seccomp=builtin": "seccompProfile", "apparmor=docker-default": "appArmorProfile"}
_DNS = {"ports": [{"port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]}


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
    if service.get("network_mode") == "none":
        return spec
    networks = service.get("networks", {}).keys()
    if not networks or not all(project.model["networks"][key].get("internal") for key in networks):
        return None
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
