"""The membership list of a cluster that uses an external etcd: each control plane registers itself there.

It implements the methods of ``raftstore.peerclient.Members`` that the membership commands use for the built-in store.
"""

import hashlib
from collections.abc import Sequence
from typing import Self

from knarr.concurrency.tasks import gather
from knarr.ctl.local.external_etcd.connection import client, to_user_error
from knarr.ctl.local.external_etcd.ownership import INTERNAL_PREFIX, claim
from knarr.ctl.local.host.clients import api_server_of
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.protos.etcd.rpc_pb2 import Member
from knarr.raftstore import errors
from knarr.raftstore.client import Client, prefix_end
from knarr.raftstore.peerclient import Report

MEMBERS_PREFIX = INTERNAL_PREFIX + b"control-planes/"
"""The etcd key prefix under which each control plane registers its name and peer URL."""
TIMEOUT_S = 3.0


class ControlPlanes:
    """An async context manager for the list of control planes stored in etcd. Its methods raise EtcdError."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._etcd = client(cluster)
        self._layout = cluster.layout
        self._settings = cluster.settings

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._etcd.aclose()

    async def note(self) -> None:
        """Register this host as a control plane."""
        await self._etcd.put(MEMBERS_PREFIX + self._settings.node_name.encode(), self._settings.store_peer.encode())

    async def list(self) -> Sequence[Member]:
        """All control planes, sorted by name."""
        kvs = (await self._etcd.range(MEMBERS_PREFIX, prefix_end(MEMBERS_PREFIX))).kvs
        names = [pair.key.removeprefix(MEMBERS_PREFIX).decode() for pair in kvs]
        return [
            Member(ID=id_of(name), name=name, peerURLs=[pair.value.decode()])
            for name, pair in zip(names, kvs, strict=True)
        ]

    async def reports(self) -> Sequence[Report]:
        """Return a report for each control plane that says whether its API server responds."""
        return await gather([self._report(plane) for plane in await self.list()])

    async def _report(self, plane: Member) -> Report:
        server = f"https://{api_server_of(plane.peerURLs[0])}"
        try:
            async with Client([server], self._layout.admin_tls(), TIMEOUT_S) as api:
                await api.status()
        except errors.EtcdError, OSError:
            return Report(plane)
        return Report(plane, plane.peerURLs[0])

    async def remove(self, id: int) -> None:
        """Unregister a control plane."""
        for plane in await self.list():
            if id == plane.ID:
                await self._etcd.delete_range(MEMBERS_PREFIX + plane.name.encode())


async def register(cluster: LocalCluster) -> None:
    """Mark the etcd data as owned by this cluster, and register this host in the list of control planes, if any.

    Raises LocalClusterError.
    """
    await claim(cluster)
    if cluster.settings.members:
        async with ControlPlanes(cluster) as planes:
            try:
                await planes.note()
            except errors.EtcdError as err:
                raise to_user_error(cluster.settings, err) from err


def id_of(name: str) -> int:
    """Derive a stable member ID from a node name."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8])
