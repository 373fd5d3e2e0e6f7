"""The gRPC status API: ``knarr.proxy.v1.Proxy``."""

from collections import Counter
from ipaddress import IPv4Address

import grpc

from knarr.processes.metrics import Text
from knarr.protos.knarr import proxy_pb2, proxy_pb2_grpc
from knarr.proxy.policy.admission import Admissions
from knarr.proxy.userspace.dataplane import BackendStatus, DataPlane, ListenerStatus
from knarr.proxy.userspace.sockets import host_port

SERVICE = "knarr.proxy.v1.Proxy"


class Proxy(proxy_pb2_grpc.ProxyServicer):
    """Returns the state and the counters of the data plane, and tells kubelets when a pod's policies are in force."""

    def __init__(self, plane: DataPlane, admissions: Admissions) -> None:
        self._plane = plane
        self._admissions = admissions

    async def AwaitPolicies(
        self, request: proxy_pb2.AwaitPoliciesRequest, context: grpc.aio.ServicerContext
    ) -> proxy_pb2.AwaitPoliciesResponse:
        """Respond once the packet filter and the data plane apply the network policies to a pod."""
        try:
            IPv4Address(request.address)
        except ValueError as err:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(err))
        await self._admissions.wait(request)
        await self._plane.workers.sync()
        return proxy_pb2.AwaitPoliciesResponse()

    async def ListListeners(
        self, request: proxy_pb2.ListListenersRequest, context: grpc.aio.ServicerContext
    ) -> proxy_pb2.ListListenersResponse:
        """Return every listener with its backends, its connection counts and any error."""
        return proxy_pb2.ListListenersResponse(listeners=[_listener(status) for status in await self._plane.status()])


async def describe(plane: DataPlane, text: Text) -> None:
    """Add the connection metrics of each service to a /metrics response."""
    total = Counter[tuple[str, str]]()
    accepted = Counter[tuple[str, str]]()
    for status in await plane.status():
        key = status.listener.namespace, status.listener.service
        accepted[key] += status.accepted
        total[key] += sum(backend.open for backend in status.backends)
    for (namespace, service), count in sorted(accepted.items()):
        labels = {"namespace": namespace, "service": service}
        text.counter("knarr_proxy_connections_total", "Connections to services.", count, **labels)
        text.gauge("knarr_proxy_connections_open", "Open connections to services.", total[namespace, service], **labels)


def _listener(status: ListenerStatus) -> proxy_pb2.Listener:
    listener = status.listener
    return proxy_pb2.Listener(
        namespace=listener.namespace,
        service=listener.service,
        port_name=listener.port_name,
        protocol=listener.protocol,
        address=host_port(listener.address, listener.port),
        role=listener.role,
        backends=[_backend(backend) for backend in status.backends],
        connections_accepted=status.accepted,
        error=status.error,
    )


def _backend(status: BackendStatus) -> proxy_pb2.Backend:
    return proxy_pb2.Backend(
        address=host_port(status.address, status.port),
        pod=status.pod,
        node=status.node,
        ready=status.ready,
        connections_open=status.open,
        connections_total=status.total,
    )
