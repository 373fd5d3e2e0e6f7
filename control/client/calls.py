"""How the client's methods call the server."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from google.protobuf.message import Message

from control.client.wire import ApiErrors


class Calls:
    """The code that all methods of a client share. ``client.py`` says what the settings mean."""

    server: str
    _stub: Any
    _timeout_s: float | None
    _field_manager: str
    _metadata: tuple[tuple[str, str], ...]
    _warn: Callable[[str], None] | None
    _check: Callable[[], None] | None

    async def _call(self, method: Any, request: Message) -> Any:
        if self._check is not None:
            self._check()
        with ApiErrors(self.server):
            call: Awaitable[Any] = method(request, timeout=self._timeout_s, metadata=self._metadata)
            answer = await call
        if self._warn is not None:
            for warning in getattr(answer, "warnings", ()):
                self._warn(warning)
        return answer

    async def _stream(self, call: Any) -> AsyncIterator[Any]:
        try:
            with ApiErrors(self.server):
                async for message in call:
                    yield message
        finally:
            call.cancel()
