"""Finds the workloads of a ``ctl rollout`` command."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Unpack

from knarr.control.api.kind import Kind, label_of
from knarr.control.client import Client
from knarr.ctl.client.command import dry_run, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.targets import Selection, find_targets, selection
from knarr.ctl.kubectl.common.rollout_status import REVISION
from knarr.ctl.lib.errors import CtlError
from knarr.formats.units import is_number

TEMPLATED = ("Deployment", "DaemonSet", "StatefulSet")

if TYPE_CHECKING:
    from knarr.protos.k8s import apps_v1_pb2 as apps

    Workload = apps.Deployment | apps.DaemonSet | apps.StatefulSet
    Revision = apps.ReplicaSet | apps.ControllerRevision


def _check(kind: Kind, kinds: Sequence[str]) -> None:
    if kind.native not in kinds:
        raise CtlError(f"{label_of(kind)} does not support this rollout command: specify a {', '.join(kinds).lower()}")


async def find_workloads(
    context: Context, client: Client, words: Sequence[str], kinds: Sequence[str], **which: Unpack[Selection]
) -> list[tuple[Kind, Any]]:
    """Fetch the selected workloads. A type without names selects all objects of that type in the namespace.

    Raises CtlError if an object's kind is not in ``kinds``.
    """
    has_more = which["files"] or which["selector"] or which["field_selector"]
    if words and not has_more and "/" not in words[0] and not words[1:]:
        which["everything"] = True
    targets = await find_targets(context, client, words, **which)
    for target in targets:
        _check(target.kind, kinds)
    return [(target.kind, await client.get(target.kind.message, target.name, target.namespace)) for target in targets]


def write_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of the commands that change workloads."""
    return selection(dry_run(output()(function)))


def revision_of(obj: Any) -> int:
    """Return the revision number of a Deployment, ReplicaSet or ControllerRevision, or 0 if it has none."""
    if obj.DESCRIPTOR.name == "ControllerRevision":
        return int(obj.revision)
    text = obj.metadata.annotations.get(REVISION, "")
    return int(text) if is_number(text) else 0
