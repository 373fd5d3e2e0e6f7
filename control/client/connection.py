"""The connections of a client to its API servers. They go on with new certificates when their files change."""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from control.client.failover import Failover
from knarr.rpc.http2 import Channel
from knarr.rpc.serving import ONE_OF_SEVERAL, TLS, open_channel
from protos.knarr.cluster_pb2_grpc import ClusterStub

CHECK_S = 60.0
"""How often the certificates are looked at, seconds."""


class Connection:
    """gRPC channels to the API servers. ``stub`` is for the next call; running streams keep the channel they have.

    ``more``: a file with further servers, a line each. It is read again whenever a server fails.
    """

    def __init__(self, servers: str | Sequence[str], tls: TLS | None, more: Path | None = None) -> None:
        addresses = [servers] if isinstance(servers, str) else servers
        self._tls, self._more = tls, more
        self._channels: dict[str, _Channel] = {}
        self._stubs: list[Callable[[], Any]] = []
        self._any = Failover(self._stubs, asyncio.sleep, self._look)
        for address in addresses:
            self._add(address, len(addresses) > 1)
        self._look()

    def _add(self, server: str, is_one_of_several: bool) -> None:
        is_far = self._more is not None and not server.startswith("127.")  # the end of a near one is noticed at once
        self._channels[server] = _Channel(server, self._tls, ONE_OF_SEVERAL if is_one_of_several or is_far else ())
        self._stubs.append(partial(getattr, self._channels[server], "stub"))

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
            await channel.aclose()


class _Channel:
    """The connection to one server."""

    def __init__(self, server: str, tls: TLS | None, options: Sequence[tuple[str, Any]]) -> None:
        self._server, self._tls, self._options = server, tls, options
        self._channels: list[Any] = []
        self._written_at, self._check_at = 0, 0.0
        self._open()

    def _open(self) -> None:
        self._written_at = self._certificate_age()
        self._check_at = time.monotonic() + CHECK_S
        is_near = not self._options
        channel = Channel(self._server, self._tls) if is_near else open_channel(self._server, self._tls, self._options)
        self._channels.append(channel)
        self._stub = ClusterStub(self._channels[-1])

    def _certificate_age(self) -> int:
        return self._tls.cert.stat().st_mtime_ns if self._tls else 0

    @property
    def stub(self) -> Any:
        """The stub for a new call."""
        if self._tls is not None and time.monotonic() >= self._check_at:
            self._check_at = time.monotonic() + CHECK_S
            try:
                if self._certificate_age() != self._written_at:
                    self._open()
            except OSError:  # the files are being replaced, or are gone: the old channel may still do
                pass
        return self._stub

    async def aclose(self) -> None:
        """Close the channels of all certificates."""
        for channel in self._channels:
            await channel.close()
