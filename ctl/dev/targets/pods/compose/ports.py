"""Finds what holds the host ports of a Compose project, and withdraws those that are taken.

The kernel would send such a port's connections to the pod instead of its holder, or the pod would stay pending. Without
the host port the application still runs, at the address of its Service, so two checkouts can run side by side.
"""

import json
import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client
from knarr.ctl.client.context import Context
from knarr.ctl.client.docker.engine import Client as Engine
from knarr.ctl.client.urls.lookup import forwarder_report_dir
from knarr.ctl.client.urls.published import HOST_PORTS, service_name, service_port_name
from knarr.ctl.client.urls.reach import is_local
from knarr.ctl.dev.project.documents import PROJECT, key_of, template_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.port_forwarder.plan import ANY, LOAD_BALANCERS, LOCALHOST, LOCALHOST6
from knarr.ctl.local.host.port_forwarder.start import forwarded_ports
from knarr.ctl.local.state.local_https import HTTPS_PORT
from knarr.ctl.projects.compose import labels
from knarr.linux.host_access import LOWEST_PORT, shift_port
from knarr.linux.port_holder import find_holder, servers
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.core_v1_pb2 import Pod, PodSpec

PROTOCOLS = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP}


class HostPort(NamedTuple):
    """A port of the host. ``address`` is empty for all addresses."""

    protocol: str
    address: str
    number: int

    def __str__(self) -> str:
        text = f"{self.address}:{self.number}".lstrip(":")
        return text if self.protocol == "TCP" else f"{text}/{self.protocol.lower()}"

    def collides(self, other: "HostPort") -> bool:
        """Whether both would get the same connections."""
        addresses = {self.address, other.address} - {"", ANY, "::"}
        return (self.protocol, self.number) == (other.protocol, other.number) and len(addresses) < 2


Taken = dict[tuple[str, HostPort], str]
"""By the name of a workload and its port: why the port is not available, and the remedy."""


async def find_taken(context: Context, client: Client, documents: Sequence[Document], project: str, node: str) -> Taken:
    """The host ports of ``documents`` that others hold, or that two of them request."""
    requests = [(key_of(item), _host_port(port)) for item in documents for port in _container_ports(item)]
    if not requests:
        return {}
    users: list[tuple[Deployment | Pod, PodSpec]] = [
        (item, item.spec.template.spec)  # it keeps its ports while it has no pod
        for item in (await client.list(Deployment, "", label_selector=PROJECT)).items
        if item.spec.replicas
    ]
    pods = (await client.list(Pod, "", field_selector=f"spec.nodeName={node}")).items
    users += [(pod, pod.spec) for pod in pods if pod.status.phase not in ("Succeeded", "Failed")]
    taken: Taken = {}
    for index, (key, port) in enumerate(requests):
        holders = [obj for obj, spec in users if any(map(port.collides, _ports_of(spec)))]
        foreign = [obj for obj in holders if obj.metadata.labels.get(PROJECT) != project and not meta.is_deleting(obj)]
        if twins := [other.name for other, earlier in requests[:index] if port.collides(earlier)]:
            taken[key.name, port] = f"the service {twins[0]} also publishes it: change one of the two ports"
        elif foreign:
            taken[key.name, port] = _describe_object(foreign[0])
        elif not any(isinstance(obj, Pod) for obj in holders) and (cause := _find_on_host(context, port)):
            taken[key.name, port] = cause
    return taken


def withdraw(documents: Sequence[Document], taken: Taken) -> None:
    """Remove host ports from the workloads and from the annotations of their Services, in place. Pure."""
    by_name = {(item["kind"], key_of(item).name): item for item in documents}
    for name, port in taken:
        ports = _container_ports(by_name.get(("Deployment", name)) or by_name["Job", name])
        ports[:] = [item for item in ports if _host_port(item) != port]
        annotations = by_name["Service", service_name(name, not port.address)]["metadata"]["annotations"]
        addresses = json.loads(annotations[HOST_PORTS])
        addresses.pop(service_port_name(port.protocol, port.number), None)
        annotations[HOST_PORTS] = json.dumps(addresses)


def _container_ports(document: Document) -> list[Document]:
    template = template_of(document)
    return template["spec"]["containers"][0].get("ports", []) if template else []


def _host_port(port: Document) -> HostPort:
    return HostPort(port["protocol"], port.get("hostIP", ""), port["hostPort"])


def _ports_of(spec: PodSpec) -> Iterable[HostPort]:
    ports = (port for container in spec.containers for port in container.ports)
    return (HostPort(port.protocol or "TCP", port.hostIP, port.hostPort) for port in ports)


def _describe_object(obj: Deployment | Pod) -> str:
    metadata = obj.metadata
    text = f"{type(obj).__name__.lower()}/{metadata.name} in namespace {metadata.namespace} has it"
    if PROJECT in metadata.labels:
        return f"{text}: change the port, or run 'ctl dev --down -n {metadata.namespace}' in that project's directory"
    return f"{text}: change the port, or delete that pod"


def _find_on_host(context: Context, port: HostPort) -> str:
    """Why a port that no pod has is not available; empty if it is."""
    if port.address and not is_local(port.address):
        return f"this host does not have the address {port.address}: change it"
    report_dir = forwarder_report_dir(context.layout.state_dir)
    number = shift_port(port.number, int(LOWEST_PORT.read_text()) if report_dir else 0)
    # A host port takes precedence over a load balancer, such as the project's own, which keeps its own address.
    forwarded = [item for item in forwarded_ports(report_dir) if not item["problem"]] if report_dir else []
    balanced = {item["machine"] for item in forwarded if item["cluster"].startswith(LOAD_BALANCERS)}
    # The proxy only borrows the port of the HTTPS names.
    balanced |= {item["machine"] for item in forwarded if item["cluster"] == f"{LOCALHOST}:{HTTPS_PORT}"}
    protocol = PROTOCOLS.get(port.protocol, 0)
    if not protocol:
        return ""
    for server in servers(protocol):
        address = LOCALHOST if server.address == LOCALHOST6 else server.address
        held = HostPort(port.protocol, address, server.port)
        if not held.collides(port._replace(number=number)) or str(held) in balanced:
            continue
        if (holder := find_holder(protocol, server.address, number)) and holder.module != "knarr.proxy.worker":
            return _find_container(context, port._replace(number=number)) or f"{holder.name} has it: {holder.remedy}"
    return ""


def _find_container(context: Context, port: HostPort) -> str:
    """The engine runs for as long as a container publishes a port, so it need not be started."""
    with suppress(CtlError, OSError):
        if not (path := context.listening_engine_socket()):
            return ""
        for container in Engine(path).list_containers():
            published = (item for item in container["Ports"] or () if item.get("PublicPort"))
            if any(port.collides(HostPort(item["Type"].upper(), item["IP"], item["PublicPort"])) for item in published):
                name = container["Names"][0].lstrip("/")
                if project := (container["Labels"] or {}).get(labels.PROJECT):
                    remedy = f"run 'ctl compose -p {project} stop'"
                    return f"the container {name} of the Compose project {project} has it: {remedy}"
                return f"the container {name} has it: run 'ctl container stop {name}'"
    return ""
