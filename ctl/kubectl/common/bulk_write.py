"""Runs a write for several objects, and prints the results."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from knarr.ctl.client.command import for_each
from knarr.ctl.client.objects.output import dry_run_note, echo_objects, parse_output, warnings_about
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
lazy from knarr.ctl.client.objects.manifests import read_objects

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.ctl.client.objects.targets import Target


async def write_each(
    targets: Iterable[Any], write: Callable[[Any], Awaitable[tuple[Any, str]]], output_format: str, dry_run: str
) -> None:
    """Call ``write`` for each target, and print the results. API errors are reported without stopping the loop.

    ``write`` returns the object and a verb such as "created", or "" to print nothing. With ``-o``, all objects are
    printed together at the end. Raises Failure if any write was rejected, or Unavailable at once if the server is
    unreachable.
    """
    parsed = parse_output(output_format)
    written = []

    async def write_one(target: Target) -> None:
        obj, outcome = await write(target)
        written.append(obj)
        cli.echo(warnings_about(obj), nl=False, err=True)
        if outcome and not parsed.form:
            cli.echo(echo_objects(parsed, [obj], outcome, dry_run_note(dry_run)), nl=False)

    try:
        await for_each(targets, write_one)
    finally:
        if parsed.form and written:
            cli.echo(echo_objects(parsed, written, ""), nl=False, raw=True)


async def write_local(
    edit: Callable[[Any], None],
    done: str,
    output_format: str,
    files: Sequence[str],
    recursive: bool,
    **which: object,
) -> None:
    """Implement ``--local`` by editing the objects in ``files`` and printing them. Raises CtlError without files."""
    if not files:
        raise CtlError("you must specify resources by --filename when --local is set")
    selectors = {"--selector": which.get("selector"), "--field-selector": which.get("field_selector")}
    refuse_with("--local", {**selectors, "--all-namespaces": which.get("all_namespaces")})

    async def edit_one(obj: ApiObject) -> tuple[Any, str]:
        edit(obj)
        return obj, done

    await write_each(read_objects(files, recursive), edit_one, output_format, "none")
