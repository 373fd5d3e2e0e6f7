"""``ctl diff``: shows what ``ctl apply`` would change, or what has changed between two points in time."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from difflib import unified_diff
from typing import TYPE_CHECKING, Any
lazy from datetime import datetime

from knarr.control.api.kinds import by_message
from knarr.control.api.serialization.documents import Manifest
from knarr.control.api.serialization.encode import to_json, without_managed_fields
from knarr.control.client import Client, errors
from knarr.control.commands.apply import LAST_APPLIED, apply_one
from knarr.control.commands.messages import format_name
from knarr.control.commands.output import to_yaml
from knarr.ctl.client.command import cluster_command, filenames
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.manifests import read_manifests
from knarr.ctl.client.objects.resources import apply_namespace, one_object
from knarr.ctl.kubectl.manifests.apply import apply_on_server
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
lazy from knarr.ctl.client.objects.references import reference
lazy from knarr.ctl.kubectl.read.get import get_one
lazy from knarr.ctl.lib.parsing.timestamps import format_local, parse_moment
lazy from knarr.protos.knarr import insight_pb2 as pb

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

FAILED = 2
"""The exit code for errors. Like diff, 1 means that there are differences."""


@cluster_command()
@filenames
async def diff(
    context: Context,
    client: Client,
    files: Sequence[str],
    recursive: bool,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="[TYPE/NAME]"),
    start: str = cli.option(
        "--from", default="", metavar="TIME", help="With TYPE/NAME: the earlier time, as for 'get --at'."
    ),
    end: str = cli.option("--to", default="", metavar="TIME", help="With TYPE/NAME: the later time; default now."),
    selector: str = cli.option(
        "-l", "--selector", default="", metavar="LABELS", help="Label selector, such as app=web."
    ),
    server_side: bool = cli.option("--server-side", help="Compare with the result of server-side apply."),
    force_conflicts: bool = cli.option(
        "--force-conflicts", help="With --server-side: take over fields that other managers own."
    ),
    show_managed_fields: bool = cli.option("--show-managed-fields", help="Include managedFields in the diff."),
) -> None:
    """Show what 'ctl apply' would change, or what has changed: 'ctl diff deployment/web --from 10m'.

    Without --from, an object is compared with its version before the last change.
    Exit code: 0 for no differences, 1 for differences, greater than 1 for an error.
    """
    if bool(words) == bool(files):
        raise CtlError("must specify -f, or TYPE/NAME to see what has changed")
    if files and (start or end):
        raise CtlError("--from and --to compare versions of an object: specify it as TYPE/NAME")
    if words:
        refuse_with("TYPE/NAME", {"--selector": selector, "--server-side": server_side})
    if force_conflicts and not server_side:
        cli.echo("error: --force-conflicts only works with --server-side", err=True)
        raise Failure(FAILED)
    namespace = context.current_namespace()
    explicit = context.namespace is not None
    differs = False

    async def dry_apply(manifest: Manifest) -> Any:
        if server_side:
            return (await apply_on_server(client, manifest, "server", force_conflicts, context.field_manager, ""))[0]
        return (await apply_one(client, manifest, "server"))[0]

    try:
        if files:
            for manifest in read_manifests(files, recursive, selector=selector):
                apply_namespace(manifest.obj, namespace, explicit)
                for line in await _difference(client, manifest, dry_apply, show_managed_fields):
                    differs = True
                    cli.echo(line)
        if words:
            for line in await _diff_history(context, client, words, start, end, show_managed_fields):
                differs = True
                cli.echo(line)
    except (errors.ApiError, CtlError) as err:
        cli.echo(str(err), err=True)
        raise Failure(FAILED) from err
    if differs:
        raise Failure(1)


async def _difference(
    client: Client, manifest: Manifest, dry_apply: Callable[[Manifest], Awaitable[Any]], with_managers: bool
) -> Iterator[str]:
    obj = manifest.obj
    kind = by_message(obj)
    name = obj.metadata.name
    try:
        before = _data(await client.get(type(obj), name, namespace=obj.metadata.namespace), with_managers)
    except errors.NotFound:
        before = {}
    after = _data(await dry_apply(manifest), with_managers)
    if kind.native == "Secret":
        hide_values(before, after)
    title = ".".join(filter(None, (kind.api_version.replace("/", "."), kind.kind, obj.metadata.namespace, name)))
    return unified_diff(_lines(before), _lines(after), f"LIVE/{title}", f"MERGED/{title}", lineterm="")


async def _diff_history(
    context: Context, client: Client, words: Sequence[str], start: str, end: str, with_managers: bool
) -> Iterator[str]:
    """The changes to an object between two points in time."""
    kind, name = one_object(words)
    ref = reference(context, words)
    now = datetime.now().astimezone()

    async def state(text: str) -> tuple[dict[str, Any], str]:
        moment = await client.moment(parse_moment(text, now))
        try:
            data = _data(await get_one(client, kind, ref.namespace, name, moment.resource_version), with_managers)
        except errors.NotFound:
            data = {}
        return data, f"{format_name(kind, name)}\t{format_local(moment.time, now)} (version {moment.resource_version})"

    if not start:
        last = (await client.history(pb.HistoryRequest(object=ref, limit=1))).versions[0]
        start = str(int(last.resource_version) - 1)
    (before, old), (after, new) = await state(start), await state(end)
    if kind.native == "Secret":
        hide_values(before, after)
    return unified_diff(_lines(before), _lines(after), old, new, lineterm="")


def hide_values(before: dict[str, Any], after: dict[str, Any]) -> None:
    """Mask the values of two states of a Secret, and mark only those that differ, like kubectl."""
    old, new = before.get("data") or {}, after.get("data") or {}
    for key in old.keys() | new.keys():
        changes = key in old and key in new and old[key] != new[key]
        for values, when in ((old, "before"), (new, "after")):
            if key in values:
                values[key] = f"*** ({when})" if changes else "***"


def _data(obj: ApiObject, with_managers: bool) -> dict[str, Any]:
    """The object without the fields that every write changes."""
    data = to_json(obj) if with_managers else without_managed_fields(obj)
    data["metadata"].pop("resourceVersion", None)
    annotations = data["metadata"].get("annotations", {})
    annotations.pop(LAST_APPLIED, None)
    if not annotations:
        data["metadata"].pop("annotations", None)
    return data


def _lines(data: dict[str, Any]) -> list[str]:
    return to_yaml(data).splitlines() if data else []
