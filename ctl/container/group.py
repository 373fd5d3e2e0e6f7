"""The ``container`` group, and what its commands share: the engine connection and docker-style errors."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from knarr.ctl.client.docker.engine import connect
from knarr.ctl.client.docker.errors import DaemonError
from knarr.ctl.lib.errors import CtlError, Failure, explain
from knarr.ctl.lib.parsing import cli

if TYPE_CHECKING:
    from knarr.ctl.client.context import Context

RUN_ERROR_EXIT_CODE = 125
"""The exit code of ``run`` when something other than the container's program failed."""

container = cli.Group(
    """Run containers on this node with docker's commands, without a control plane.

    Each container runs in its own CRI pod sandbox; 'ctl cri pods' lists these sandboxes.
    """,
    {
        "attach": "knarr.ctl.container.run:attach",
        "commit": "knarr.ctl.container.copy:commit",
        "context": "knarr.ctl.container.docker_context:create_context",
        "cp": "knarr.ctl.container.copy:cp",
        "create": "knarr.ctl.container.create:create",
        "diff": "knarr.ctl.container.copy:diff",
        "events": "knarr.ctl.container.logs:events",
        "exec": "knarr.ctl.container.run:exec_",
        "export": "knarr.ctl.container.copy:export",
        "inspect": "knarr.ctl.container.listing:inspect",
        "kill": "knarr.ctl.container.lifecycle:kill",
        "logs": "knarr.ctl.container.logs:logs",
        "network": "knarr.ctl.container.network:network",
        "pause": "knarr.ctl.container.lifecycle:pause",
        "port": "knarr.ctl.container.listing:port",
        "prune": "knarr.ctl.container.lifecycle:prune",
        "ps": "knarr.ctl.container.listing:ps",
        "rename": "knarr.ctl.container.lifecycle:rename",
        "restart": "knarr.ctl.container.lifecycle:restart",
        "rm": "knarr.ctl.container.lifecycle:rm",
        "run": "knarr.ctl.container.run:run",
        "socket": "knarr.ctl.local.host.docker_socket:service",
        "start": "knarr.ctl.container.run:start",
        "stats": "knarr.ctl.container.stats:stats",
        "stop": "knarr.ctl.container.lifecycle:stop",
        "system": "knarr.ctl.container.system:system",
        "top": "knarr.ctl.container.stats:top",
        "unpause": "knarr.ctl.container.lifecycle:unpause",
        "update": "knarr.ctl.container.create:update",
        "volume": "knarr.ctl.container.volume:volume",
        "wait": "knarr.ctl.container.lifecycle:wait",
    },
    {"ls": "ps", "list": "ps", "remove": "rm"},
)
names_of = cli.argument("names", nargs=-1, required=True, metavar="CONTAINER...")


def engine_command(
    name: str, fails_with: int = 1, is_listing: bool = False, **attributes: Any
) -> Callable[[Callable[..., None]], cli.Command]:
    """Register ``def f(client, ...)`` as a command. The engine is started (see ``engine.connect``).

    An error from the engine is printed as docker does. The command then exits with the error's own code, if it has one,
    or else with ``fails_with``, as it does for an invalid command line.
    """

    def decorate(function: Callable[..., None]) -> cli.Command:
        def command(context: Context, /, **values: object) -> None:
            client = connect(context, is_listing)
            try:
                function(client, **values)
            except BrokenPipeError:
                raise
            except DaemonError as err:
                cli.echo(f"Error response from daemon: {err}", err=True)
                raise Failure(err.code or fails_with) from err
            except (CtlError, OSError) as err:
                cli.echo(explain(err) or "", err=True)
                raise Failure(fails_with) from err

        return cli.Command(function, name, command, usage_code=fails_with, **attributes)

    return decorate


def for_each(names: Iterable[str], work: Callable[[str], object]) -> None:
    """Call ``work`` for each name, in order. Errors are printed and do not stop the loop. Raises Failure(1) at the end
    if there was one."""
    failed = False
    for name in names:
        try:
            work(name)
        except DaemonError as err:
            cli.echo(f"Error response from daemon: {err}", err=True)
            failed = True
    if failed:
        raise Failure(1)


def for_each_named(names: Iterable[str], work: Callable[[str], object]) -> None:
    """Like :func:`for_each`, and print each name that succeeded."""

    def run_and_print(name: str) -> None:
        work(name)
        cli.echo(name)

    for_each(names, run_and_print)


def show_documents(
    names: Iterable[str],
    fetch: Callable[[str], Any],
    form: str,
    struct: str,
    prefix: str = "Error response from daemon",
) -> None:
    """Print the document of each name, as ``inspect`` does: a JSON list, JSON lines, or a template's text. Then print
    the errors after ``prefix``, and raise Failure(1) if there are any. ``struct`` is the type that a template sees."""
    from knarr.ctl.lib.printing.docker_structs import format_documents

    documents = []
    errors = []
    for name in names:
        try:
            documents.append(fetch(name))
        except DaemonError as err:
            errors.append(f"{prefix}: {err}")
    cli.echo(format_documents(documents, form, struct), raw=bool(form))
    for text in errors:
        cli.echo(text, err=True)
    if errors:
        raise Failure(1)
