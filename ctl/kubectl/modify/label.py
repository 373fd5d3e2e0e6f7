"""``ctl label`` and ``ctl annotate``, which share one implementation."""

from collections.abc import Mapping, MutableMapping, Sequence
from typing import TYPE_CHECKING, Any, Unpack

from knarr.control.client import Client
from knarr.ctl.client.command import all_namespaces, cluster_command, dry_run, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.targets import Selection, Target, find_targets, selection
from knarr.ctl.kubectl.common.bulk_write import write_each, write_local
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import expected_version, local, refuse_with

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

Changes = dict[str, str | None]
"""Maps label or annotation keys to their new values, where None removes the key."""


def split_changes(
    words: Sequence[str], has_files: bool = False, may_be_none: bool = False
) -> tuple[list[str], Changes]:
    """Split ``[pods, x, a=b, c-]`` into the resources ``[pods, x]`` and the changes ``{a: b, c: None}``.

    With ``has_files``, the resources may be omitted. Raises CtlError if there are no changes, unless ``may_be_none`` is
    set.
    """
    first = next(
        (at for at, word in enumerate(words) if (at or has_files) and ("=" in word or word.endswith("-"))), len(words)
    )
    changes: Changes = {}
    for word in words[first:]:
        key, equals, value = word.partition("=")
        if not equals and not word.endswith("-"):
            raise CtlError(f'"{word}" is neither KEY=VALUE nor KEY-')
        key = key if equals else word[:-1]
        if key in changes and (changes[key] is None) == bool(equals):
            raise CtlError(f'cannot both set and remove "{key}" in the same command')
        changes[key] = value if equals else None
    if not (changes or may_be_none):
        raise CtlError("at least one update is required: KEY=VALUE sets, KEY- removes")
    return list(words[:first]), changes


def check_overwrites(current: Mapping[str, str], changes: Changes) -> None:
    """Raise CtlError if a key already has another value."""
    for key, value in changes.items():
        if value is not None and current.get(key, value) != value:
            raise CtlError(f"'{key}' already has a value ({current[key]}), and --overwrite is false")


async def _change(
    context: Context,
    client: Client,
    field: str,
    words: Sequence[str],
    overwrite: bool,
    shows: bool,
    dry_run: str,
    output_format: str,
    version: str,
    local: bool,
    **which: Unpack[Selection],
) -> None:
    """Update the labels or annotations of the selected objects. If ``shows`` is set, list them afterwards."""
    resources, changes = split_changes(words, has_files=bool(which["files"]), may_be_none=shows)
    if local:
        refuse_with("--local", {"TYPE or NAME": resources, "--list": shows, "--resource-version": version})

        def edit(obj: ApiObject) -> None:
            if not overwrite:
                check_overwrites(getattr(obj.metadata, field), changes)
            change_map(getattr(obj.metadata, field), changes)

        return await write_local(edit, outcome(field, {}, changes), output_format, **which)
    targets = await find_targets(context, client, resources, **which)
    if version and (len(targets) > 1 or which["selector"] or which["field_selector"] or which["everything"]):
        raise CtlError("--resource-version may only be used with a single resource")

    async def update_target(target: Target) -> tuple[Any, str]:
        obj = await client.get(target.kind.message, target.name, namespace=target.namespace)
        current = getattr(obj.metadata, field)
        if not overwrite:
            check_overwrites(current, changes)
        for key in missing_keys(current, changes):
            cli.echo(f'{field[:-1]} "{key}" not found.')
        result = outcome(field, current, changes)
        if dry_run == "client":
            change_map(current, changes)
        elif differs(current, changes):
            patch = {"metadata": {field: changes, **({"resourceVersion": version} if version else {})}}
            obj = await client.patch(
                target.kind.message, target.name, patch, target.namespace, dry_run=dry_run == "server"
            )
        if shows:
            _show(target, field, getattr(obj.metadata, field), alone=len(targets) == 1 or bool(which["files"]))
        return obj, "" if shows else result

    await write_each(targets, update_target, output_format, dry_run)


def _show(target: Target, field: str, current: Mapping[str, str], alone: bool) -> None:
    if not alone:
        cli.echo(f"Listing {field} for {target.kind.kind}.{target.kind.group}/{target.name}:")
    for key, value in sorted(current.items()):
        cli.echo(f"{'' if alone else ' '}{key}={value}")


def change_map(current: MutableMapping[str, str], changes: Changes) -> None:
    """Apply label or annotation changes to ``current`` in place."""
    for key, value in changes.items():
        if value is None:
            current.pop(key, None)
        else:
            current[key] = value


def differs(current: Mapping[str, str], changes: Changes) -> bool:
    """Return whether applying ``changes`` would modify the labels or annotations in ``current``."""
    return any(current.get(key) != value for key, value in changes.items())


def missing_keys(current: Mapping[str, str], changes: Changes) -> list[str]:
    """Return the keys that ``changes`` removes, but that ``current`` does not contain."""
    return [key for key, value in changes.items() if value is None and key not in current]


def outcome(field: str, current: Mapping[str, str], changes: Changes) -> str:
    """Return the verb to print: ``annotated``, ``labeled``, ``unlabeled``, or ``not labeled`` if nothing changes."""
    if field == "annotations":
        return "annotated"
    if not differs(current, changes):
        return "not labeled"
    return "unlabeled" if all(value is None for value in changes.values()) else "labeled"


def _command(name: str, field: str, help_text: str) -> cli.Command:
    async def change(context: Context, client: Client, words: Sequence[str], **flags: Any) -> None:
        await _change(context, client, field, words, **flags)

    change.__doc__ = help_text
    for option in (
        output(),
        dry_run,
        all_namespaces,
        selection,
        local,
        expected_version,
        cli.option("--list", "shows", is_flag=True, help=f"Print the {field}, after changes if there are any."),
        cli.option("--overwrite", is_flag=True, help="Overwrite existing values."),
        cli.argument("words", nargs=-1, metavar="TYPE NAME KEY=VALUE... KEY-..."),
    ):
        change = option(change)
    command: cli.Command = cluster_command(name)(change)
    return command


label = _command("label", "labels", "Set labels (KEY=VALUE) or remove them (KEY-): 'ctl label pod x app=web'.")
annotate = _command("annotate", "annotations", "Set annotations (KEY=VALUE) or remove them (KEY-).")
