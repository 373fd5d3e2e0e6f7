"""The connections of a client to its API servers."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from knarr.control.client.failover import Failover
from knarr.protos.knarr.cluster_pb2_grpc import ClusterStub
from knarr.rpc.http2 import Channel
from knarr.rpc.serving import ONE_OF_SEVERAL, TLS, open_channel


class Connection:
    """The gRPC channels to one or more API servers.

    ``more`` is a file with additional server addresses, one per line. The file is reread whenever a server fails.
    """

    def __init__(self, servers: str | Sequence[str], tls: TLS | None, more: Path | None = None) -> None:
        addresses = [servers] if isinstance(servers, str) else servers
        self._tls = tls
        self._more = more
        self._channels: dict[str, Any] = {}
        self._stubs: list[Callable[[], Any]] = []
        self._failover = Failover(self._stubs, asyncio.sleep, self._reload_servers)
        for address in dict.fromkeys(addresses):
            self._add(address, len(addresses) > 1)
        self._reload_servers()

    def _add(self, server: str, has_failover: bool) -> None:
        is_remote = self._more is not None and not server.startswith("127.")  # a local server's exit is noticed at once
        is_local = not (has_failover or is_remote)
        channel = Channel(server, self._tls) if is_local else open_channel(server, self._tls, ONE_OF_SEVERAL)
        self._channels[server] = channel
        stub = ClusterStub(channel)
        self._stubs.append(lambda: stub)

    def _reload_servers(self) -> None:
        """Add any new servers from the server list file. Servers that were removed from the file are kept."""
        if self._more is None:
            return
        with suppress(OSError):  # the file does not exist until the cluster has several hosts
            for server in self._more.read_text().split():
                if server not in self._channels:
                    self._add(server, has_failover=True)

    @property
    def stub(self) -> Any:
        """Return the gRPC stub to use for the next call."""
        return self._failover if self._more or len(self._stubs) > 1 else self._stubs[0]()

    async def aclose(self) -> None:
        """Close all channels. This terminates active calls and watches."""
        for channel in self._channels.values():
            await channel.close()
