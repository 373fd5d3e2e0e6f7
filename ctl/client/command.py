"""Shared support for commands that use the API server: a client, an event loop and common flags."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any
lazy import asyncio

from knarr.control.api import errors
from knarr.control.commands.listing import page_size
from knarr.ctl.client.config import NoCluster
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.lib.errors import CtlError, Failure, explain, report
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import (
    all_namespaces,
    dry_run,
    filenames,
    output,
    save_config,
    selectors,
    validation,
    warn_ignored,
)
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.ctl.client.advice import for_engine
lazy from knarr.ctl.client.engine import api, hints
lazy from knarr.ctl.client.objects.manifests import Kustomization

if TYPE_CHECKING:
    from knarr.control.client import Client

__all__ = [
    "all_namespaces",
    "cluster_command",
    "dry_run",
    "filenames",
    "for_each",
    "output",
    "resolve_files",
    "run_in_loop",
    "save_config",
    "selectors",
    "validation",
]


def cluster_command(
    name: str = "", in_loop: bool = False, **attributes: Any
) -> Callable[[Callable[..., Coroutine[Any, Any, None]]], cli.Command]:
    """Register ``async def f(context, client, ...)`` as a command. ``client`` is open while it runs.

    The command runs without an event loop, so that it starts faster (see ``knarr.rpc.blocking_client``). A command that
    waits for several things at once sets ``in_loop`` or uses :func:`run_in_loop`.
    """

    def decorate(function: Callable[..., Coroutine[Any, Any, None]]) -> cli.Command:
        def command(context: Context, /, **values: Any) -> None:
            if context.chunk_size is not None:
                page_size.set(context.chunk_size)
            if "kustomization" in values:
                warn_ignored("without -f", {"--recursive": values["recursive"] and not values["files"]})
                values["files"] = resolve_files(values["files"], values.pop("kustomization"))

            async def work(client: Client) -> None:
                await function(context, client, **values)

            with _container_hint(context, name or function.__name__, values), KindDiscovery(context):
                if values.get("local"):
                    run_blocking(function(context, None, **values))
                elif in_loop:
                    run_in_loop(context, work)
                else:
                    run_blocking(_with_client(context, True, work))

        return cli.Command(function, name, command, **attributes)

    return decorate


@contextmanager
def _container_hint(context: Context, verb: str, values: dict[str, Any]) -> Iterator[None]:
    """If a command such as ``ctl logs`` finds no pod, but a Docker container has that name, suggest its command."""
    try:
        yield
    except (errors.NotFound, errors.Unavailable, CtlError) as err:
        if verb not in ("logs", "exec", "attach", "cp"):
            raise
        words = [values[key] for key in ("pod_name", "source", "target") if key in values] + [*values.get("words", ())]
        if not isinstance(err, errors.ApiError | NoCluster) and not "".join(words).startswith("container/"):
            raise
        flags = [flag for key, flag in (("follow", "-f"), ("stdin", "-i"), ("tty", "-t")) if values.get(key)]
        command = ""
        with suppress(CtlError, OSError):
            if (isinstance(err, NoCluster) or context.is_own_cluster()) and (path := context.listening_engine_socket()):
                command = hints.container_command(api.Client(path), verb, flags * (verb != "attach"), words)
        if not command:
            raise
        code = report(err)
        cli.echo(f"Hint: a Docker container has that name. To use it, run: {for_engine(command, context)}", err=True)
        raise Failure(code) from err


def run_in_loop[T](context: Context, work: Callable[[Client], Awaitable[T]]) -> T:
    """Run ``work`` on an event loop, with a client that supports concurrent calls, and return its result."""
    return asyncio.run(_with_client(context, False, work))


async def _with_client[T](context: Context, blocking: bool, work: Callable[[Client], Awaitable[T]]) -> T:
    async with context.client(blocking) as client:
        return await work(client)


async def for_each[T](objects: Iterable[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Call ``work`` for each object in order. If the server rejects one, print the error and continue, like kubectl.

    Raises Failure(1) at the end if there was an error, and Unavailable at once.
    """
    failed = False
    for obj in objects:
        try:
            await work(obj)
        except errors.Unavailable:
            raise
        except errors.ApiError as err:
            cli.echo(explain(err) or str(err), err=True)
            failed = True
    if failed:
        raise Failure(1)


def resolve_files(files: Sequence[str], kustomization: str) -> Sequence[str]:
    """Return the files given with ``-f``, or the ``-k`` directory as a Kustomization. Giving both raises CtlError."""
    if not kustomization:
        return files
    if files:
        raise CtlError("only one of -f or -k can be specified")
    return (Kustomization(kustomization),)
