"""Private addresses: members of the pod network that other hosts reach only through published ports.

Docker containers and build steps share the bridge with pods, which every node must reach. So the bridge's table has a
set with their addresses. An empty file per sandbox records that it is private, and :meth:`PrivateAddresses.load`
rebuilds the set from these files.
"""

import errno
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from knarr.cri_runtime.network.ipam import AddressPool
from knarr.cri_runtime.network.ruleset import PRIVATE, table_of
from knarr.linux import nft
from knarr.linux.netlink import Netlink, Request

_NO_TABLE = frozenset({errno.ENOENT})
"""The errors to ignore when another program has flushed nftables, since the table is restored soon afterwards."""


class PrivateAddresses:
    """Tracks the sandboxes on a bridge that other hosts may only reach through published ports."""

    def __init__(self, directory: Path, bridge: str, pool: AddressPool) -> None:
        self._directory = directory
        self._table = table_of(bridge)
        self._pool = pool
        self._owners: set[str] = set()

    def __contains__(self, owner: str) -> bool:
        return owner in self._owners

    def load(self) -> list[Request]:
        """Load the stored sandbox IDs, and return the netlink requests that add their addresses to the nftables set."""
        with suppress(FileNotFoundError):
            self._owners = {path.name for path in self._directory.iterdir()}
        return self._additions(self._owners)

    def add(self, owner: str, kernel: Netlink | None) -> None:
        """Block direct access to a sandbox from other hosts.

        If ``kernel`` is None, the change is only saved to disk.
        """
        self._directory.mkdir(parents=True, exist_ok=True)
        (self._directory / owner).touch()
        self._owners.add(owner)
        if kernel is not None:
            _send(kernel, self._additions([owner]))

    def release(self, owner: str, kernel: Netlink) -> None:
        """Remove a sandbox from the private set, if present. Call this before its address is freed."""
        if owner in self._owners:
            _send(kernel, nft.delete_values(self._table, PRIVATE, self._keys([owner])))
            (self._directory / owner).unlink(missing_ok=True)
            self._owners.remove(owner)

    def reconcile(self, live: set[str], kernel: Netlink) -> None:
        """Release the owners that are not in ``live``."""
        for owner in self._owners - live:
            self.release(owner, kernel)

    def _keys(self, owners: Iterable[str]) -> list[bytes]:
        return [address.packed for owner in owners if (address := self._pool.address_of(owner))]

    def _additions(self, owners: Iterable[str]) -> list[Request]:
        return nft.add_values(self._table, PRIVATE, dict.fromkeys(self._keys(owners), b""), is_new=False)


def _send(kernel: Netlink, requests: list[Request]) -> None:
    if requests:
        kernel.request(*nft.transaction(replace(request, tolerated=_NO_TABLE) for request in requests))
