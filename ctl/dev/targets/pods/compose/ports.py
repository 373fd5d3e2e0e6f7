"""Detects host port conflicts for a Compose project, and removes the conflicting ports from its manifests.

A pod with a conflicting host port would either steal another program's connections or stay pending. Without the port,
the application is still reachable through its Service, so two checkouts can run side by side.
"""

import json
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import NamedTuple

from knarr.containers.port_users import describe_workload, find_user
from knarr.control.api import meta
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.lookup import forwarder_report_dir
from knarr.ctl.client.urls.published import HOST_PORTS, service_name, service_port_name
from knarr.ctl.client.urls.reach import is_local
from knarr.ctl.dev.project.documents import PROJECT, key_of, template_of
from knarr.ctl.local.host.port_forwarder.start import borrowed_ports, forwarded_ports
from knarr.ctl.local.state.local_https import HTTPS_PORT
from knarr.ctl.local.state.lock import claim
from knarr.linux.host_access import LOWEST_PORT, shift_port
from knarr.linux.port_holder import servers
from knarr.network.forwarded_ports import ANY, LOAD_BALANCERS, LOCALHOST, LOCALHOST6
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.core_v1_pb2 import Pod

LOCK_S = 30.0
PROTOCOLS = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP}


class HostPort(NamedTuple):
    """A host port. An empty ``address`` means all of the host's addresses."""

    protocol: str
    address: str
    number: int

    def __str__(self) -> str:
        text = f"{self.address}:{self.number}".lstrip(":")
        return text if self.protocol == "TCP" else f"{text}/{self.protocol.lower()}"

    def collides(self, other: HostPort) -> bool:
        """Return whether two host ports have the same protocol and number, and overlapping addresses."""
        if self.protocol != other.protocol or self.number != other.number:
            return False
        specific_addresses = {self.address, other.address} - {"", ANY, "::"}
        return len(specific_addresses) < 2


class PortRequest(NamedTuple):
    """A host port that one of the project's workloads publishes."""

    workload: str
    port: HostPort


Taken = dict[PortRequest, str]
"""Maps each unavailable host port to a message that explains the conflict and how to fix it."""


@contextmanager
def exclusive() -> Iterator[None]:
    """Keep other ``ctl dev`` processes from checking and claiming host ports during the block.

    The block runs anyway after ``LOCK_S``, because the other process may have been suspended.
    """
    deadline = time.monotonic() + LOCK_S
    while not (lock := claim("dev host ports")) and time.monotonic() < deadline:
        time.sleep(0.05)
    with lock or nullcontext():
        yield


def publishers(documents: Sequence[Document]) -> set[str]:
    """Return the names of the workloads that ask for a host port."""
    return {key_of(document).name for document in documents if _container_ports(document)}


async def find_taken(context: Context, client: Client, documents: Sequence[Document], project: str, node: str) -> Taken:
    """Return the requested host ports that are already in use or are requested twice."""
    requests = []
    for document in documents:
        for container_port in _container_ports(document):
            requests.append(PortRequest(key_of(document).name, _host_port(container_port)))
    if not requests:
        return {}
    users = await _list_users(client, node)
    taken: Taken = {}
    for index, request in enumerate(requests):
        port = request.port
        twins = [other.workload for other in requests[:index] if port.collides(other.port)]
        if twins:
            cause = f"the service {twins[0]} also publishes it: change one of the two ports"
        else:
            cause = _find_other_holder(context, port, users, project)
        if cause:
            taken[request] = cause
    return taken


def withdraw(documents: Sequence[Document], taken: Taken) -> None:
    """Remove the ``taken`` host ports from the workloads and their Service annotations, in place."""
    by_name = {(item["kind"], key_of(item).name): item for item in documents}
    for name, port in taken:
        workload = by_name.get(("Deployment", name)) or by_name["Job", name]
        ports = _container_ports(workload)
        ports[:] = [item for item in ports if _host_port(item) != port]
        service = by_name["Service", service_name(name, not port.address)]
        annotations = service["metadata"]["annotations"]
        addresses = json.loads(annotations[HOST_PORTS])
        addresses.pop(service_port_name(port.protocol, port.number), None)
        annotations[HOST_PORTS] = json.dumps(addresses)


