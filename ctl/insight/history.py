"""``ctl history``: lists the versions of an object, or recent changes in the cluster, with their author and time."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime

lazy from google.protobuf.json_format import MessageToDict

from knarr.control.api.formats.times import format_seconds
from knarr.control.client import Client
from knarr.control.commands.output import json_text
from knarr.control.commands.undo import author_of, is_component
from knarr.ctl.client.command import all_namespaces, cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.references import reference
from knarr.ctl.client.objects.resources import one_object, resolve_kind
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.lib.parsing.timestamps import age, format_local
from knarr.ctl.lib.printing.table import render
from knarr.protos.knarr import insight_pb2 as pb
lazy from knarr.control.api.kinds import by_kind
lazy from knarr.control.client import errors
lazy from knarr.ctl.client.objects.discovery import discover_gateway_api
lazy from knarr.ctl.client.urls.summary import url_text
lazy from knarr.protos.k8s import core_v1_pb2 as core

LAB = "lab"
"""The author that the history shows for ``ctl lab`` actions, such as partitioning or killing a machine."""
BOOKKEEPING = ("status", "metadata.annotations.deployment.kubernetes.io/", "and ")
"""The prefixes of change descriptions that count as controller bookkeeping. "and " matches "and 3 more"."""
SEARCH_LIMIT = 500
"""The number of versions to fetch when searching an object's history for user changes."""
CHANGES_PER_LINE = 4
"""The maximum number of field changes to show in one table row."""


@cluster_command()
@all_namespaces
async def history(
    context: Context,
    client: Client,
    all_namespaces: bool,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="[TYPE/NAME]"),
    limit: int = cli.option(
        "--limit", type=cli.at_least(1), default=20, metavar="N", help="Maximum number of lines; default 20."
    ),
    with_components: bool = cli.option("--all", help="Also show changes made by cluster components."),
    output_format: str = cli.option("-o", "--output", type=cli.choice("json"), default="", help="Output format."),
) -> None:
    """Show who changed an object, when and how, even if it was deleted: 'ctl history deployment/web'.

    Without a name, show the latest changes by users, newest first; 'ctl undo' reverts them. Actions of 'ctl lab' on
    machines are included. Status updates by controllers and kubelets are shown only with --all.
    """
    response: pb.HistoryResponse | pb.ChangesResponse
    if words:
        warn_ignored("with a name", {"--all-namespaces": all_namespaces})
        is_filtered = not with_components and not output_format
        request = pb.HistoryRequest(object=reference(context, words), limit=max(limit, is_filtered * SEARCH_LIMIT))
        response = await client.history(request)
        selected = [version for version in response.versions if not is_filtered or not is_bookkeeping(version)]
        if hidden := len(response.versions) - len(selected):
            cli.echo(f"Status updates by cluster components: {hidden}; --all shows them.", err=True)
    else:
        namespace = "" if all_namespaces else context.current_namespace()
        response = await client.changes(
            pb.ChangesRequest(namespace=namespace, limit=limit, with_components=with_components)
        )
        selected = list(response.versions)
        if not output_format:
            await _add_changes(client, selected)
    if output_format:
        return cli.echo(json_text(MessageToDict(response), indent=4), raw=True)
    now = datetime.now().astimezone()
    versions = merge_lab_events(selected, await _lab_events(context, client, words, all_namespaces), limit)
    rows = [_row(version, now, with_name=not words) for version in versions]
    if not rows:
        return cli.echo("No changes found in the retained history.", err=True)
    cli.echo(render(("VERSION", "TIME", "AGE", "WHO", "WHAT"), rows), nl=False)
    if isinstance(response, pb.HistoryResponse) and response.is_cut and len(response.versions) < limit:
        cli.echo(
            f"Older versions were discarded: the history begins at {format_local(response.oldest_time, now)}.", err=True
        )


async def _add_changes(client: Client, versions: Sequence[pb.Version]) -> None:
    """Fill in the changed fields of each update, if the object's history still contains that version."""
    known: dict[str, dict[str, pb.Version]] = {}
    for version in (candidate for candidate in versions if candidate.verb.startswith("update")):
        key = str(version.object)
        if key not in known:
            known[key] = {}
            with suppress(errors.ApiError):
                past = await client.history(pb.HistoryRequest(object=version.object, limit=SEARCH_LIMIT))
                known[key] = {earlier.resource_version: earlier for earlier in past.versions}
        version.changes[:] = known[key].get(version.resource_version, pb.Version()).changes


async def _lab_events(
    context: Context, client: Client, words: Sequence[str], all_namespaces: bool
) -> Sequence[core.Event]:
    """The actions of 'ctl lab' on the named machine, or on all machines."""
    selector = f"reportingComponent={LAB}"
    if words:
        kind, name = one_object(words)
        if kind.kind != "Node":
            return ()
        selector += f",involvedObject.kind=Node,involvedObject.name={name}"
    elif not all_namespaces and context.current_namespace() != "default":
        return ()
    try:
        return (await client.list(core.Event, "default", field_selector=selector)).items
    except errors.Forbidden:
        return ()


def merge_lab_events(versions: Iterable[pb.Version], events: Iterable[core.Event], limit: int) -> list[pb.Version]:
    """Merge the versions with the actions of 'ctl lab', newest first."""
    actions = [
        pb.Version(
            resource_version=event.metadata.resourceVersion,
            time=format_seconds(event.lastTimestamp.seconds),
            user=LAB,
            changes=[event.message],
        )
        for event in events
    ]
    # Events are written with a delay, so their resource versions are not in chronological order.
    merged = sorted([*versions, *actions], key=lambda version: version.time, reverse=True) if actions else [*versions]
    return merged[:limit]


async def url_line(context: Context, client: Client, ref: pb.ObjectRef) -> list[str]:
    """Return a list with the object's ``URL:`` line, or an empty list if it has no URL."""
    if not ref.name or ref.kind not in ("Service", "Ingress", "Gateway", "HTTPRoute", "GRPCRoute"):
        return []
    if ref.kind not in ("Service", "Ingress"):
        await discover_gateway_api(client)
    text = await url_text(context, client, by_kind(ref.api_version, ref.kind), ref.namespace, ref.name)
    return [f"URL: {text}"] if text else []


def _row(version: pb.Version, now: datetime, with_name: bool) -> tuple[str, ...]:
    remaining = len(version.changes) - CHANGES_PER_LINE
    shown = [*version.changes[:CHANGES_PER_LINE], *([f"and {remaining} more"] if remaining > 0 else [])]
    summary = "; ".join(shown) or version.verb
    if with_name and version.user != LAB:
        ref = version.object
        verb = "delete" if version.verb == "update deletion" else version.verb
        changed = f": {summary}" if verb.startswith("update") and shown else ""
        summary = f"{verb} {resolve_kind(ref.kind).singular}/{ref.name}{changed}"
    when = (format_local(version.time, now), age(version.time, now)) if version.time else ("<unknown>", "")
    return (version.resource_version, *when, author_of(version), summary)


def is_bookkeeping(version: pb.Version) -> bool:
    """Whether a cluster component only updated a status or a deployment's revision annotations."""
    is_report = all(change.startswith(BOOKKEEPING) for change in version.changes)
    return is_component(version) and version.verb.startswith("update") and is_report
