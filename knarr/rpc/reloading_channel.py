"""A grpcio channel that is replaced when it is out of date.

grpcio reads certificates once, when a channel is created. And after a failed connection attempt, it fails every call
with the error of that attempt until its backoff has passed, even if the server is back. Only a new channel helps.
"""

import warnings
from collections.abc import Callable
from functools import partial
from typing import Any, Self
from weakref import WeakSet

import grpc

from knarr.concurrency.tasks import TaskSet
from knarr.rpc.tls import TLS, Reloading

CALL_KINDS = frozenset({"unary_unary", "unary_stream", "stream_unary", "stream_stream"})

Connect = Callable[[grpc.ChannelCredentials | None], grpc.aio.Channel]


class ReloadingChannel:
    """A grpcio channel wrapper that switches to a new channel when the TLS files change.

    Running calls keep their old channel. If ``backoff`` is False, a channel that failed to connect is also replaced.
    """

    _last_method: object = None

    def __init__(self, tls: TLS | None, connect: Connect, backoff: bool = True) -> None:
        """Create the first channel. Raises OSError if a TLS file cannot be read."""
        self._connect = connect
        self._backoff = backoff
        self._reloading = Reloading(tls, tls.channel_credentials) if tls else None
        self._credentials = self._reloading.current() if self._reloading else None
        self._channel = connect(self._credentials)
        self._calls: dict[grpc.aio.Channel, WeakSet[grpc.aio.Call]] = {self._channel: WeakSet()}
        self._closing = TaskSet()
        self._is_closed = False

    def __del__(self) -> None:
        if self._last_method and not self._is_closed:
            warnings.warn(f"unclosed gRPC channel for {self._last_method}", ResourceWarning, stacklevel=2, source=self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        """Close the current channel and the replaced ones."""
        self._is_closed = True
        for channel in list(self._calls):
            await channel.close(grace)
        await self._closing.wait()

    def __getattr__(self, name: str) -> Any:
        """Delegate to the current grpcio channel. RPC methods select the channel again for each call."""
        return partial(self._bind, name) if name in CALL_KINDS else getattr(self._channel, name)

    def _bind(self, kind: str, *method: object, **codecs: object) -> Callable[..., Any]:
        def start(*arguments: object, **options: object) -> Any:
            channel = self._current()
            self._last_method = method[0]
            call = getattr(channel, kind)(*method, **codecs)(*arguments, **options)
            self._calls[channel].add(call)
            return call

        return start

    def _current(self) -> grpc.aio.Channel:
        if self._is_closed:  # grpcio would use freed memory to look up the method, before it raises this
            raise grpc.aio.UsageError("Channel is closed.")
        credentials = self._reloading.current() if self._reloading else None
        has_failed = not self._backoff and self._channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE
        if has_failed or credentials is not self._credentials:
            self._channel = self._connect(credentials)
            self._credentials = credentials
            self._close_unused()
            self._calls[self._channel] = WeakSet()
        return self._channel

    def _close_unused(self) -> None:
        for channel in [channel for channel, calls in self._calls.items() if all(call.done() for call in calls)]:
            del self._calls[channel]
            self._closing.start(channel.close(), name="close-channel")
