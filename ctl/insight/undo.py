"""``ctl undo``: reverts the last change to an object, or everything that the last command changed."""

import re
import time
from collections.abc import Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from knarr.control.api.codec import from_json, to_json
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_message, message_type
from knarr.control.client import Client, errors
from knarr.control.commands.losses import Survey, deletes_anything, find_losses, find_missing, prepare_recreation
from knarr.control.commands.messages import Refusal, format_name
from knarr.control.commands.undo import Document, decide_undo, earlier_dev_images
from knarr.control.insight.changes import changes
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.references import reference
from knarr.ctl.insight.undo_safety import find_owned_claim, find_survivor, list_contents, take_survey
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.markers import STATUS_PREFIX
from knarr.protos.k8s.authentication_v1_pb2 import SelfSubjectReview
from knarr.protos.knarr import insight_pb2 as pb
lazy from knarr.ctl.projects.watch.images import Images

VERSIONS = 200
"""How many versions of an object are searched for its last change by a user."""

WRITES = 2000
"""How many of the user's writes are searched for the last command."""

DEV_STATUS = re.compile(rf"{STATUS_PREFIX}.*-[0-9a-f]{{8}}")

RESPONSE_TIMEOUT_S = 3.0
"""The timeout for listing the writes of one of several API servers, in seconds."""

AUTHOR_SYNC_S = 3.0
"""The time after which all API servers know the author of a write, in seconds."""

POLL_S = 0.3

CHECKS = 6
"""How often the result is checked while controllers may still recreate the dependents of a restored object."""

ATTEMPTS = 5
"""The number of attempts if a write conflicts."""


@dataclass(frozen=True)
class UndoPlan:
    """A planned undo, which replaces ``current`` with ``desired``. None means that the object does not exist."""

    title: str
    current: Any | None
    desired: Any
    versions: frozenset[str]
    """The resource versions that this plan reverts."""
    kept_because: str = ""
    """The reason why the object must be left unchanged, or an empty string if the undo can proceed."""
    deleted: Document | None = None
    first_version: str = ""
    """See ``knarr.control.commands.undo.Undo`` for these two fields."""

    @property
    def deletes(self) -> bool:
        """Whether the plan deletes the object."""
        return self.outcome == "deleted"

    @property
    def outcome(self) -> str:
        """The word that describes the plan's result, such as "deleted" or "reverted"."""
        if self.kept_because:
            return "kept"
        if self.current is None:
            return "unchanged" if self.desired is None else "created"
        return "deleted" if self.desired is None else "reverted"

    @property
    def deletion(self) -> tuple[Document, Document | None] | None:
        """The object before and after the plan's write, if that write deletes the object or its pods."""
        if self.kept_because or self.current is None:
            return None
        change = to_json(self.current), None if self.desired is None else to_json(self.desired)
        return change if deletes_anything(*change) else None

    @property
    def reverted_deletion(self) -> tuple[Document, Document | None] | None:
        """The object before and after the change that the plan reverts, if that change deleted it or its pods."""
        if self.kept_because or self.desired is None:
            return None
        change = self.deleted or to_json(self.desired), None if self.current is None else to_json(self.current)
        return change if deletes_anything(*change) else None

    def print_changes(self) -> None:
        """Print the changes that the plan would make."""
        if self.kept_because:
            return cli.inform(f"{self.title}: keep it, because {self.kept_because}")
        if self.current is None and self.desired is None:
            return cli.inform(f"{self.title}: nothing to undo, since it was deleted later")
        if self.desired is None:
            return cli.inform(f"{self.title}: delete it, since the change created it")
        if self.current is None:
            cli.inform(f"{self.title}: create it again, as it was when it was deleted")
            if self.desired.DESCRIPTOR.name == "Namespace":
                cli.inform("  It will be empty: 'ctl get all -n NAME --at TIME -o yaml' prints what was in it.")
            return None
        for text in changes(self.current, self.desired):
            cli.inform(f"{self.title}: {text}")


@cluster_command()
async def undo(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="[TYPE/NAME]"),
    yes: bool = cli.option("-y", "--yes", help="Do not ask for confirmation."),
) -> None:
    """Revert the last change to an object or, without a name, all changes of your last command.

    Later changes by others are kept. Undoing twice restores the change. In 'ctl dev', each save counts as a command.

    It never deletes a volume that has been used, or a namespace or CRD that contains objects of other commands.
    """
    await revert(context, client, words, yes)


