"""The connections of a client to its API servers."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from control.client.failover import Failover
from knarr.rpc.http2 import Channel
from knarr.rpc.serving import ONE_OF_SEVERAL, TLS, open_channel
from protos.knarr.cluster_pb2_grpc import ClusterStub


class Connection:
    """gRPC channels to the API servers. ``stub`` is for the next call.

    ``more``: a file with further servers, a line each. It is read again whenever a server fails.
    """

    def __init__(self, servers: str | Sequence[str], tls: TLS | None, more: Path | None = None) -> None:
        addresses = [servers] if isinstance(servers, str) else servers
        self._tls, self._more = tls, more
        self._channels: dict[str, Any] = {}
        self._stubs: list[Callable[[], Any]] = []
        self._any = Failover(self._stubs, asyncio.sleep, self._look)
        for address in addresses:
            self._add(address, len(addresses) > 1)
        self._look()

    def _add(self, server: str, is_one_of_several: bool) -> None:
        is_far = self._more is not None and not server.startswith("127.")  # the end of a near one is noticed at once
        is_near = not (is_one_of_several or is_far)
        channel = Channel(server, self._tls) if is_near else open_channel(server, self._tls, ONE_OF_SEVERAL)
        self._channels[server], stub = channel, ClusterStub(channel)
        self._stubs.append(lambda: stub)

    def _look(self) -> None:
        """Use the servers that the file lists now, too. One that it no longer lists stays, and does not answer."""
        if self._more is None:
            return
        with suppress(OSError):  # there is none before the cluster has several machines
            for server in self._more.read_text().split():
                if server not in self._channels:
                    self._add(server, is_one_of_several=True)

    @property
    def stub(self) -> Any:
        """The stub for a new call."""
        return self._any if self._more or len(self._stubs) > 1 else self._stubs[0]()

    async def aclose(self) -> None:
        """Close all channels; running calls and watches end."""
        for channel in self._channels.values():
            await channel.close()
