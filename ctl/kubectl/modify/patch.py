"""``ctl patch``: changes fields of an object."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Unpack

from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command, dry_run, filenames, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.targets import Selection, Target, find_targets
from knarr.ctl.kubectl.common.bulk_write import write_each, write_local
from knarr.ctl.kubectl.common.local_patch import apply_patch, parse_patch
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import local, refuse_with


@cluster_command()
@filenames
@dry_run
@output()
@local
async def patch(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    local: bool,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME..."),
    text: str | None = cli.option("-p", "--patch", metavar="JSON|YAML", help="The patch, in JSON or YAML."),
    patch_file: Path | None = cli.option("--patch-file", type=cli.PATH, metavar="FILE", help="File with the patch."),
    patch_type: str | None = cli.option(
        "--type",
        type=cli.choice("strategic", "merge", "json"),
        help="Patch type. Defaults to strategic, or to merge for custom resources.",
    ),
    subresource: str | None = cli.option(
        "--subresource",
        type=cli.choice("status", "scale", "resize", "ephemeralcontainers"),
        help="Subresource to patch, such as status.",
    ),
    **which: Unpack[Selection],
) -> None:
    """Change fields of an object: ctl patch rc kubia -p '{"spec":{"replicas":2}}'."""
    if (text is None) == (patch_file is None):
        raise CtlError("must specify one of -p and --patch-file")
    patch_text = read_text(patch_file) if patch_file else str(text)
    if local:
        refuse_with("--local", {"TYPE or NAME": words, "--subresource": subresource})
        return await write_local(
            lambda obj: obj.CopyFrom(apply_patch(obj, patch_text, patch_type or "strategic")),
            "patched",
            output_format,
            **which,
        )

    async def patch_target(target: Target) -> tuple[Any, str]:
        form = patch_type or ("merge" if target.kind.custom else "strategic")
        content = parse_patch(patch_text, form)
        before = await client.get(target.kind.message, target.name, namespace=target.namespace)
        if dry_run == "client":
            return apply_patch(before, patch_text, form), "patched"
        stored = await client.patch(
            target.kind.message,
            target.name,
            content,
            namespace=target.namespace,
            patch_type=form,
            subresource=subresource or "",
            dry_run=dry_run == "server",
        )
        if subresource == "scale":  # the response is then a Scale
            return before, "patched"
        return stored, "patched (no change)" if stored == before else "patched"

    await write_each(await find_targets(context, client, words, **which), patch_target, output_format, dry_run)
