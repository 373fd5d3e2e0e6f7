"""The decorator of image commands, which starts a runtime if necessary and converts its errors."""

from knarr.ctl.client.images.client import images_at
from knarr.ctl.client.images.docker_contexts import warn_about_ignored_settings
from knarr.ctl.lib.errors import RpcErrorTranslator
from knarr.ctl.lib.parsing import cli
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.containers.image_replication import replicate_images

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from typing import Any

    from knarr.ctl.client.context import Context
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

type Images = ImagesStub
"""The client that a command receives. The parser reads a command's annotations, and an alias imports nothing."""
type Names = Sequence[str] | None


def image_command(
    name: str, is_listing: bool = False, with_cluster: bool = False, **attributes: Any
) -> Callable[[Callable[..., Coroutine[Any, Any, Names]]], cli.Command]:
    """Register ``async def f(images, ...)`` as a command, where ``images`` is a client of a running runtime.

    If no runtime is running, the local one is started (see ``Context.ensure_runtime``). The command runs without an
    event loop, so that it starts faster (see ``knarr.rpc.blocking_client``). The images whose names ``f`` returns are
    replicated to the cluster's other nodes.

    If ``with_cluster`` is set, ``f`` also receives the command's context in the argument ``cluster``.
    """

    def decorate(function: Callable[..., Coroutine[Any, Any, Names]]) -> cli.Command:
        def command(context: Context, /, **values: dict[str, Any]) -> None:
            run_with_images(context, function, {**values, "cluster": context} if with_cluster else values, is_listing)

        return cli.Command(function, name, command, **attributes)

    return decorate


def run_with_images(
    context: Context,
    function: Callable[..., Coroutine[Any, Any, Names]],
    values: dict[str, Any],
    is_listing: bool = False,
) -> None:
    """Run ``function(images, **values)`` as :func:`image_command` describes."""
    warn_about_ignored_settings(context.engine_socket)
    endpoint = context.ensure_runtime(is_listing)
    names = run_blocking(_run(function, endpoint, values))
    if names and (others := context.neighbors()):
        with RpcErrorTranslator(endpoint):
            run_blocking(replicate_images(endpoint, others, names))


async def _run(function: Callable[..., Coroutine[Any, Any, Names]], endpoint: str, values: dict[str, Any]) -> Names:
    with RpcErrorTranslator(endpoint), images_at(endpoint) as images:
        return await function(images, **values)
