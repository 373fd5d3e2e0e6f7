"""Chooses the HTTPS names of a project's services, such as ``web.shop.localhost``.

This module is pure (it does no I/O).
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.networking.dev_names import DOMAIN, DevName
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.urls.model import DEFAULT_PORTS, scheme_of, speaks_http
from knarr.ctl.client.urls.published import service_name
from knarr.ctl.dev.plan.exposure import DEBUGGER_PORTS, tcp_ports, tcp_services
from knarr.ctl.dev.project.documents import Key, key_of
from knarr.ctl.projects.names import object_name

LABEL_MAX = 63


class SchemePort(NamedTuple):
    """A port, and the URL scheme of the protocol that it probably speaks."""

    port: int
    scheme: str
    is_http: bool


class WebPort(NamedTuple):
    """A port that probably serves HTTP, with the first DNS label of its hostname (such as ``web``)."""

    label: str
    port: int
    scheme: str
    is_http: bool = False
    """Whether the port is known to speak HTTP, so that its URL may be requested."""

    def named(self, domain: str) -> DevName:
        """Return this port's full hostname under ``domain``, with its number and scheme."""
        return DevName(f"{self.label}.{domain}", self.port, self.scheme)


def choose_domain(directory: Path, namespace: str, suffix: str, own: Collection[str], taken: Collection[str]) -> str:
    """Return the project's domain, such as ``shop.localhost`` for a directory named ``shop``.

    If that domain is in ``taken``, ``suffix`` is appended to its first label. ``own`` lists the domains that the
    project already uses, so that a project keeps its suffix after the conflict ends.
    """
    name = object_name(directory.name if namespace == "default" else f"{directory.name}-{namespace}")
    short = f"{name}.{DOMAIN}"
    long = f"{_with_suffix(name, suffix)}.{DOMAIN}"
    return long if long in own or short in taken else short


def label_ports(service: str, ports: Iterable[SchemePort], used: set[str]) -> list[WebPort]:
    """Assign a DNS label to each HTTP port of a service, and add the labels to ``used``.

    The first port gets the service's name, such as ``web``. Further ports get labels such as ``web-8081``.
    """
    name = object_name(service)
    labeled = []
    for port, scheme, is_http in ports:
        if scheme not in DEFAULT_PORTS or port in DEBUGGER_PORTS:
            continue
        label = _with_suffix(name, str(port)) if name in used else name
        if label and label not in used:
            used.add(label)
            labeled.append(WebPort(label, port, scheme, is_http))
    return labeled


def web_ports(documents: Sequence[Document]) -> Mapping[Key, list[WebPort]]:
    """Return the HTTP ports of each TCP Service, skipping ExternalName Services."""
    used: set[str] = set()
    ports = {}
    for service in tcp_services(documents):
        if "externalName" not in service["spec"]:
            ports[key_of(service)] = label_ports(_plain_name(service), _ports_of(service), used)
    return ports


def _ports_of(service: Document) -> Iterable[SchemePort]:
    for port in tcp_ports(service["spec"]):
        number = port.get("port")
        target = port.get("targetPort")
        if not isinstance(number, int) or target in DEBUGGER_PORTS:
            continue
        protocol = port.get("appProtocol") or port.get("name") or ""
        target_number = target if isinstance(target, int) else 0
        yield SchemePort(number, scheme_of(number, protocol, target_number), speaks_http(number, protocol, target or 0))


def _plain_name(service: Document) -> str:
    """Return a Service's name, or the workload's name if the Service publishes a Compose service's ports."""
    name = key_of(service).name
    selector = service["spec"].get("selector") or {}
    workload = str(selector.get("app", ""))
    if name in (service_name(workload, True), service_name(workload, False)):
        return workload
    return name


def _with_suffix(label: str, suffix: str) -> str:
    length = LABEL_MAX - len(suffix) - 1
    return f"{label[:length]}-{suffix}"
