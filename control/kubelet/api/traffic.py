"""Network diagnostics from the kernel: the listening sockets of a pod, and the clients of a service.

Both are read only on request, for ``ctl why``.
"""

import json
import struct
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path

from control.kubelet.cri.runtime import Runtime
from knarr.linux import conntrack
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from protos.cri import runtime_pb2 as cri
from protos.knarr import node_pb2 as pb

LISTENING = {"TCP": "0A", "UDP": "07"}
"""The state of a listening socket, as it appears in /proc/net."""
CALLERS_MAX = 50


async def process_of(runtime: Runtime, container_id: str) -> int:
    """The pid of a container, which knarr's runtime and containerd report in the verbose status; otherwise 0."""
    response = await runtime.call(
        "ContainerStatus", cri.ContainerStatusRequest(container_id=container_id, verbose=True)
    )
    return int(json.loads(response.info.get("info", "{}")).get("pid", 0))


def sockets(pid: int) -> list[pb.Socket]:
    """The sockets that listen in the network of a process. Raises OSError if the process is gone."""
    tables, listening = Path(f"/proc/{pid}/net"), list[pb.Socket]()
    for protocol in LISTENING:
        with (tables / protocol.lower()).open() as lines:
            listening += parse_sockets(protocol, lines)
        with suppress(FileNotFoundError), (tables / f"{protocol.lower()}6").open() as lines:  # IPv6 may be off
            listening += parse_sockets(protocol, lines)
    return listening


def parse_sockets(protocol: str, lines: Iterable[str]) -> Iterator[pb.Socket]:
    """The listening sockets in a table of /proc/net. An address consists of words in host byte order. Pure."""
    for line in lines:
        _, local, _, state, *_ = line.split()
        if state == LISTENING[protocol]:
            digits, port = local.split(":")
            words = [int(digits[at : at + 8], 16) for at in range(0, len(digits), 8)]
            address = ip_address(struct.pack(f"={len(words)}I", *words))
            if isinstance(address, IPv6Address):
                address = address.ipv4_mapped or address
            yield pb.Socket(protocol=protocol, address=str(address), port=int(port, 16))


def callers(request: pb.CallersRequest) -> list[pb.Caller]:
    """The most frequent clients of a service. The kernel tracks a connection for two minutes after it is closed.

    Raises OSError.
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
