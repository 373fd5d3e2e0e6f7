"""The ``image`` group, and the decorator of its commands, which starts a runtime if necessary and converts its
errors."""

from __future__ import annotations

from ctl.errors import RpcErrorTranslator
from ctl.image.contract import images_at
from ctl.parsing import cli
from knarr.rpc.calls import run_blocking

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from typing import Any

    Names = Sequence[str] | None

image = cli.Group(
    "Build, tag, push, pull and inspect images on this node's runtime, with docker's commands.",
    {
        "build": "ctl.image.build:build",
        "from-host": "ctl.image.build:from_host",
        "history": "ctl.image.listing:history",
        "import": "ctl.image.rootfs:import_",
        "inspect": "ctl.image.listing:inspect",
        "load": "ctl.image.archive:load",
        "login": "ctl.image.login:login",
        "logout": "ctl.image.login:logout",
        "ls": "ctl.image.listing:ls",
        "prune": "ctl.image.names:prune",
        "pull": "ctl.image.transfer:pull",
        "push": "ctl.image.transfer:push",
        "referrers": "ctl.image.transfer:referrers",
        "rm": "ctl.image.names:rm",
        "save": "ctl.image.archive:save",
        "tag": "ctl.image.names:tag",
    },
    {"list": "ls", "remove": "rm"},
)


def filter_option(*names: str) -> cli.Parameter:
    """The option with these names that selects images."""
    help_text = "dangling, reference, label, before, since or until; repeatable."
    return cli.option(*names, "filters", multiple=True, metavar="KEY=VALUE", help=help_text)


def image_command(
    name: str, is_listing: bool = False, with_cluster: bool = False, **attributes: Any
) -> Callable[[Callable[..., Coroutine[Any, Any, Names]]], cli.Command]:
    """Register ``async def f(images, ...)`` as a command; ``images`` is a client of a running runtime.

    If no runtime is running, the state directory's is started (see ``Context.ensure_runtime``). The command runs
    without an event loop, so that it starts faster (see ``knarr.rpc.calls``). The images whose names ``f`` returns are
    replicated to the cluster's other nodes.

    ``with_cluster``: ``f`` also gets the command's context, as ``cluster``.
    """

    def decorate(function: Callable[..., Coroutine[Any, Any, Names]]) -> cli.Command:
        def command(context: Any, /, **values: Any) -> None:
            endpoint = context.ensure_runtime(is_listing)
            names = run_blocking(_run(function, endpoint, {**values, "cluster": context} if with_cluster else values))
            if names and (others := context.neighbours()):
                from knarr.spread import replicate_images

                with RpcErrorTranslator(endpoint):
                    run_blocking(replicate_images(endpoint, others, names))

        return cli.Command(function, name, command, **attributes)

    return decorate


async def _run(function: Callable[..., Coroutine[Any, Any, Names]], endpoint: str, values: Any) -> Names:
    with RpcErrorTranslator(endpoint):
        return await function(images_at(endpoint), **values)


def familiar(name: str) -> str:
    """The short form of a full image name: without ``docker.io/`` and ``library/``."""
    return name.removeprefix("docker.io/").removeprefix("library/")
