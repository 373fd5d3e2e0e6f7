"""Helpers for the image commands."""

from knarr.ctl.client.context import Context
from knarr.ctl.client.images.command import run_with_images
from knarr.ctl.lib.parsing import cli
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.ctl.client.engine.api import connect
lazy from knarr.ctl.docker.image.engine_images import EngineImages

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from typing import Any

    from knarr.ctl.client.images.command import Names
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

type Images = ImagesStub
"""The client that a command receives. The parser reads a command's annotations, and an alias imports nothing."""


def image_command(
    name: str, is_listing: bool = False, with_cluster: bool = False, needs_runtime: bool = False, **attributes: Any
) -> Callable[[Callable[..., Coroutine[Any, Any, Names]]], cli.Command]:
    """Register ``async def f(images, ...)`` as a command, which runs as :func:`run_with_images` describes.

    In ``docker``, ``images`` is an adapter to Docker's API instead, unless ``needs_runtime`` is set.
    If ``with_cluster`` is set, ``f`` also receives the command's context in the argument ``cluster``.
    """

    def decorate(function: Callable[..., Coroutine[Any, Any, Names]]) -> cli.Command:
        def command(context: Context, /, **values: Any) -> None:
            values |= {"cluster": context} if with_cluster else {}
            if context.program.manages_images_through_engine and not needs_runtime:
                run_blocking(function(EngineImages(connect(context)), **values))
            else:
                run_with_images(context, function, values, is_listing)

        return cli.Command(function, name, command, **attributes)

    return decorate


def filter_option(*names: str) -> cli.Parameter:
    """Return the image filter option, using the given flag names."""
    help_text = "Filter by dangling, reference, label, before, since or until; repeatable."
    return cli.option(*names, "filters", multiple=True, metavar="KEY=VALUE", help=help_text)
