"""Lets a port that one rootless cluster has only borrowed, such as its registry's 5000, pass to another of that user.

With root, a borrowed port has no socket, so anyone can bind it. Here a forwarder must hold one on the host. So the
forwarders of a user signal to each other:

| signal | raised by the forwarder whose cluster | the other forwarders |
| --- | --- | --- |
| ``BORROWED`` | has borrowed the port | mirror it by a redirect, which leaves it free in their clusters |
| ``REQUESTED`` | listens on such a port, which the host refuses | close it on the host, if they have borrowed it |

A signal is a listening abstract socket in the host's network namespace, so it ends with its process. Any user can bind
any such name, so a signal counts only if its owner is this user.
"""

import asyncio
import os
import socket
import struct
from collections.abc import Collection, Mapping
from contextlib import ExitStack, suppress

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.host.port_forwarder.plan import Port
from knarr.linux import nft, redirects
from knarr.linux.constants import SO_PEERCRED
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink

BORROWED = "borrowed"
REQUESTED = "requested"
TABLE = f"{redirects.PREFIX}forwarder"
CREDENTIALS = struct.Struct("=iII")
USER = rootless_user()
"""The user's ID on the host. It is read before the forwarder enters the user namespace."""


class Signals:
    """The signals of one kind, for TCP ports by their numbers."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._raised: dict[int, socket.socket] = {}

    def replace(self, numbers: Collection[int]) -> None:
        """Raise the signal for exactly these ports, except where another process has raised it."""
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
        """Return those of these ports for which another process of this user has raised the signal."""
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
    """The redirects in a cluster from the ports that other clusters have borrowed to the relays that mirror them."""

    def __init__(self) -> None:
        """Use the packet filter of the calling thread's namespace. Raises OSError."""
        self._kernel = Netlink(NETLINK_NETFILTER)

    def replace(self, outward: Mapping[Port, Port]) -> None:
        """Redirect each port of an outward plan whose relay has another number. Raises OSError."""
        targets = {redirects.Endpoint(*port): relay.number for relay, port in outward.items() if relay != port}
        desired = redirects.Content(host=targets)
        if desired != (redirects.read(self._kernel, TABLE) or redirects.Content()):
            requests = [*redirects.create(TABLE), *redirects.update(TABLE, redirects.Content(), desired)]
            self._kernel.request(*nft.transaction(requests))