def _container_ports(document: Document) -> list[Document]:
    template = template_of(document)
    return template["spec"]["containers"][0].get("ports", []) if template else []


def _host_port(port: Document) -> HostPort:
    return HostPort(port["protocol"], port.get("hostIP", ""), port["hostPort"])


def ports_of(obj: Deployment | Pod) -> list[HostPort]:
    """Return the host ports that a pod, or each pod of a Deployment, asks for."""
    spec = obj.spec if isinstance(obj, Pod) else obj.spec.template.spec
    ports = [port for container in spec.containers for port in container.ports]
    return [HostPort(port.protocol or "TCP", port.hostIP, port.hostPort) for port in ports]


async def _list_users(client: Client, node: str) -> list[Deployment | Pod]:
    """List the objects that may use host ports, which are all ``ctl dev`` Deployments and the pods on ``node``."""
    deployments = await client.list(Deployment, "", label_selector=PROJECT)
    pods = await client.list(Pod, "", field_selector=f"spec.nodeName={node}")
    # A Deployment keeps its ports while it has no pod.
    users: list[Deployment | Pod] = [deployment for deployment in deployments.items if deployment.spec.replicas]
    return users + [pod for pod in pods.items if not meta.pod_is_finished(pod)]


def _find_other_holder(context: Context, port: HostPort, users: Sequence[Deployment | Pod], project: str) -> str:
    """Return the reason why the project cannot use a host port, or an empty string if it can."""
    holders = [user for user in users if any(map(port.collides, ports_of(user)))]
    for obj in holders:
        if obj.metadata.labels.get(PROJECT) != project and not meta.is_deleting(obj):
            return _describe_object(obj)
    if any(isinstance(obj, Pod) for obj in holders):
        return ""
    return _find_on_host(context, port)


def _describe_object(obj: Deployment | Pod) -> str:
    metadata = obj.metadata
    holder = describe_workload(type(obj).__name__.lower(), metadata.name, metadata.namespace, metadata.labels)
    return f"{holder.name} has it: change the port, or {holder.remedy}"


def _find_on_host(context: Context, port: HostPort) -> str:
    """Describe a port conflict outside the cluster, or return an empty string if the port is available."""
    if port.address and not is_local(port.address):
        return f"this host does not have the address {port.address}: change it"
    report_dir = forwarder_report_dir(context.layout.state_dir)
    lowest_port = int(LOWEST_PORT.read_text()) if report_dir else 0
    shifted = port._replace(number=shift_port(port.number, lowest_port))
    borrowed = _find_borrowed(report_dir) if report_dir else set()
    protocol = PROTOCOLS.get(port.protocol, 0)
    if not protocol:
        return ""
    for server in servers(protocol):
        address = LOCALHOST if server.address == LOCALHOST6 else server.address
        held = HostPort(port.protocol, address, server.port)
        if not held.collides(shifted) or str(held) in borrowed:
            continue
        holder = find_user(protocol, server.address, shifted.number)
        if holder and holder.module != "knarr.proxy.worker":
            return f"{holder.name} has it: {holder.remedy}"
    return ""


def _find_borrowed(report_dir: Path) -> set[str]:
    """Return the host addresses and ports that the rootless port forwarder will release if a pod needs them."""
    borrowed = borrowed_ports(report_dir)
    for forward in forwarded_ports(report_dir):
        if forward["problem"]:
            continue
        # A load balancer, such as the project's own, keeps its own address.
        is_load_balancer = forward["cluster"].startswith(LOAD_BALANCERS)
        is_for_https_names = forward["cluster"] == f"{LOCALHOST}:{HTTPS_PORT}"
        if is_load_balancer or is_for_https_names:
            borrowed.add(forward["machine"])
    return borrowed
