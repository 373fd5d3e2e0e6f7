"""``ctl undo``: takes back the last change of an object, or everything that the last command changed."""

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from control.api.codec import from_json, to_json
from control.api.kinds import by_message, message_type
from control.client import Client, errors
from control.insight.changes import changes
from ctl.command import cluster_command
from ctl.connecting.context import Context
from ctl.errors import CtlError, Failure
from ctl.objects.resources import named
from ctl.objects.reversal import ChangedSince, body, fresh, reverted
from ctl.parsing import cli
from ctl.verbs.history import is_component, reference, who
from protos.k8s.authentication_v1_pb2 import SelfSubjectReview
from protos.knarr import insight_pb2 as pb

VERSIONS = 200
"""How many versions of an object are searched for its last change by somebody."""

ANSWER_S = 3.0
"""How long one of several API servers may take to tell its writes, seconds."""

NOTED_S = 3.0
"""After this time, all API servers know who made a write, seconds."""

PAUSE_S = 0.3

TRIES = 5
"""How often to try again if another write comes first."""


@dataclass(frozen=True)
class Undoing:
    """The write that undoes a change: ``wanted`` in place of ``now``, one of which may be None."""

    title: str
    now: Any | None
    wanted: Any

    def tell(self) -> None:
        """Print what it changes."""
        if self.wanted is None:
            return cli.echo(f"{self.title}: delete it, since the change created it")
        if self.now is None:
            cli.echo(f"{self.title}: create it again, as it was when it was deleted")
            if self.wanted.DESCRIPTOR.name == "Namespace":
                cli.echo("  It will be empty: 'ctl get all -n NAME --at TIME -o yaml' prints what was in it.")
            return None
        for text in changes(self.now, self.wanted):
            cli.echo(f"{self.title}: {text}")


@cluster_command()
@cli.argument("words", nargs=-1, metavar="[TYPE/NAME]")
@cli.option("-y", "--yes", is_flag=True, help="Do not ask.")
async def undo(context: Context, client: Client, words: Sequence[str], yes: bool) -> None:
    """Take back the last change of an object, or, without a name, all changes of your last command.

    What others have changed since stays as it is. Undoing twice brings the change back.
    """
    if words:
        wanted: list[tuple[pb.ObjectRef, set[str]]] = [(reference(context, words), set())]
    else:
        wanted = await _last_command(context, client)
    if context.servers():
        await _until_noted(client, [ref for ref, _ in wanted])
    plans = [await _plan(client, *each) for each in wanted]
    for plan in plans:
        plan.tell()
    if not yes and not _agreed():
        raise Failure(1)
    for (ref, versions), plan in zip(wanted, plans, strict=True):
        await _carry_out(client, ref, versions, plan)
        cli.echo(f"{plan.title} {'deleted' if plan.wanted is None else 'created' if plan.now is None else 'reverted'}")


def _agreed() -> bool:
    cli.echo("Undo this? [y/N] ", nl=False)
    try:
        return input().strip().lower() in ("y", "yes")
    except EOFError:
        cli.echo("\nnothing changed: there is nobody to ask; --yes does it without a question", err=True)
        return False


async def _last_command(context: Context, client: Client) -> list[tuple[pb.ObjectRef, set[str]]]:
    """The objects that the user's last command changed, the last one first, each with the versions it wrote."""
    user = (await client.create(SelfSubjectReview())).status.userInfo.username
    last = await _writes(context, client, pb.ChangesRequest(user=user, limit=VERSIONS, with_components=True))
    trace = next((version.trace_id for version in last if version.trace_id), "")
    if not trace:
        raise CtlError(f"{user} has changed nothing with a command, as far back as the history goes")
    by_object: dict[str, tuple[pb.ObjectRef, set[str]]] = {}
    for version in last:
        if version.trace_id == trace:
            _, versions = by_object.setdefault(str(version.object), (version.object, set()))
            versions.add(version.resource_version)
    return list(by_object.values())


