"""A grpcio channel that uses renewed certificates. grpcio itself reads them once, when a channel is created."""

from collections.abc import Callable
from functools import partial
from typing import Any, Self

import grpc

from knarr.rpc.tls import TLS, Reloading

CALL_KINDS = frozenset({"unary_unary", "unary_stream", "stream_unary", "stream_stream"})


class ReloadingChannel:
    """Starts each call on a channel with the current content of the TLS files. Running calls keep their channel."""

    def __init__(self, tls: TLS, connect: Callable[[grpc.ChannelCredentials], grpc.aio.Channel]) -> None:
        """Raises OSError for an unreadable file."""
        self._opened: list[grpc.aio.Channel] = []

        def open_next() -> grpc.aio.Channel:
            self._opened.append(connect(tls.channel_credentials()))
            return self._opened[-1]

        self._channel = Reloading(tls, open_next)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        """Close the channels of all certificates."""
        for channel in self._opened:
            await channel.close(grace)

    def __getattr__(self, name: str) -> Any:
        """See grpc.aio.Channel."""
        return partial(self._bind, name) if name in CALL_KINDS else getattr(self._channel.current(), name)

    def _bind(self, kind: str, *method: Any, **codecs: Any) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            return getattr(self._channel.current(), kind)(*method, **codecs)(*arguments, **options)

        return call
