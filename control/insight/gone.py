"""The fate of an object that is gone, from its history and its events. Pure."""

from collections.abc import Sequence
from typing import Any

from control.insight.words import answer, because, kind_name, named, sentence, within
from control.insight.world import World
from protos.knarr import insight_pb2 as pb

CULPRITS = {
    "system:kube-controller-manager": "the controllers of the cluster",
    "system:kube-scheduler": "the scheduler, to make room for a more important pod",
    "system:node": "the kubelet, after its containers had ended",
    "system:local": "somebody on this machine, or the API server itself",
}
ENDINGS = ("Killing", "Evicted", "Preempted", "TaintManagerEviction", "Failed", "BackOff", "OOMKilling", "Unhealthy")


def why_gone(last: Any, versions: Sequence[pb.Version], world: World) -> pb.WhyResponse:
    """Explain who deleted an object and why. ``last``: its last state; ``versions``: its history, the newest first."""
    name, gone = f"{kind_name(last)} {last.metadata.name}", versions[0]
    asked = next((version for version in versions if version.verb == "update deletion"), gone)
    who = next((text for user, text in CULPRITS.items() if asked.user.startswith(user)), asked.user or "somebody")
    reasons = [because(f"It was deleted by {who}.")]
    owner = next((owner for owner in last.metadata.ownerReferences if owner.controller), None)
    if owner is not None:
        reasons.append(because(f"It belonged to {owner.kind} {owner.name}, which makes another one if it needs it."))
    target = [c for c in getattr(last.status, "conditions", ()) if c.type == "DisruptionTarget"] if _has(last) else []
    reasons += [because(sentence(condition.message)) for condition in target if condition.message]
    endings = [event for event in world.events(last) if event.reason in ENDINGS or event.type == "Warning"]
    if endings:
        reasons.append(because("Its last events:", [sentence(event.message) for event in endings[-4:]]))
    steps = [(f"ctl history {named(last)}{within(last)}", "see its whole story")]
    if owner is not None:
        steps.append((f"ctl why {owner.kind.lower()}/{owner.name}{within(last)}", "see what its owner does now"))
    else:
        steps.append((f"ctl undo {named(last)}{within(last)}", "create it again"))
    when = f" at {gone.time[11:19]} UTC" if gone.time else ""
    return answer(last, f"{name} is gone: it was deleted{when}.", reasons, steps)


def _has(obj: Any) -> bool:
    return "status" in obj.DESCRIPTOR.fields_by_name
