"""Helpers for Docker's commands: shared options, connecting to the engine, and printing errors and documents."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from knarr.ctl.client.engine.api import connect
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.lib.errors import CtlError, Failure, explain
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.lib.printing.docker_structs import format_documents, render_document

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.ctl.client.context import Context

type Value = Any
"""The value of any option. The parser reads a command's annotations, and an alias does not import ``typing``."""
RUN_ERROR_EXIT_CODE = 125
"""The exit code of ``run`` when something other than the container's program failed."""

names_of = cli.argument("names", nargs=-1, required=True, metavar="CONTAINER...")
with_template = cli.option(
    "-f", "--format", "form", default="", metavar="TEMPLATE", help="Output format: json, or a Go template."
)
period = cli.options(
    cli.option(
        "--since",
        default="",
        metavar="TIME",
        help="Show entries since a timestamp (2026-01-31T12:00:00Z) or a relative time (42m).",
    ),
    cli.option("--until", default="", metavar="TIME", help="Show entries before a timestamp or a relative time."),
)


def engine_command(
    name: str, fails_with: int = 1, is_listing: bool = False, with_context: bool = False, **attributes: Any
) -> Callable[[Callable[..., None]], cli.Command]:
    """Return a decorator that turns ``f(client, ...)`` into a command that connects to the container engine.

    Engine errors are printed in Docker's format. ``fails_with`` is the exit code for usage errors, and for other errors
    that have no exit code of their own. However, a failure to start the engine exits with code 1. With
    ``with_context``, ``f`` also receives the argument ``context``.
    """

    def decorate(function: Callable[..., None]) -> cli.Command:
        def command(context: Context, /, **values: object) -> None:
            client = connect(context, is_listing)
            try:
                function(client, **values, **({"context": context} if with_context else {}))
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
    names: Iterable[str], fetch: Callable[[str], tuple[Any, str]], form: str, prefix: str = "Error response from daemon"
) -> None:
    """Fetch and print the details of each named object, as ``docker inspect`` does.

    ``fetch`` returns a document, and the Go type that a ``--format`` template is evaluated against. Errors are printed
    last, and then Failure(1) is raised.
    """
    documents = []
    errors = []
    for name in names:
        try:
            documents.append(fetch(name))
        except DaemonError as err:
            errors.append(f"{prefix}: {err}")
    print_documents(documents, form)
    for text in errors:
        cli.echo(text, err=True)
    if errors:
        raise Failure(1)


def print_documents(documents: Sequence[tuple[Any, str]], form: str) -> None:
    """Print (document, Go type) pairs as JSON or through a template."""
    if form in ("", "json"):
        cli.echo(format_documents([document for document, _ in documents], form, ""), raw=bool(form))
    else:
        cli.echo("\n".join(render_document(form, *pair) for pair in documents), raw=True)
