"""Network diagnostics from the kernel: the listening sockets of a pod, and the clients of a service.

Both are read only on request, for ``ctl why``.
"""

import json
import socket
from collections import Counter
from ipaddress import IPv4Address

from knarr.control.kubelet.cri.runtime import Runtime
from knarr.linux import conntrack
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.linux.port_holder import read_servers
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import node_pb2 as pb

PROTOCOLS = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP}
CALLERS_MAX = 50


async def process_of(runtime: Runtime, container_id: str) -> int:
    """Return the pid of a container's main process, or 0 if the runtime does not report the pid."""
    response = await runtime.call(
        "ContainerStatus", cri.ContainerStatusRequest(container_id=container_id, verbose=True)
    )
    return int(json.loads(response.info.get("info", "{}")).get("pid", 0))


def sockets(pid: int) -> list[pb.Socket]:
    """Return the listening sockets in a process's network namespace. Raises OSError if the process is gone."""
    return [
        pb.Socket(protocol=name, address=server.address, port=server.port)
        for name, protocol in PROTOCOLS.items()
        for server in read_servers(protocol, pid)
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
