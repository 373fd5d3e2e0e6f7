"""Network diagnostics from the kernel: the listening sockets of a pod, and the clients of a service.

Both are read only on request, for ``ctl why``.
"""

import json
import socket
from collections import Counter
from ipaddress import IPv4Address
from typing import Any

from knarr.control.kubelet.cri.runtime import Runtime
from knarr.linux import conntrack
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.network.loopback.servers import servers_of_pod
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import node_pb2 as pb

PROTOCOLS = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP}
CALLERS_MAX = 50


async def info_of(runtime: Runtime, container_id: str) -> dict[str, Any]:
    """Return the runtime's details of a container, such as the pid of its main process."""
    response = await runtime.call(
        "ContainerStatus", cri.ContainerStatusRequest(container_id=container_id, verbose=True)
    )
    return dict(json.loads(response.info.get("info", "{}")))


def sockets(info: dict[str, Any]) -> list[pb.Socket]:
    """Return the listening sockets of the pod of the container that ``info`` describes. Raises OSError."""
    return [
        pb.Socket(protocol=name, address=server.address, port=server.port)
        for name, protocol in PROTOCOLS.items()
        for server in servers_of_pod(protocol, info)
    ]


def callers(request: pb.CallersRequest) -> list[pb.Caller]:
    """Return the most frequent recent clients of a Service, from the kernel's connection tracking.

    The kernel remembers a closed connection for two minutes. Raises OSError.
    """
    addresses = {int(IPv4Address(address)) for address in request.addresses if ":" not in address}
    with Netlink(NETLINK_NETFILTER) as kernel:
        counts = Counter(
            connection.client
            for connection in conntrack.connections(kernel)
            if connection.original_address in addresses
        )
    top = counts.most_common(CALLERS_MAX)
    return [pb.Caller(address=str(IPv4Address(client)), connections=number) for client, number in top]
