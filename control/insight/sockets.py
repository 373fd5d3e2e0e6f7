"""The ports on which a pod listens, as its node reports them. This module is pure (it does no I/O)."""

from collections.abc import Iterator

from knarr.containers import interception
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import join_names
from knarr.protos.k8s import core_v1_pb2 as core


def open_ports(pod: core.Pod, protocol: str, cluster: ClusterView) -> list[int]:
    """The ports on which a pod listens, excluding those on loopback addresses."""
    return sorted({port for address, port in _listening_sockets(pod, protocol, cluster) if not _is_loopback(address)})


def port_problem(pod: core.Pod, port: int, protocol: str, cluster: ClusterView) -> str:
    """Describe why a pod refuses connections to a port.

    Return "" if the port is open or the pod's sockets are unknown.
    """
    ports = open_ports(pod, protocol, cluster)
    if cluster.sockets(pod) is None or port in ports:
        return ""
    if address := next(
        (address for address, number in _listening_sockets(pod, protocol, cluster) if number == port), ""
    ):
        if pod.status.reason == interception.REASON:  # 'ctl intercept' sends the traffic there
            return ""
        return f"the program listens only on {address}:{port}, which is not reachable from outside the pod"
    other = "UDP" if protocol == "TCP" else "TCP"
    if port in open_ports(pod, other, cluster):
        return f"the program listens on no {protocol} port {port}, but on {other} port {port}"
    return f"the program listens on {join_names(list(map(str, ports))) if ports else f'no {protocol} port'}"


def _listening_sockets(pod: core.Pod, protocol: str, cluster: ClusterView) -> Iterator[tuple[str, int]]:
    return ((socket.address, socket.port) for socket in cluster.sockets(pod) or () if socket.protocol == protocol)


def _is_loopback(address: str) -> bool:
    return address.startswith("127.") or address == "::1"
