"""Chooses the HTTPS names of a project's services, such as ``web.shop.localhost``. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.networking.dev_names import DOMAIN, DevName
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.urls.model import DEFAULT_PORTS, scheme_of
from knarr.ctl.client.urls.published import service_name
from knarr.ctl.dev.plan.exposure import tcp_services
from knarr.ctl.dev.project.documents import Key, key_of
from knarr.ctl.projects.names import object_name

DEBUGGER_PORTS = (2345, 5005, 5678, 9229, 40000)
"""The usual ports of Delve, Java, debugpy and Node. A debugger takes any connection for its client."""
LABEL_MAX = 63


class WebPort(NamedTuple):
    """A port that probably speaks HTTP, and the first label of its name."""

    label: str
    port: int
    scheme: str

    def named(self, domain: str) -> DevName:
        """Its name in the project's domain."""
        return DevName(f"{self.label}.{domain}", self.port, self.scheme)


def choose_domain(directory: Path, namespace: str, suffix: str, own: Collection[str], taken: Collection[str]) -> str:
    """The domain of a project: its directory's name, with a unique ``suffix`` if another project has that.

    ``own`` are the domains of the project's names now. It keeps the long one when the short one becomes free.
    """
    name = object_name(directory.name if namespace == "default" else f"{directory.name}-{namespace}")
    short, long = f"{name}.{DOMAIN}", f"{_with_suffix(name, suffix)}.{DOMAIN}"
    return long if long in own or short in taken else short


def label_ports(service: str, ports: Iterable[tuple[int, str]], used: set[str]) -> list[WebPort]:
    """Label the ports of a service, each with its scheme. The first has the service's name. It updates ``used``."""
    labeled = []
    for port, scheme in ports:
        labels = (object_name(service), _with_suffix(object_name(service), str(port)))
        label = next((label for label in labels if label not in used), "")
        if label and scheme in DEFAULT_PORTS and port not in DEBUGGER_PORTS:
            used.add(label)
            labeled.append(WebPort(label, port, scheme))
    return labeled


def web_ports(documents: Sequence[Document]) -> Mapping[Key, list[WebPort]]:
    """The HTTP ports of each Service that has pods or endpoints. It may have none."""
    used: set[str] = set()
    services = (item for item in tcp_services(documents) if "externalName" not in item["spec"])
    return {key_of(item): label_ports(_plain_name(item), _ports_of(item), used) for item in services}


def _ports_of(service: Document) -> Iterable[tuple[int, str]]:
    for port in service["spec"]["ports"]:
        number, target = port.get("port"), port.get("targetPort")
        if port.get("protocol", "TCP") == "TCP" and isinstance(number, int) and target not in DEBUGGER_PORTS:
            protocol = port.get("appProtocol") or port.get("name") or ""
            yield number, scheme_of(number, protocol, target if isinstance(target, int) else 0)


def _plain_name(service: Document) -> str:
    """The name of a Service, or of the Compose service whose published ports it has."""
    name, workload = key_of(service).name, str((service["spec"].get("selector") or {}).get("app", ""))
    return workload if name in (service_name(workload, True), service_name(workload, False)) else name


def _with_suffix(label: str, suffix: str) -> str:
    return f"{label[: LABEL_MAX - len(suffix) - 1]}-{suffix}"
