"""Calls the runtime's image service, starting the runtime if necessary and converting its errors."""

from knarr.ctl.client.images.client import images_at
from knarr.ctl.client.images.docker_contexts import warn_about_ignored_settings
from knarr.ctl.lib.errors import RpcErrorTranslator
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.containers.image_replication import replicate_images

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from typing import Any

    from knarr.ctl.client.context import Context

type Names = Sequence[str] | None


def run_with_images(
    context: Context,
    function: Callable[..., Coroutine[Any, Any, Names]],
    values: dict[str, Any],
    is_listing: bool = False,
) -> None:
    """Run ``function(images, **values)``, where ``images`` is a client of a running runtime.

    If no runtime is running, the local one is started (see ``Context.ensure_runtime``). The function runs without an
    event loop, so that the command starts faster (see ``knarr.rpc.blocking_client``). The images whose names it returns
    are replicated to the cluster's other nodes.
    """
    warn_about_ignored_settings(context.engine_socket)
    endpoint = context.ensure_runtime(is_listing)
    names = run_blocking(_run(function, endpoint, values))
    if names and (others := context.neighbors()):
        with RpcErrorTranslator(endpoint):
            run_blocking(replicate_images(endpoint, others, names))


async def _run(function: Callable[..., Coroutine[Any, Any, Names]], endpoint: str, values: dict[str, Any]) -> Names:
    with RpcErrorTranslator(endpoint), images_at(endpoint) as images:
        return await function(images, **values)
