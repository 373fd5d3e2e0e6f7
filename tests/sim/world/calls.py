"""Faults of single gRPC calls, which are injected between knarr's server and a servicer."""

import asyncio
import inspect
from collections.abc import Callable
from contextlib import aclosing
from functools import partial
from typing import Any

import grpc
from sim.world.world import World

from knarr.rpc.http2.call import Aborted

FAILURE_CHANCE = 0.01
Describe = Callable[[str, Any], str | None]


class Unreliable:
    """Wraps a servicer, so that calls are delayed, fail or lose their reply, and so that streams lag and break.

    ``describe`` turns a method's name and a request into text for the trace, or into None to leave the call out.
    ``may_fail`` gets the same arguments, and says whether the call can fail. Any call can be delayed.
    """

    crash_share = 0.25
    """The share of runs in which the client may crash after a particular method, if the trace shows that method."""

    def __init__(
        self,
        world: World,
        servicer: object,
        describe: Describe = lambda method, request: method,
        may_fail: Callable[[str, Any], bool] = lambda method, request: True,
    ) -> None:
        self._world = world
        self._servicer = servicer
        self._describe = describe
        self._may_fail = may_fail

    def __getattr__(self, method: str) -> Any:
        return partial(self._serve, method)

    async def _serve(self, method: str, request: Any, context: Any) -> Any:
        handler = getattr(self._servicer, method)
        chance = FAILURE_CHANCE if self._may_fail(method, request) else 0
        text = self._describe(method, request)
        client = context.connection._transport.peer.loop
        note = partial(self._note, client, text)
        try:
            await self._disturb("slow call", "failed call", chance)
            note("begins")
            if context.handler.response_streaming:
                return await self._stream(handler, request, context, chance)
            response = await handler(request, context)
            if text is not None:
                self._world.after_call(client.name, method, self.crash_share)
            await self._disturb("slow reply", "lost reply", chance)
        except Aborted as err:
            note(f"fails with {err.code.name}: {err.text}")
            raise
        except asyncio.CancelledError:
            note("is canceled")
            raise
        note("returns")
        return response

    async def _stream(self, handler: Any, request: Any, context: Any, chance: float) -> None:
        write = context.write

        async def write_late(message: Any) -> None:
            await self._disturb("lagging stream", "broken stream", chance)
            await write(message)

        context.write = write_late
        context.write_nowait = lambda message: False  # the handler then uses ``write``, as it does for a slow client
        if not inspect.isasyncgenfunction(handler):
            return await handler(request, context)
        async with aclosing(handler(request, context)) as messages:
            async for message in messages:
                await write_late(message)

    async def _disturb(self, delay: str, failure: str, chance: float) -> None:
        if seconds := self._world.faults.holdup(delay):
            await asyncio.sleep(seconds)
        if self._world.faults.happens(failure, chance):
            raise Aborted(grpc.StatusCode.UNAVAILABLE, f"simulated fault: {failure}")

    def _note(self, client: Any, call: str | None, outcome: str) -> None:
        if call is not None:
            self._world.note(f"{call} from {client.name} {outcome}")
