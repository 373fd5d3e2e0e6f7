"""Explains the deletion of an object from its history and its events. This module is pure (it does no I/O)."""

from collections.abc import Sequence

from knarr.control.api.meta import ApiObject
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import (
    because,
    build_response,
    kind_name,
    namespace_flag,
    object_arg,
    sentence,
    type_and_name,
)
from knarr.protos.knarr import insight_pb2 as pb

SYSTEM_USERS = {
    "system:kube-controller-manager": "the cluster's controllers",
    "system:kube-scheduler": "the scheduler, to make room for a pod with a higher priority",
    "system:node:": "a kubelet, which also completes the deletions that others request",
    "system:local": "a user on this host, or the API server itself",
}
TERMINATION_REASONS = (
    "Killing",
    "Evicted",
    "Preempted",
    "TaintManagerEviction",
    "Failed",
    "BackOff",
    "OOMKilling",
    "Unhealthy",
)


def why_deleted(last: ApiObject, versions: Sequence[pb.Version], cluster: ClusterView) -> pb.WhyResponse:
    """Explain who deleted an object and why. ``last`` is its last state, ``versions`` its history, newest first."""
    name = f"{kind_name(last)} {last.metadata.name}"
    deletion = versions[0]
    request = next((version for version in versions if version.verb == "update deletion"), deletion)
    actor = next((text for user, text in SYSTEM_USERS.items() if request.user.startswith(user)), request.user)
    reasons = [because(f"It was deleted by {actor or 'an unknown user'}.")]
    owner = next((owner for owner in last.metadata.ownerReferences if owner.controller), None)
    if owner is not None:
        reasons.append(
            because(f"It was owned by {owner.kind} {owner.name}, which replaces it if it still exists and needs one.")
        )
    conditions = getattr(getattr(last, "status", None), "conditions", ())
    target = [condition for condition in conditions if condition.type == "DisruptionTarget"]
    reasons += [because(sentence(condition.message)) for condition in target if condition.message]
    events = [event for event in cluster.events(last) if event.reason in TERMINATION_REASONS or event.type == "Warning"]
    if events:
        reasons.append(because("Its last events:", [sentence(event.message) for event in events[-4:]]))
    steps = [(f"ctl history {object_arg(last)}{namespace_flag(last)}", "show its full history")]
    if owner is not None:
        owner_arg = type_and_name(owner.apiVersion, owner.kind, owner.name)
        steps.append((f"ctl why {owner_arg}{namespace_flag(last)}", "check the state of its owner"))
    else:
        steps.append((f"ctl undo {object_arg(last)}{namespace_flag(last)}", "recreate it"))
    when = f" at {deletion.time[11:19]} UTC" if deletion.time else ""
    return build_response(last, f"{name} no longer exists: it was deleted{when}.", reasons, steps)
