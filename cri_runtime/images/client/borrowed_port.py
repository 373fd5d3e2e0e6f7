"""Decides who may serve images on the port that the local registry borrows, usually ``localhost:5000``.

Any user of the host can bind that port. If only root may push to the local registry, another user must not be able to
choose the images of root's pods in this way instead. So the runtime refuses a listener that root does not own.

Checking the listeners is not enough, because another user could bind the port right after the check. The runtime
therefore connects to the exact address of the server that it has checked, which no other user can bind meanwhile.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from socket import IPPROTO_TCP
from typing import NamedTuple

from knarr.cri_runtime.images.errors import RegistryError
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.linux.port_holder import Server, read_servers
lazy from knarr.cri_runtime.network.hostports import list_host_ports

LOOPBACK_OF = {"127.0.0.1": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::1": "[::1]", "::": "[::1]"}
"""Maps a server's listening address to the loopback address that is guaranteed to reach that server."""


class BorrowedPort(NamedTuple):
    """A localhost port that is forwarded to the local registry as long as no other program listens on it."""

    port: int
    registry_port: int

    def find_server(self) -> str:
        """Return the ``host:port`` to connect to. Raises RegistryError if another user listens on the port."""
        published = []
        with suppress(OSError), Netlink(NETLINK_NETFILTER) as kernel:  # without nftables, nothing is published
            published = [*list_host_ports(kernel)]
        is_published = any(
            (mapping.protocol, mapping.host_port) == (IPPROTO_TCP, self.port) and mapping.host_ip in ("", "127.0.0.1")
            for mapping in published
        )
        return self.choose_server(read_servers(IPPROTO_TCP, "thread-self"), is_published)

    def choose_server(self, listeners: Sequence[Server], is_published: bool) -> str:
        """Return the ``host:port`` to connect to, given the host's listening sockets.

        ``is_published`` says whether a container publishes the port. Raises RegistryError if a non-root user owns the
        listener.
        """
        if is_published:  # the kernel prefers a published port to any listener
            return f"127.0.0.1:{self.port}"
        for port in (self.port, self.registry_port):
            servers = [server for server in listeners if server.port == port and server.address in LOOPBACK_OF]
            for server in servers:
                if server.uid != 0:
                    raise RegistryError(
                        f"localhost:{self.port}",
                        f"user {server.uid} listens on localhost:{port}, but only root may provide images there. Stop "
                        "that program, or trust all users with 'ctl down' and 'ctl up --registry-pushes everybody'",
                    )
            if servers:
                return f"{LOOPBACK_OF[servers[0].address]}:{port}"
        return f"127.0.0.1:{self.port}"


def read_borrowed_port(file: Path) -> BorrowedPort | None:
    """Read ``PORT=REGISTRY_PORT`` from a file, or return None if the file is empty or missing. Raises OSError."""
    try:
        port, _, registry_port = file.read_text().strip().partition("=")
        return BorrowedPort(int(port), int(registry_port)) if port else None
    except FileNotFoundError:
        return None
    except ValueError as err:
        raise OSError(f"{file} must contain two ports, as in 5000=10262") from err