async def revert(context: Context, client: Client, words: Sequence[str], yes: bool) -> None:
    """Plan an undo, check all of it, ask for confirmation, and execute it. Raises CtlError, ApiError and Failure."""
    if words:
        targets: list[tuple[pb.ObjectRef, set[str]]] = [(reference(context, words), set())]
    else:
        targets = await _last_command(context, client)
    if context.servers():
        await _wait_for_authors(client, [ref for ref, _ in targets])
    plans = await _cancel_unsafe_deletions(client, [await _plan(client, *target) for target in targets])
    for plan in plans:
        await _check(context, client, plan)
    losses = await _describe_losses(client, plans)
    for plan, text in zip(plans, losses, strict=True):
        plan.print_changes()
        if text:
            cli.inform(f"  This may also delete {text}.")
    if all(plan.kept_because for plan in plans):
        raise CtlError("nothing was undone: if you do not need these objects, remove them with 'ctl delete'")
    if not yes:
        if not _confirm():
            raise Failure(1)
        plans = await _cancel_unsafe_deletions(client, plans)  # objects may have been added while it waited
        if any(new not in ("", old) for old, new in zip(losses, await _describe_losses(client, plans), strict=True)):
            raise CtlError("nothing was undone, because what would be deleted has changed meanwhile: try again")
    survey = await take_survey(client, [plan.deleted for plan in plans if plan.deleted])
    for (ref, _), plan in zip(targets, plans, strict=True):
        executed = await _execute(client, ref, _without_lost_owners(plan, survey))
        cli.inform(f"{plan.title} {executed.outcome}")
    await _report_missing(client, plans)


async def _describe_losses(client: Client, plans: Sequence[UndoPlan]) -> list[str]:
    """Return for each plan what it may delete apart from its own object, or "" if it is proved to delete nothing."""
    deletions = [plan.deletion for plan in plans]
    survey = await take_survey(client, [deletion[0] for deletion in deletions if deletion])
    return [find_losses(*deletion, survey).describe() if deletion else "" for deletion in deletions]


def _without_lost_owners(plan: UndoPlan, survey: Survey) -> UndoPlan:
    if plan.deleted is None:
        return plan
    return replace(plan, desired=from_json(prepare_recreation(to_json(plan.desired), survey), type(plan.desired)))


async def _report_missing(client: Client, plans: Sequence[UndoPlan]) -> None:
    """Check the result of the executed plans, and print what the reverted change deleted for good."""
    checked = [(plan, deletion) for plan in plans if (deletion := plan.reverted_deletion)]
    if not checked:
        return
    subjects = [before for _, (before, _) in checked]
    earlier = await take_survey(client, subjects, str(min(int(plan.first_version) for plan, _ in checked) - 1))
    for attempt in range(CHECKS):
        time.sleep(attempt and POLL_S)  # noqa: ASYNC251 - there is no event loop
        survey = await take_survey(client, subjects)
        results = [
            find_missing(*change, earlier, await _read(client, plan.desired), survey) for plan, change in checked
        ]
        if all(missing.is_final for missing in results):
            break
    for (plan, _), missing in zip(checked, results, strict=True):
        if text := missing.describe():
            cli.inform(f"{plan.title} is only partly restored. This did not come back: {text}.")


async def _read(client: Client, obj: Any) -> Document | None:
    """Return the current state of an object, or None if it is gone."""
    try:
        return to_json(await client.get(type(obj), obj.metadata.name, obj.metadata.namespace))
    except errors.NotFound:
        return None


async def _cancel_unsafe_deletions(client: Client, plans: Sequence[UndoPlan]) -> list[UndoPlan]:
    """Cancel the planned deletion of any object that would also delete unrelated objects or a bound claim."""
    deleted = [plan.current for plan in plans if plan.deletes]
    checked = []
    for plan in plans:
        survivor = ""
        if plan.deletes:
            contents = await list_contents(client, plan.current)
            survivor = find_survivor(contents, deleted) or await find_owned_claim(client, plan.current)
        checked.append(replace(plan, kept_because=f"{survivor} would be deleted with it") if survivor else plan)
    return checked


async def _check(context: Context, client: Client, plan: UndoPlan) -> None:
    """Check that the object's earlier version can be restored, without changing it. Raises CtlError or ApiError."""
    if plan.desired is None or plan.kept_because:
        return
    for image in earlier_dev_images(plan.current, plan.desired):
        if context.is_own_cluster() and not Images(context).find(image):
            raise CtlError(
                f"{plan.title} would need the image {image}, which 'ctl dev' has removed since. "
                "To go back, restore the project's files, and let 'ctl dev' deploy them"
            )
    if plan.current is not None:
        with suppress(errors.Conflict):  # _execute plans again in that case
            await client.update(plan.desired, dry_run=True)


def _confirm() -> bool:
    cli.inform("Undo this? [y/N] ", nl=False)
    try:
        return input().strip().lower() in ("y", "yes")
    except EOFError:
        cli.echo("\nnothing changed: cannot ask for confirmation; use --yes to skip it", err=True)
        return False


