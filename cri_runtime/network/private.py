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
"""Another program has flushed the ruleset. The table is about to be restored from the records."""


class PrivateAddresses:
    """The private sandboxes of one bridge. ``pool`` has their addresses."""

    def __init__(self, directory: Path, bridge: str, pool: AddressPool) -> None:
        self._directory = directory
        self._table = table_of(bridge)
        self._pool = pool
        self._owners: set[str] = set()

    def __contains__(self, owner: str) -> bool:
        return owner in self._owners

    def load(self) -> list[Request]:
        """Read the records, and return the requests that fill an empty set."""
        with suppress(FileNotFoundError):
            self._owners = {path.name for path in self._directory.iterdir()}
        return self._additions(self._owners)

    def add(self, owner: str, kernel: Netlink | None) -> None:
        """Make the address of ``owner`` private. Without ``kernel``, only record that. Idempotent."""
        self._directory.mkdir(parents=True, exist_ok=True)
        (self._directory / owner).touch()
        self._owners.add(owner)
        if kernel is not None:
            _send(kernel, self._additions([owner]))

    def release(self, owner: str, kernel: Netlink) -> None:
        """Undo :meth:`add`, before the address is freed. ``owner`` need not be private."""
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
