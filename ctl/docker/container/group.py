"""Defines the ``ctl container`` command group, and helpers for connecting to the engine and printing errors."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from knarr.ctl.client.docker.engine import connect
from knarr.ctl.client.docker.errors import DaemonError
from knarr.ctl.lib.errors import CtlError, Failure, explain
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.lib.printing.docker_structs import format_documents

if TYPE_CHECKING:
    from knarr.ctl.client.context import Context

RUN_ERROR_EXIT_CODE = 125
"""The exit code of ``run`` when something other than the container's program failed."""

container = cli.Group(
    """Run containers on this node with docker's commands, without a control plane.

    Each container runs in its own CRI pod sandbox; 'ctl cri pods' lists these sandboxes.
    """,
    {
        "attach": "knarr.ctl.docker.container.run:attach",
        "commit": "knarr.ctl.docker.container.copy:commit",
        "context": "knarr.ctl.docker.container.docker_context:create_context",
        "cp": "knarr.ctl.docker.container.copy:cp",
        "create": "knarr.ctl.docker.container.create:create",
        "diff": "knarr.ctl.docker.container.copy:diff",
        "events": "knarr.ctl.docker.container.logs:events",
        "exec": "knarr.ctl.docker.container.run:exec_",
        "export": "knarr.ctl.docker.container.copy:export",
        "inspect": "knarr.ctl.docker.container.listing:inspect",
        "kill": "knarr.ctl.docker.container.lifecycle:kill",
        "logs": "knarr.ctl.docker.container.logs:logs",
        "network": "knarr.ctl.docker.container.network:network",
        "pause": "knarr.ctl.docker.container.lifecycle:pause",
        "port": "knarr.ctl.docker.container.listing:port",
        "prune": "knarr.ctl.docker.container.lifecycle:prune",
        "ps": "knarr.ctl.docker.container.listing:ps",
        "rename": "knarr.ctl.docker.container.lifecycle:rename",
        "restart": "knarr.ctl.docker.container.lifecycle:restart",
        "rm": "knarr.ctl.docker.container.lifecycle:rm",
        "run": "knarr.ctl.docker.container.run:run",
        "socket": "knarr.ctl.local.host.docker_socket:service",
        "start": "knarr.ctl.docker.container.run:start",
        "stats": "knarr.ctl.docker.container.stats:stats",
        "stop": "knarr.ctl.docker.container.lifecycle:stop",
        "system": "knarr.ctl.docker.container.system:system",
        "top": "knarr.ctl.docker.container.stats:top",
        "unpause": "knarr.ctl.docker.container.lifecycle:unpause",
        "update": "knarr.ctl.docker.container.create:update",
        "volume": "knarr.ctl.docker.container.volume:volume",
        "wait": "knarr.ctl.docker.container.lifecycle:wait",
    },
    {"ls": "ps", "list": "ps", "remove": "rm"},
)
names_of = cli.argument("names", nargs=-1, required=True, metavar="CONTAINER...")


def engine_command(
    name: str, fails_with: int = 1, is_listing: bool = False, **attributes: Any
) -> Callable[[Callable[..., None]], cli.Command]:
    """Return a decorator that turns ``f(client, ...)`` into a command that connects to the container engine.

    Engine errors are printed in Docker's format. ``fails_with`` is the exit code for usage errors, and for other errors
    that have no exit code of their own. However, a failure to start the engine exits with code 1.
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
    """Call ``work`` for each name, printing engine errors and continuing. Raises Failure(1) if any call failed."""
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
    """Call ``work`` for each name, and print the name on success. Raises Failure(1) if any call failed."""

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
    """Fetch and print the details of each named object, as ``docker inspect`` does.

    ``struct`` is the Go type that a ``--format`` template is evaluated against. Errors are printed last, and then
    Failure(1) is raised.
    """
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
