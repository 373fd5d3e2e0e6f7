"""``ctl rollout``: shows, restarts, pauses and undoes rollouts of a workload."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Unpack

from knarr.control.api.codec import from_json, to_json
from knarr.control.api.describers.workload import template
from knarr.control.api.kind import Kind, label_of
from knarr.control.api.kinds import by_name
from knarr.control.client import Client, errors
from knarr.control.commands.listing import list_all
from knarr.control.commands.messages import format_name
from knarr.ctl.client.command import cluster_command, dry_run, output, resolve_files
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.output import format_objects, parse_output
from knarr.ctl.client.objects.pods import selector_text
from knarr.ctl.client.objects.targets import Selection, find_targets, selection
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.printing import tabwriter
from knarr.ctl.verbs.common.bulk_write import write_each
from knarr.ctl.verbs.common.rollout_status import REVISION, progress
from knarr.protos.k8s import core_v1_pb2 as core

CHANGE_CAUSE = "kubernetes.io/change-cause"
RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"
PRESERVED_ANNOTATIONS = (
    REVISION,
    "deployment.kubernetes.io/desired-replicas",
    "deployment.kubernetes.io/max-replicas",
    "deployment.kubernetes.io/revision-history",
    "kubectl.kubernetes.io/last-applied-configuration",
)
"""Annotations of the controller and of apply, which an undo does not change."""
POD_TEMPLATE_HASH = "pod-template-hash"
TEMPLATED = ("Deployment", "DaemonSet", "StatefulSet")

if TYPE_CHECKING:
    from knarr.protos.k8s import apps_v1_pb2 as apps

    Workload = apps.Deployment | apps.DaemonSet | apps.StatefulSet
    Revision = apps.ReplicaSet | apps.ControllerRevision


def _check(kind: Kind, kinds: Sequence[str]) -> None:
    if kind.native not in kinds:
        raise CtlError(f"{label_of(kind)} does not support this rollout command: specify a {', '.join(kinds).lower()}")


async def _objects(
    context: Context, client: Client, words: Sequence[str], kinds: Sequence[str], **which: Unpack[Selection]
) -> list[tuple[Kind, Any]]:
    """The objects that words and options select; a TYPE without names means all in the namespace. Raises CtlError for
    an object of none of ``kinds``."""
    has_more = which["files"] or which["selector"] or which["field_selector"]
    if words and not has_more and "/" not in words[0] and not words[1:]:
        which["everything"] = True
    targets = await find_targets(context, client, words, **which)
    for target in targets:
        _check(target.kind, kinds)
    return [(target.kind, await client.get(target.kind.message, target.name, target.namespace)) for target in targets]


def _write_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of the commands that change workloads."""
    return selection(dry_run(output()(function)))


async def _patch_each(
    client: Client,
    targets: Sequence[tuple[Kind, Any]],
    patch_of: Callable[[Any], dict[str, Any]],
    done: str,
    dry_run: str,
    output_format: str,
) -> None:
    """Send each object the patch that ``patch_of`` returns for it. ``patch_of`` may raise CtlError instead."""

    async def patch_one(pair: tuple[Kind, Any]) -> tuple[Any, str]:
        kind, obj = pair
        patch = patch_of(obj)
        if dry_run == "client":
            return obj, done
        name, namespace = obj.metadata.name, obj.metadata.namespace
        return await client.patch(kind.message, name, patch, namespace, dry_run=dry_run == "server"), done

    await write_each(targets, patch_one, output_format, dry_run)


# --- status --------------------------------------------------------------------------------------------------------


@cli.command()
@selection
def status(
    context: Context,
    files: Sequence[str],
    kustomization: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    watch: bool = cli.option(
        "-w", "--watch/--no-watch", default=True, help="Wait until the rollout is complete (default)."
    ),
    timeout: str = cli.option("--timeout", default="0s", metavar="DURATION", help="Maximum time to wait; 0: no limit."),
    revision: int = cli.option("--revision", default=0, metavar="N", help="Fail if the workload has another revision."),
    **which: Any,
) -> None:
    """Show the status of a rollout, and wait until it completes."""
    import asyncio

    seconds = parse_duration(timeout)

    async def follow() -> None:
        async with context.client() as client:
            sources = resolve_files(files, kustomization)
            targets = await _objects(context, client, words, TEMPLATED, files=sources, **which)
            try:
                async with asyncio.timeout(seconds or None):
                    for _, obj in targets:
                        if revision and revision_of(obj) != revision:
                            now = f"the running revision ({revision_of(obj)})"
                            raise CtlError(f"desired revision ({revision}) is different from {now}")
                        await _follow(client, obj, watch)
            except TimeoutError:
                raise CtlError("timed out waiting for the condition") from None

    asyncio.run(follow())


async def _follow(client: Client, obj: "Workload", watch: bool) -> None:
    text, is_complete = progress(obj)
    cli.echo(text)
    version, fields = obj.metadata.resourceVersion, f"metadata.name={obj.metadata.name}"
    while watch and not is_complete:
        events = client.watch(type(obj), obj.metadata.namespace, field_selector=fields, resource_version=version)
        try:
            async with aclosing(events) as changes:
                async for change in changes:
                    version = change.resource_version or version
                    if change.type == "DELETED":
                        raise CtlError("object has been deleted")
                    if change.type == "BOOKMARK":
                        continue
                    before, (text, is_complete) = text, progress(change.object)
                    if text != before:
                        cli.echo(text)
                    if is_complete:
                        return
        except errors.Expired:
            version = ""


