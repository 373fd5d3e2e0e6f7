"""Decides which of the host's users count as the cluster's owner when they connect to a port on localhost."""

import os
from collections.abc import Iterator
from typing import TextIO

from knarr.linux.host_access import is_localhost_exported
from knarr.linux.socket_owner import find_owner


def acts_for_owner(user: int | None, owner: int, has_relay: bool) -> bool:
    """Return whether a connection from ``user`` counts as the owner's. ``user`` is None if it is unknown.

    ``has_relay`` is true under Lima and WSL, where root relays the connections of the owner's Mac or Windows programs.
    Elsewhere, root is not trusted, because a proxy that runs as root may relay connections from anyone.
    """
    return user == owner or (has_relay and user == 0)


class LocalClients:
    """Looks up the users of the host's TCP connections.

    Open ``tables``, the kernel's lists of sockets, and create this object before entering the cluster's user namespace.
    The kernel translates user IDs for the namespace that opened the file. In the cluster's namespace, the host's root
    would look like any other user.
    """

    def __init__(self, tables: list[TextIO]) -> None:
        self._tables = tables
        self._owner = os.geteuid()
        self._has_relay = is_localhost_exported()

    def is_owner(self, client: tuple[str, int], server: tuple[str, int]) -> bool:
        """Return whether an IPv4 connection is treated as coming from the cluster's owner. Raises OSError."""
        return acts_for_owner(find_owner(self._lines(), client, server), self._owner, self._has_relay)

    def _lines(self) -> Iterator[str]:
        for table in self._tables:
            # Each lookup gets a new buffer, because an old one could hold sockets that have been closed since.
            os.lseek(table.fileno(), 0, os.SEEK_SET)
            with os.fdopen(table.fileno(), closefd=False) as lines:
                yield from lines
