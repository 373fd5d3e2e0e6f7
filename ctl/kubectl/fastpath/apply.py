"""The flags of ``ctl apply``, and a fast path in which the API server merges the manifests."""

from knarr.ctl.kubectl.fastpath.client import fallback, server_of, uses_only
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import deletion, dry_run, filenames, output, validation
lazy from knarr.ctl.kubectl.fastpath.files import manifests_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.ctl.client.context import Context


@cli.command("apply")
@filenames
@dry_run
@output()
@validation
@cli.option("--server-side", is_flag=True, help="Use server-side apply, which tracks the owners of fields.")
@cli.option("--force-conflicts", is_flag=True, help="With --server-side: take over fields that other managers own.")
@cli.option("--subresource", default="", metavar="NAME", help="With --server-side: the subresource, such as status.")
@cli.option("-l", "--selector", default="", metavar="LABELS", help="Label selector, such as app=web.")
@cli.option("--prune", is_flag=True, help="Delete applied objects that are no longer in the files. Needs -l or --all.")
@cli.option("--all", "everything", is_flag=True, help="With --prune: select all objects, regardless of labels.")
@cli.option(
    "--prune-allowlist", "allowed", multiple=True, metavar="GROUP/VERSION/KIND", help="Kinds to prune; repeatable."
)
@cli.option("--force", is_flag=True, help="Delete and recreate an object that cannot be updated.")
@cli.option(
    "--overwrite/--no-overwrite",
    default=True,
    help="Overwrite fields that were changed since the last apply (default).",
)
@deletion
def from_files(context: Context, **values: Any) -> None:
    """Create or update objects from a file."""
    if not _try_fast_path(context, values):
        fallback(context, "knarr.ctl.kubectl.manifests.apply", values)


apply = cli.Group(
    str(from_files.text),
    {
        "edit-last-applied": "knarr.ctl.kubectl.manifests.last_applied:edit",
        "set-last-applied": "knarr.ctl.kubectl.manifests.last_applied:set_",
        "view-last-applied": "knarr.ctl.kubectl.manifests.last_applied:view",
    },
    default_command=from_files,
)

FAST_OPTIONS = ("files",)
"""The options that the fast path implements."""


def _try_fast_path(context: Context, values: dict[str, Any]) -> bool:
    """Apply the manifests on the server. Returns False, with nothing changed, if the fast path does not apply."""
    if not values["files"] or not uses_only(FAST_OPTIONS, from_files, values):
        return False
    server = server_of(context)
    if server is None:
        return False
    texts = manifests_of(values["files"])
    if texts is None:
        return False
    request = server.messages.ApplyRequest(
        manifests=texts, namespace=server.namespace, is_namespace_given=context.namespace is not None
    )
    return server.stream_output("Apply", request)