# --- changing ------------------------------------------------------------------------------------------------------


@cluster_command()
@_write_options
async def restart(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE [NAME...]"),
    **which: Unpack[Selection],
) -> None:
    """Restart the pods of workloads with a rolling update. A TYPE without names selects all in the namespace."""
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    def patch_of(obj: "Workload") -> dict[str, Any]:
        if getattr(obj.spec, "paused", False):
            raise CtlError(
                f'deployments.apps "{obj.metadata.name}" can\'t restart paused deployment (run rollout resume first)'
            )
        return {"spec": {"template": {"metadata": {"annotations": {RESTARTED_AT: now}}}}}

    targets = await _objects(context, client, words, TEMPLATED, **which)
    await _patch_each(client, targets, patch_of, "restarted", dry_run, output_format)


@cluster_command()
@_write_options
async def pause(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    **which: Unpack[Selection],
) -> None:
    """Pause a rollout. Changes to the pod template take effect after 'ctl rollout resume'."""

    def patch_of(obj: "apps.Deployment") -> dict[str, Any]:
        if obj.spec.paused:
            raise CtlError(f'deployments.apps "{obj.metadata.name}" is already paused')
        return {"spec": {"paused": True}}

    targets = await _objects(context, client, words, ["Deployment"], **which)
    await _patch_each(client, targets, patch_of, "paused", dry_run, output_format)


@cluster_command()
@_write_options
async def resume(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    **which: Unpack[Selection],
) -> None:
    """Resume a paused rollout."""

    def patch_of(obj: "apps.Deployment") -> dict[str, Any]:
        if not obj.spec.paused:
            raise CtlError(f'deployments.apps "{obj.metadata.name}" is not paused')
        return {"spec": {"paused": None}}

    targets = await _objects(context, client, words, ["Deployment"], **which)
    await _patch_each(client, targets, patch_of, "resumed", dry_run, output_format)


# --- history -------------------------------------------------------------------------------------------------------


def revision_of(obj: Any) -> int:
    """The revision number of a ReplicaSet or ControllerRevision; 0 if it has none."""
    if obj.DESCRIPTOR.name == "ControllerRevision":
        return int(obj.revision)
    text = obj.metadata.annotations.get(REVISION, "")
    return int(text) if text.isdigit() else 0


def template_in(revision: Any) -> Any:
    """The pod template in a ReplicaSet or ControllerRevision, as it was in the workload."""
    data = to_json(revision)
    template = data.get("data", data)["spec"]["template"]
    template.pop("$patch", None)
    template["metadata"].get("labels", {}).pop(POD_TEMPLATE_HASH, None)
    return template


def annotations_with(revision: "Revision", deployment: "Workload") -> dict[str, str]:
    """The deployment's annotations after an undo: those of the old ReplicaSet, including the change cause."""
    then, now = revision.metadata.annotations, deployment.metadata.annotations
    preserved = {key: now[key] for key in PRESERVED_ANNOTATIONS if key in now}
    return preserved | {key: value for key, value in then.items() if key not in PRESERVED_ANNOTATIONS}


async def _revisions(client: Client, obj: "Workload") -> "dict[int, Revision]":
    """The objects that store the workload's templates, by revision: ReplicaSets for a Deployment, else
    ControllerRevisions."""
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
    for kind, obj in await _objects(context, client, words, TEMPLATED, **which):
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
@_write_options
async def undo(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    to_revision: int = cli.option(
        "--to-revision", default=0, metavar="N", help="Revision to return to; default the previous one."
    ),
    **which: Unpack[Selection],
) -> None:
    """Roll back to an earlier revision."""

    async def undo_one(pair: tuple[Kind, Any]) -> tuple[Any, str]:
        return await _undo(client, *pair, to_revision, dry_run)

    await write_each(await _objects(context, client, words, TEMPLATED, **which), undo_one, output_format, dry_run)


async def _undo(client: Client, kind: Kind, obj: "Workload", to_revision: int, dry_run: str) -> tuple[Any, str]:
    """Returns the workload, and what was done."""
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
    name, namespace, is_dry = obj.metadata.name, obj.metadata.namespace, dry_run == "server"
    return await client.patch(kind.message, name, patch, namespace, "json", dry_run=is_dry), "rolled back"


def _target(kind: Kind, revisions: "Mapping[int, Revision]", number: int) -> "Revision":
    if number:
        if number not in revisions:
            raise CtlError(f"unable to find specified revision {number} in history")
        return revisions[number]
    if len(revisions) < 2:
        raise CtlError(f"no rollout history found for {kind.singular}")
    return revisions[sorted(revisions)[-2]]


rollout = cli.Group(
    "Watch, restart, pause and undo rollouts.",
    {command.name: command for command in (status, restart, pause, resume, history, undo)},
)
