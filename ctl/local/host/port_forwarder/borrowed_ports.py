"""Lets one rootless cluster give up an optional port when another cluster of the same user needs that port.

Such a port, like the registry's 5000, is called *borrowed*. With root it is only a NAT rule, so any program can still
bind the port. Without root, a port forwarder must listen on it, so the forwarders coordinate with two signals:

- ``BORROWED`` means that the sender has borrowed the port. Other forwarders mirror it with a redirect, so that the port
  stays free inside their clusters.
- ``REQUESTED`` means that the sender needs the port. The forwarder that has borrowed it closes it on the host.

A signal is a listening abstract socket, so it disappears when its process exits. Sockets of other users are ignored.
"""

import asyncio
import os
import socket
import struct
from collections.abc import Collection, Mapping
from contextlib import ExitStack, suppress

from knarr.ctl.lib.defaults import rootless_user
from knarr.linux import nft, redirects
from knarr.linux.constants import SO_PEERCRED
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.network.forwarded_ports import Port

BORROWED = "borrowed"
REQUESTED = "requested"
TABLE = f"{redirects.PREFIX}forwarder"
CREDENTIALS = struct.Struct("=iII")
USER = rootless_user()
"""The user's ID on the host. It is read before the forwarder enters the user namespace."""


class Signals:
    """Per-port flags that a user's port forwarders show to each other, implemented as abstract Unix sockets."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._raised: dict[int, socket.socket] = {}

    def replace(self, numbers: Collection[int]) -> None:
        """Set the flag for exactly these port numbers, skipping ports that another process has already flagged."""
        loop = asyncio.get_running_loop()
        for number in self._raised.keys() - numbers:
            with self._raised.pop(number) as listener:
                loop.remove_reader(listener)
        for number in set(numbers) - self._raised.keys():
            with suppress(OSError), ExitStack() as on_error:
                listener = on_error.enter_context(_open())
                listener.bind(self._name(number))
                listener.listen()
                loop.add_reader(listener, _discard_connection, listener)
                self._raised[number] = listener
                on_error.pop_all()

    def from_others(self, numbers: Collection[int]) -> set[int]:
        """Return the ports in ``numbers`` that another process of the same user has flagged."""
        return {number for number in numbers if number not in self._raised and self._is_raised(number)}

    def _is_raised(self, number: int) -> bool:
        with suppress(OSError), _open() as probe:
            probe.connect(self._name(number))
            credentials = probe.getsockopt(socket.SOL_SOCKET, SO_PEERCRED, CREDENTIALS.size)
            return bool(CREDENTIALS.unpack(credentials)[1] == os.geteuid())
        return False

    def _name(self, number: int) -> str:
        return f"\0knarr port {number} {self._kind} by {USER}"


def _open() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


def _discard_connection(listener: socket.socket) -> None:
    with suppress(OSError):
        listener.accept()[0].close()


class MirrorRedirects:
    """NAT rules that make a host port reachable inside the cluster without occupying that port number there."""

    def __init__(self) -> None:
        """Use the packet filter of the calling thread's namespace. Raises OSError."""
        self._kernel = Netlink(NETLINK_NETFILTER)

    def replace(self, outward: Mapping[Port, Port]) -> None:
        """Redirect each host port to its relay if their numbers differ.

        ``outward`` is keyed by relay. Raises OSError.
        """
        targets = {redirects.Endpoint(*port): relay.number for relay, port in outward.items() if relay != port}
        desired = redirects.Content(host=targets)
        if desired != (redirects.read(self._kernel, TABLE) or redirects.Content()):
            requests = [*redirects.create(TABLE), *redirects.update(TABLE, redirects.Content(), desired)]
            self._kernel.request(*nft.transaction(requests))
