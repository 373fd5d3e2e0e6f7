"""The control planes of a cluster whose objects are in an etcd cluster of its own: each notes itself there.

It has the methods of ``raftstore.peerclient.Members`` that the commands for members of our own store use.
"""

import asyncio
import hashlib
from collections.abc import Sequence
from typing import Self

from ctl.local.etcd.access import client, unusable
from ctl.local.etcd.mark import HIDDEN, claim
from ctl.local.running.servers import api_server_of
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings
from protos.etcd.rpc_pb2 import Member
from raftstore import errors
from raftstore.client import Client, prefix_end
from raftstore.peerclient import Report

NOTES = HIDDEN + b"control-planes/"
"""One key for each, with its name; the value is the URL by which ``Settings.members`` names it."""
ANSWER_S = 3.0


class Planes:
    """Use it with ``async with``. Methods raise EtcdError."""

    def __init__(self, layout: Layout, settings: Settings) -> None:
        self._etcd, self._layout, self._settings = client(layout, settings), layout, settings

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._etcd.aclose()

    async def note(self) -> None:
        """Note that this machine is a control plane."""
        await self._etcd.put(NOTES + self._settings.node_name.encode(), self._settings.store_peer.encode())

    async def list(self) -> Sequence[Member]:
        """All control planes, sorted by name."""
        kvs = (await self._etcd.range(NOTES, prefix_end(NOTES))).kvs
        names = [pair.key.removeprefix(NOTES).decode() for pair in kvs]
        return [
            Member(ID=id_of(name), name=name, peerURLs=[pair.value.decode()])
            for name, pair in zip(names, kvs, strict=True)
        ]

    async def reports(self) -> Sequence[Report]:
        """All control planes, with the URLs of those whose API servers answer."""
        return await asyncio.gather(*map(self._report, await self.list()))

    async def _report(self, plane: Member) -> Report:
        server = f"https://{api_server_of(plane.peerURLs[0])}"
        try:
            async with Client([server], self._layout.admin_tls(), ANSWER_S) as api:
                await api.status()
        except (errors.EtcdError, OSError):
            return Report(plane)
        return Report(plane, plane.peerURLs[0])

    async def remove(self, id: int) -> None:
        """Forget a control plane."""
        for plane in await self.list():
            if id == plane.ID:
                await self._etcd.delete_range(NOTES + plane.name.encode())


async def enter(layout: Layout, settings: Settings) -> None:
    """Mark the objects in etcd as this cluster's, and note this machine among its control planes, if there are several.
    Raises LabError."""
    await claim(layout, settings)
    if settings.members:
        async with Planes(layout, settings) as planes:
            try:
                await planes.note()
            except errors.EtcdError as err:
                raise unusable(settings, err) from err


def id_of(name: str) -> int:
    """A number for a name, the same on all machines. Pure."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8])
