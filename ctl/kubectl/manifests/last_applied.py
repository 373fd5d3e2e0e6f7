"""``ctl apply view-last-applied``, ``set-last-applied`` and ``edit-last-applied``."""

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Unpack

from knarr.control.api.kinds import by_message
from knarr.control.api.serialization.documents import Manifest
from knarr.control.client import Client
from knarr.control.commands.apply import LAST_APPLIED, applied_text, configuration_of
from knarr.control.commands.messages import format_name
from knarr.control.commands.output import json_text, to_yaml
from knarr.ctl.client.command import cluster_command, dry_run, filenames, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.manifests import read_manifests
from knarr.ctl.client.objects.resources import apply_namespace
from knarr.ctl.client.objects.targets import Selection, Target, find_targets, selection
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.kubectl.modify.edit import edit_document
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject


async def _text(client: Client, target: Target) -> str:
    """The last applied configuration. Raises CtlError if there is none."""
    obj = await client.get(target.kind.message, target.name, namespace=target.namespace)
    if LAST_APPLIED not in obj.metadata.annotations:
        raise CtlError(f"no last-applied-configuration annotation found on resource: {target.name}")
    return str(obj.metadata.annotations[LAST_APPLIED])


async def _set_annotation(client: Client, target: Target, text: str, is_dry: bool = False) -> ApiObject:
    patch = {"metadata": {"annotations": {LAST_APPLIED: text}}}
    patched: ApiObject = await client.patch(target.kind.message, target.name, patch, target.namespace, dry_run=is_dry)
    return patched


@cluster_command("view-last-applied")
@selection
async def view(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    form: str = cli.option("-o", "--output", type=cli.choice("yaml", "json"), default="yaml", help="Output format."),
    **which: Unpack[Selection],
) -> None:
    """Print the last-applied-configuration annotation of an object."""
    for target in await find_targets(context, client, words, **which):
        manifest = json.loads(await _text(client, target))
        text = to_yaml(manifest) if form == "yaml" else f"{json_text(manifest, indent=2)}\n"
        cli.echo(text, nl=False, raw=True)


@cluster_command("set-last-applied")
@filenames
@dry_run
@output()
async def set_(
    context: Context,
    client: Client,
    files: Sequence[str],
    recursive: bool,
    dry_run: str,
    output_format: str,
    creates: bool = cli.option("--create-annotation", help="Create the annotation if it does not exist."),
) -> None:
    """Set the last-applied-configuration annotation of objects from files, without applying the files."""
    if not files:
        raise CtlError("must specify one of -f and -k")
    namespace = context.current_namespace()
    explicit = context.namespace is not None

    async def set_one(manifest: Manifest) -> tuple[Any, str]:
        obj = apply_namespace(manifest.obj, namespace, explicit)
        target = Target(by_message(obj), obj.metadata.name, obj.metadata.namespace)
        if not creates:
            await _text(client, target)
        if dry_run == "client":
            return obj, "configured"
        text = applied_text(configuration_of(obj, manifest.document))
        return await _set_annotation(client, target, text, dry_run == "server"), "configured"

    await write_each(read_manifests(files, recursive), set_one, output_format, dry_run)


@cluster_command("edit-last-applied")
@filenames
async def edit(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    **which: Unpack[Selection],
) -> None:
    """Edit the last-applied-configuration annotation of an object."""
    for target in await find_targets(context, client, words, **which):
        before = json.loads(await _text(client, target))
        after = edit_document(before, target.kind.message)
        if after is None or after == before:
            cli.echo("Edit cancelled, no changes made." if after else "Edit cancelled, saved file was empty.")
            continue
        await _set_annotation(client, target, json.dumps(after, separators=(",", ":"), sort_keys=True) + "\n")
        cli.echo(f"{format_name(target.kind, target.name)} edited")
