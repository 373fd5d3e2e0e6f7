"""``ctl delete``: its flags, and the fast path in which the server deletes objects. See ``modify/delete.py``."""

from knarr.ctl.client.fast_config import has_more_servers
from knarr.ctl.kubectl.fastpath.client import fallback, server_of, split, to_targets, uses_only
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import CASCADES, all_namespaces, dry_run, selection
lazy from knarr.ctl.kubectl.fastpath.files import manifests_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.ctl.client.context import Context

FAST_OPTIONS = ("output_format", "grace_period", "now", "force", "wait", "ignore_not_found")
"""The options that the fast path supports, however the objects are selected."""
FAST_SELECTORS = ("selector", "field_selector", "everything", "all_namespaces")
"""The selection options that the fast path supports when no object names are given."""


@cli.command()
@cli.argument("resources", nargs=-1)
@all_namespaces
@selection
@dry_run
@cli.option(
    "-o", "--output", "output_format", default="", metavar="FORMAT", help="Output format. Only name is supported."
)
@cli.option(
    "--grace-period",
    type=int,
    default=-1,
    metavar="S",
    help="Seconds to allow the object to terminate. Without --force, 0 is treated as 1.",
)
@cli.option("--now", is_flag=True, help="Same as --grace-period=1.")
@cli.option("--force", is_flag=True, help="Delete immediately, without confirmation by the node.")
@cli.option("--wait/--no-wait", default=True, help="Wait until the objects are gone (default).")
@cli.option("--timeout", default="0s", metavar="DURATION", help="Maximum time to wait, or 0 for no limit.")
@cli.option("--cascade", type=cli.choice(*CASCADES), default="background", flag_value="background")
@cli.option("--ignore-not-found", is_flag=True, help="Exit with 0 if the object does not exist.")
@cli.option("-i", "--interactive", is_flag=True, help="Ask for confirmation before deleting.")
@cli.option("--raw", default="", metavar="PATH", help="Send a DELETE to this path of Kubernetes' HTTP API.")
def delete(context: Context, **values: Any) -> None:
    """Delete objects: 'ctl delete pod x y', 'ctl delete rc/x svc/y', 'ctl delete pods -l app=x'."""
    if not _try_fast_path(context, values):
        fallback(context, "knarr.ctl.kubectl.modify.delete", values)


def _try_fast_path(context: Context, values: dict[str, Any]) -> bool:
    """Delete the objects on the server. Returns False, with nothing changed, if the fast path does not apply."""
    files = values["files"]
    targets = split(values["resources"])
    if bool(files) == bool(targets) or values["output_format"] not in ("", "name"):
        return False
    selection: tuple[str, ...]
    if files:
        selection = ("files",)
    elif any(names for _, names in targets):
        selection = ()
    else:
        selection = FAST_SELECTORS
    if not uses_only((*FAST_OPTIONS, *selection), delete, values):
        return False
    if values["everything"] and (values["selector"] or values["field_selector"]):
        return False
    if values["wait"] and has_more_servers(context):  # the full path keeps waiting if this server goes down
        return False
    server = server_of(context)
    if server is None:
        return False
    texts: list[str] | None = []
    if files:
        texts = manifests_of(files)
    if texts is None:
        return False
    request = server.messages.RemoveRequest(
        wanted=to_targets(server, values["resources"]),
        manifests=texts,
        namespace="" if values["all_namespaces"] else server.namespace,
        is_namespace_given=context.namespace is not None,
        label_selector=values["selector"],
        field_selector=values["field_selector"],
        everything=values["everything"],
        grace_period_seconds=grace_s(values["grace_period"], values["now"], values["force"]),
        force=values["force"],
        ignore_not_found=values["ignore_not_found"] or values["everything"],
        wait=values["wait"],
        names_only=values["output_format"] == "name",
    )
    return server.stream_output("Remove", request)


def grace_s(period: int, now: bool, force: bool) -> int | None:
    """Return the grace period in seconds that the flags request, or None for the object's default. Raises CtlError."""
    if now and period >= 0:
        raise CtlError("--now and --grace-period cannot be specified together")
    if period == 0 and not force:
        return 1  # as in kubectl: immediately, but wait for the node
    if force and period < 0:
        return 0
    if now:
        return 1
    return period if period >= 0 else None