async def _last_command(context: Context, client: Client) -> list[tuple[pb.ObjectRef, set[str]]]:
    """Return the objects that the user's last command changed, newest first, with the resource versions it wrote."""
    user = (await client.create(SelfSubjectReview())).status.userInfo.username
    last = await _writes(context, client, pb.ChangesRequest(user=user, limit=WRITES, with_components=True))
    trace = find_last_trace(last)
    if not trace:
        raise CtlError(f"no changes by a command of {user} found in the retained history")
    by_object: dict[str, tuple[pb.ObjectRef, set[str]]] = {}
    for version in last:
        if version.trace_id == trace and not _is_dev_status(version):
            _, versions = by_object.setdefault(str(version.object), (version.object, set()))
            versions.add(version.resource_version)
    if not by_object:
        raise CtlError(
            "the last step of 'ctl dev' wrote no objects that can be reverted. To revert synced files, "
            "a Helm release or containers of the engine, restore the project's files"
        )
    return list(by_object.values())


def find_last_trace(writes: Sequence[pb.Version]) -> str:
    """Return the trace ID of the last command among ``writes``, which are sorted newest first.

    A running ``ctl dev`` updates its status whenever a pod changes. These updates must not hide a later command, so
    they are skipped unless they are the first write with their trace ID.
    """
    first_writes = {version.trace_id: version.resource_version for version in writes}
    for version in writes:
        is_first = first_writes[version.trace_id] == version.resource_version
        if version.trace_id and (is_first or not _is_dev_status(version)):
            return version.trace_id
    return ""


def _is_dev_status(version: pb.Version) -> bool:
    return version.object.kind == "ConfigMap" and bool(DEV_STATUS.fullmatch(version.object.name))


async def _writes(context: Context, client: Client, request: pb.ChangesRequest) -> Sequence[pb.Version]:
    """Collect the latest writes from all API servers, newest first."""
    versions = [*(await client.changes(request)).versions]
    # Each API server learns of the other servers' writes only after a delay, so all of them are asked.
    for server in context.servers():
        try:
            async with context.client(True, server, RESPONSE_TIMEOUT_S) as other:
                versions += (await other.changes(request)).versions
        except errors.ApiError as err:
            cli.echo(f"Warning: your latest changes through the API server {server} may be missing: {err}", err=True)
    unique = {(str(version.object), version.resource_version): version for version in versions}
    return sorted(unique.values(), key=lambda version: int(version.resource_version), reverse=True)


async def _wait_for_authors(client: Client, refs: Sequence[pb.ObjectRef]) -> None:
    """Wait until the author of each object's last change is known. Otherwise a change by a cluster component would be
    attributed to a user."""
    deadline = time.monotonic() + AUTHOR_SYNC_S
    for ref in refs:
        while time.monotonic() < deadline:
            if all(version.user for version in (await client.history(pb.HistoryRequest(object=ref, limit=1))).versions):
                break
            time.sleep(POLL_S)  # noqa: ASYNC251 - there is no event loop


async def _plan(client: Client, ref: pb.ObjectRef, versions: Set[str]) -> UndoPlan:
    kind = by_message(message_type(ref.api_version, ref.kind))  # also asks for custom kinds
    history = await client.history(pb.HistoryRequest(object=ref, limit=VERSIONS, with_objects=True))
    return plan_undo(kind, ref.name, history.versions[::-1], versions)


def plan_undo(kind: Kind, name: str, past: Sequence[pb.Version], versions: Set[str]) -> UndoPlan:
    """Plan how to revert the given resource versions of an object, or its last change if ``versions`` is empty.

    ``past`` is the object's history, oldest first. Raises CtlError.
    """
    title = format_name(kind, name)
    states = [None if v.verb == "delete" else to_json(kind.message.FromString(v.content.value)) for v in past]
    try:
        decision = decide_undo(title, past, states, versions)
    except Refusal as err:
        raise CtlError(str(err)) from err
    current = decision.current and from_json(decision.current, kind.message)
    desired = decision.desired and from_json(decision.desired, kind.message)
    return UndoPlan(
        title, current, desired, decision.versions, decision.kept_because, decision.deleted, decision.first_version
    )


async def _execute(client: Client, ref: pb.ObjectRef, plan: UndoPlan) -> UndoPlan:
    """Execute an undo plan, and return the plan that was finally applied.

    After a conflict, a new plan is made for the same resource versions that the user confirmed.
    """
    for _ in range(ATTEMPTS):
        try:
            await _write(client, plan)
        except errors.Conflict:
            plan = await _plan(client, ref, plan.versions)
        else:
            return plan
    raise CtlError(f"{plan.title} keeps changing: try again")


async def _write(client: Client, plan: UndoPlan) -> None:
    if plan.kept_because:
        return
    if plan.desired is not None:
        await (client.create if plan.current is None else client.update)(plan.desired)
    elif plan.current is not None:
        meta = plan.current.metadata
        preconditions = {"uid": meta.uid, "resource_version": meta.resourceVersion}
        await client.delete(type(plan.current), meta.name, namespace=meta.namespace, **preconditions)
