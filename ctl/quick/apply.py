"""``ctl apply``: its flags, and manifests that the server applies. ``ctl.verbs.apply`` does all else."""

from __future__ import annotations

from ctl.parsing import cli
from ctl.parsing.flags import deletion, dry_run, filenames, output, validation
from ctl.quick.server import in_general, server_of, uses_only

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ctl.connecting.context import Context


@cli.command("apply")
@filenames
@dry_run
@output()
@validation
@cli.option("--server-side", is_flag=True, help="Use server-side apply, which tracks the owners of fields.")
@cli.option("--force-conflicts", is_flag=True, help="With --server-side: take over fields that others own.")
@cli.option("--subresource", default="", metavar="NAME", help="With --server-side: the part to apply, such as status.")
@cli.option("-l", "--selector", default="", metavar="LABELS", help="Only objects with these labels, such as app=web.")
@cli.option("--prune", is_flag=True, help="Delete applied objects that the files no longer have. Needs -l or --all.")
@cli.option("--all", "everything", is_flag=True, help="With --prune: whatever labels the objects have.")
@cli.option(
    "--prune-allowlist", "allowed", multiple=True, metavar="GROUP/VERSION/KIND", help="Kinds to prune; repeatable."
)
@cli.option("--force", is_flag=True, help="Delete and create an object that cannot be changed as the file says.")
@cli.option(
    "--overwrite/--no-overwrite",
    default=True,
    help="Overwrite fields that were changed since the last apply (default).",
)
@deletion
def from_files(context: Context, **values: Any) -> None:
    """Make objects be as a file says: create those that are missing, change those that differ."""
    if not _done(context, values):
        in_general(context, "apply", values)


apply = cli.Group(
    str(from_files.text),
    {
        "edit-last-applied": "ctl.verbs.lastapplied:edit",
        "set-last-applied": "ctl.verbs.lastapplied:set_",
        "view-last-applied": "ctl.verbs.lastapplied:view",
    },
    alone=from_files,
)

FAST_OPTIONS = ("files",)
"""The options that the fast path implements."""


def _done(context: Context, values: dict[str, Any]) -> bool:
    """Whether the server has applied the manifests. If not, nothing has changed."""
    if not values["files"] or not uses_only(FAST_OPTIONS, from_files, values):
        return False
    server = server_of(context)
    if server is None:
        return False
    from ctl.quick.files import manifests_of

    texts = manifests_of(values["files"])
    if texts is None:
        return False
    request = server.messages.ApplyRequest(
        manifests=texts, namespace=server.namespace, is_namespace_given=context.namespace is not None
    )
    return server.say("Apply", request)
