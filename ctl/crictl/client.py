"""Connects a command to a CRI runtime, and converts the runtime's errors."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any

lazy import grpc

from knarr.concurrency.tasks import outcomes
from knarr.concurrency.unraised import pick_first
from knarr.ctl.client.context import Context
from knarr.ctl.crictl.group import settings_of
from knarr.ctl.crictl.options import with_template
from knarr.ctl.crictl.settings import Settings
from knarr.ctl.lib.errors import CtlError, unreachable
from knarr.ctl.lib.parsing import cli
lazy from knarr.protos.cri import runtime_pb2_grpc
lazy from knarr.rpc.serving import open_channel

if TYPE_CHECKING:
    from knarr.protos.cri.runtime_pb2_grpc import ImageServiceStub, RuntimeServiceStub

Function = Callable[..., Any]


class Cri:
    """The gRPC clients for a CRI runtime's RuntimeService and ImageService."""

    def __init__(self, settings: Settings, channel: grpc.aio.Channel, image_channel: grpc.aio.Channel) -> None:
        self.settings = settings
        self.endpoint = settings.runtime_endpoint
        self.runtime: RuntimeServiceStub = runtime_pb2_grpc.RuntimeServiceStub(channel)
        self.images: ImageServiceStub = runtime_pb2_grpc.ImageServiceStub(image_channel)

    async def call[T](self, rpc: Awaitable[T], what: str) -> T:
        """Await a gRPC call, and return its response.

        On failure, raise a CtlError that describes the action ``what``.
        """
        try:
            response = await rpc
        except grpc.aio.AioRpcError as err:
            raise self.failure(err, what) from err
        if self.settings.debug:
            cli.echo(f"debug: {what}: {type(response).__name__} {{{' '.join(str(response).split())}}}", err=True)
        return response

    def failure(self, err: grpc.aio.AioRpcError, what: str) -> CtlError:
        """Convert a gRPC error into a CtlError. ``what`` describes the action that failed."""
        if err.code() == grpc.StatusCode.UNAVAILABLE:
            return CtlError(unreachable(self.endpoint, err.details()))
        if err.code() == grpc.StatusCode.UNIMPLEMENTED:
            return CtlError(f"{what}: the runtime at {self.endpoint} does not implement this: {err.details()}")
        return CtlError(f"{what}: {err.details()}")


def cri_command(
    group: cli.Group, name: str, **attributes: Any
) -> Callable[[Callable[..., Coroutine[Any, Any, None]]], cli.Command]:
    """Register ``async def f(cri, ...)`` as a command of ``group``. The runtime's channel is open while it runs."""

    def decorate(function: Callable[..., Coroutine[Any, Any, None]]) -> cli.Command:
        def command(context: Context, /, **values: object) -> None:
            asyncio.run(_with_runtime(function, settings_of(context), with_template(values)))

        group.commands[name] = declared = cli.Command(function, name, command, **attributes)
        return declared

    return decorate


async def _with_runtime(function: Callable[..., Awaitable[None]], settings: Settings, values: dict[str, Any]) -> None:
    endpoint = settings.runtime_endpoint
    async with open_channel(endpoint) as channel, open_channel(settings.image_endpoint or endpoint) as images:
        if settings.timeout > 0:
            await _wait_until_ready(channel, settings)
        await function(Cri(settings, channel, images), **values)


async def _wait_until_ready(channel: grpc.aio.Channel, settings: Settings) -> None:
    """Wait for the runtime until the configured timeout. Raises CtlError."""
    timeout_s = settings.timeout * (1 + settings.max_retries) if settings.max_retries >= 0 else None
    try:
        async with asyncio.timeout(timeout_s):
            await channel.channel_ready()
    except TimeoutError:
        raise CtlError(unreachable(settings.runtime_endpoint, f"not within {timeout_s} s")) from None


async def for_each(items: Iterable[str], work: Callable[[str], Coroutine[object, object, None]]) -> None:
    """Call ``work`` for all items concurrently. Raises CtlError with all errors after all calls have finished."""
    results = await outcomes([work(item) for item in items])
    failures = [result for result in results if isinstance(result, BaseException)]
    if others := [failure for failure in failures if not isinstance(failure, CtlError)]:
        raise pick_first(others)
    if failures:
        raise CtlError("\n".join(map(str, failures)))