async def _writes(context: Context, client: Client, request: pb.ChangesRequest) -> Sequence[pb.Version]:
    """The last writes, the newest first. Of several API servers each knows its own at once, and the others' later."""
    versions = [*(await client.changes(request)).versions]
    for server in context.servers():
        with suppress(errors.ApiError):  # the notes of a lost server are lost, too
            async with context.client(True, server, ANSWER_S) as other:
                versions += (await other.changes(request)).versions
    once = {(str(version.object), version.resource_version): version for version in versions}
    return sorted(once.values(), key=lambda version: int(version.resource_version), reverse=True)


async def _until_noted(client: Client, refs: Sequence[pb.ObjectRef]) -> None:
    """Wait until it is known who made the last change of each object. Otherwise one by the cluster's own components
    would count as somebody's."""
    ends_at = time.monotonic() + NOTED_S
    for ref in refs:
        while time.monotonic() < ends_at:
            if all(version.user for version in (await client.history(pb.HistoryRequest(object=ref, limit=1))).versions):
                break
            time.sleep(PAUSE_S)  # noqa: ASYNC251 - there is no event loop


async def _plan(client: Client, ref: pb.ObjectRef, versions: set[str]) -> Undoing:
    """How to take back the writes ``versions`` of an object, or without any its last change. Raises CtlError."""
    kind = by_message(message_type(ref.api_version, ref.kind))  # also asks for custom kinds
    title = named(kind, ref.name)
    past = (await client.history(pb.HistoryRequest(object=ref, limit=VERSIONS, with_objects=True))).versions[::-1]
    states = [None if v.verb == "delete" else kind.message.FromString(v.content.value) for v in past]
    if versions:
        wrote = [at for at, version in enumerate(past) if version.resource_version in versions]
    else:
        wrote = [at for at in range(len(past)) if _is_change(past, states, at)][-1:]
    if not wrote or (wrote[0] == 0 and past[0].verb != "create"):
        raise CtlError(f"{title}: there is no change to undo, as far back as the history goes")
    before, after, now = states[wrote[0] - 1] if wrote[0] else None, states[wrote[-1]], states[-1]
    if now is None:
        last = next(state for state in reversed(states) if state is not None)
        return Undoing(title, None, _again(title, last))
    if after is None:
        raise CtlError(f"{title} was deleted, but there is a new one of this name: delete that first")
    if now.metadata.HasField("deletionTimestamp"):
        raise CtlError(f"{title} is being deleted, which cannot be stopped: undo it when it is gone")
    if before is None:
        later = [version for version in past[wrote[-1] + 1 :] if not is_component(version)]
        if later:
            raise CtlError(f"{title} was changed by {who(later[-1])} after it was created: 'ctl delete' deletes it")
        return Undoing(title, now, None)
    try:
        data = reverted(to_json(before), to_json(after), to_json(now))
    except ChangedSince as err:
        raise CtlError(f"{title}: somebody has changed {err} since, which would be lost: 'ctl edit' it") from err
    return Undoing(title, now, from_json(data, kind.message))


def _is_change(past: Sequence[pb.Version], states: Sequence[Any], at: int) -> bool:
    """Whether a version is a change by somebody, and not the cluster's own work or a report of a status."""
    before, after = states[at - 1] if at else None, states[at]
    if past[at].verb == "delete":
        return True
    if is_component(past[at]) or (at == 0 and past[0].verb != "create"):
        return False
    return before is None or after is None or body(to_json(before)) != body(to_json(after))


def _again(title: str, last: Any) -> Any:
    owner = next((owner for owner in last.metadata.ownerReferences if owner.controller), None)
    if owner is not None:
        raise CtlError(
            f"{title} belonged to {owner.kind} {owner.name}, which replaces it by itself: undo a change there"
        )
    return from_json(fresh(to_json(last)), type(last))


async def _carry_out(client: Client, ref: pb.ObjectRef, versions: set[str], plan: Undoing) -> None:
    """Write, with the version that the plan was made from. Plans again if another write came first."""
    for _ in range(TRIES):
        try:
            if plan.now is None:
                await client.create(plan.wanted)
            elif plan.wanted is None:
                meta = plan.now.metadata
                how = {"uid": meta.uid, "resource_version": meta.resourceVersion}
                await client.delete(type(plan.now), meta.name, namespace=meta.namespace, **how)
            else:
                await client.update(plan.wanted)
            return
        except errors.Conflict:
            plan = await _plan(client, ref, versions)
    raise CtlError(f"{plan.title} changes all the time: try again")
