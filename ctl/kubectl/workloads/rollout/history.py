"""``ctl rollout history`` and ``undo``: the revisions of a workload."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Unpack

from knarr.control.api.codec import from_json, to_json
from knarr.control.api.describers.workload import template
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.client import Client
from knarr.control.commands.listing import list_all
from knarr.control.commands.messages import format_name
from knarr.ctl.client.command import cluster_command, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.output import format_objects, parse_output
from knarr.ctl.client.objects.pods import selector_text
from knarr.ctl.client.objects.targets import Selection, selection
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.kubectl.common.rollout_status import REVISION
from knarr.ctl.kubectl.workloads.rollout.common import TEMPLATED, find_workloads, revision_of, write_options
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import tabwriter
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.ctl.kubectl.workloads.rollout.common import Revision, Workload

CHANGE_CAUSE = "kubernetes.io/change-cause"
PRESERVED_ANNOTATIONS = (
    REVISION,
    "deployment.kubernetes.io/desired-replicas",
    "deployment.kubernetes.io/max-replicas",
    "deployment.kubernetes.io/revision-history",
    "kubectl.kubernetes.io/last-applied-configuration",
)
"""The Deployment annotations that a rollback leaves unchanged."""
POD_TEMPLATE_HASH = "pod-template-hash"


def template_in(revision: Any) -> Any:
    """The pod template in a ReplicaSet or ControllerRevision, as it was in the workload."""
    data = to_json(revision)
    template = data.get("data", data)["spec"]["template"]
    template.pop("$patch", None)
    template["metadata"].get("labels", {}).pop(POD_TEMPLATE_HASH, None)
    return template


def annotations_with(revision: Revision, deployment: Workload) -> dict[str, str]:
    """Return the annotations that a Deployment should have after rolling back to the ReplicaSet ``revision``."""
    then = revision.metadata.annotations
    now = deployment.metadata.annotations
    preserved = {key: now[key] for key in PRESERVED_ANNOTATIONS if key in now}
    return preserved | {key: value for key, value in then.items() if key not in PRESERVED_ANNOTATIONS}


async def _revisions(client: Client, obj: Workload) -> dict[int, Revision]:
    """Return a workload's ReplicaSets or ControllerRevisions, keyed by revision number."""
    revision_kind = by_name("replicasets" if obj.DESCRIPTOR.name == "Deployment" else "controllerrevisions")
    candidates = await list_all(client, revision_kind, obj.metadata.namespace, selector_text(obj))
    owned = [
        revision for revision in candidates if any(o.uid == obj.metadata.uid for o in revision.metadata.ownerReferences)
    ]
    return {revision_of(revision): revision for revision in owned if revision_of(revision)}


@cluster_command()
@selection
@output()
async def history(
    context: Context,
    client: Client,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    revision: int = cli.option("--revision", default=0, metavar="N", help="Show the pod template of this revision."),
    **which: Unpack[Selection],
) -> None:
    """List a workload's revisions."""
    form = parse_output(output_format)
    for kind, obj in await find_workloads(context, client, words, TEMPLATED, **which):
        revisions = await _revisions(client, obj)
        if revision and revision not in revisions:
            raise CtlError("unable to find the specified revision")
        if form.form:
            for number in [revision] if revision else sorted(revisions):
                cli.echo(format_objects(form, [revisions[number]], as_list=False), nl=False, raw=True)
        elif revision:
            cli.echo(f"{format_name(kind, obj.metadata.name)} with revision #{revision}")
            cli.echo(
                tabwriter.layout(template(from_json(template_in(revisions[revision]), core.PodTemplateSpec))), nl=False
            )
        else:
            _list(format_name(kind, obj.metadata.name), revisions)


def _list(name: str, revisions: dict[int, Any]) -> None:
    causes = {
        number: revisions[number].metadata.annotations.get(CHANGE_CAUSE, "<none>") for number in sorted(revisions)
    }
    cli.echo(f"{name} ")
    if not causes:
        return cli.echo("No rollout history found.")
    cli.echo(tabwriter.layout(["REVISION\tCHANGE-CAUSE", *(f"{number}\t{cause}" for number, cause in causes.items())]))


@cluster_command()
@write_options
async def undo(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    to_revision: int = cli.option(
        "--to-revision", default=0, metavar="N", help="Revision to roll back to. Defaults to the previous revision."
    ),
    **which: Unpack[Selection],
) -> None:
    """Roll back to an earlier revision."""

    async def undo_one(pair: tuple[Kind, Any]) -> tuple[Any, str]:
        return await _undo(client, *pair, to_revision, dry_run)

    await write_each(await find_workloads(context, client, words, TEMPLATED, **which), undo_one, output_format, dry_run)


async def _undo(client: Client, kind: Kind, obj: Workload, to_revision: int, dry_run: str) -> tuple[Any, str]:
    """Roll a workload back, and return the workload and the message to print."""
    if getattr(obj.spec, "paused", False):
        raise CtlError(
            "you cannot rollback a paused deployment; resume it first with 'ctl rollout resume' and try again"
        )
    target = _target(kind, await _revisions(client, obj), to_revision)
    template = template_in(target)
    if template == to_json(obj)["spec"]["template"]:
        return obj, f"skipped rollback (current template already matches revision {revision_of(target)})"
    if dry_run == "client":
        return obj, "rolled back"
    patch = [{"op": "replace", "path": "/spec/template", "value": template}]
    if kind.native == "Deployment":
        patch.append({"op": "add", "path": "/metadata/annotations", "value": annotations_with(target, obj)})
    name = obj.metadata.name
    namespace = obj.metadata.namespace
    is_dry = dry_run == "server"
    return await client.patch(kind.message, name, patch, namespace, "json", dry_run=is_dry), "rolled back"


def _target(kind: Kind, revisions: Mapping[int, Revision], number: int) -> Revision:
    if number:
        if number not in revisions:
            raise CtlError(f"unable to find specified revision {number} in history")
        return revisions[number]
    if len(revisions) < 2:
        raise CtlError(f"no rollout history found for {kind.singular}")
    return revisions[sorted(revisions)[-2]]
