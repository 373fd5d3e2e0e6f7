"""Why a claim is not bound, a node is not ready, a namespace does not end, and the like for all other kinds. Pure."""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from control.api import claims, meta
from control.controllers.claims import plan
from control.insight import remedies
from control.insight.words import ago, answer, because, count, kind_name, listed, named, sentence, within
from control.insight.world import World
from protos.k8s import core_v1_pb2 as core
from protos.knarr import insight_pb2 as pb

LEASES = "kube-node-lease"
GOOD = ("True", "")
BAD_IF_TRUE = ("Pressure", "Unavailable", "Failure", "Failed", "Remaining")
"""Endings of the types of conditions that report a problem when they are true."""


def why_claim(claim: core.PersistentVolumeClaim, world: World) -> pb.WhyResponse:
    """Explain a claim with the plan of its controller."""
    name = f"Claim {claim.metadata.name}"
    if claims.is_bound(claim) and claim.status.phase == "Bound":
        return answer(claim, f"{name} is bound to volume {claim.spec.volumeName}.", is_problem=False)
    volumes = list(world.list("persistentvolumes"))
    storage_class = world.get("storageclasses", claim.spec.storageClassName)
    actions = plan(claim, volumes, storage_class, _reach(claim, world))
    if actions.volume is not None:
        text = f"{name} is about to be bound to volume {actions.volume.metadata.name}."
        return answer(claim, text, is_problem=False)
    misfits = [because(f"Volume {v.metadata.name} does not fit: {claims.misfit(v, claim)}.") for v in volumes]
    if actions.reason == "WaitForFirstConsumer":
        users = [p for p in world.list("pods", claim.metadata.namespace) if claim.metadata.name in claims.used_by(p)]
        if not users:
            text = f"{name} is not bound yet, because no pod uses it: its storage class waits for the first one."
            return answer(claim, text, is_problem=False)
        return answer(claim, f"{name} waits until {named(users[0])} has a node.", cause=users[0])
    steps = [("ctl get storageclasses", "see the classes; the default one makes volumes by itself")]
    wanted, cause = claim.spec.storageClassName, sentence(actions.message)
    if actions.reason == "ProvisioningFailed" and storage_class is None:
        cause = f"its storage class {wanted} does not exist." if world.lacks("storageclasses", wanted) else ""
    return answer(claim, f"{name} is not bound" + (f": {cause}" if cause else "."), misfits[:5], steps)


def _reach(claim: core.PersistentVolumeClaim, world: World) -> Callable[[core.PersistentVolume], bool]:
    name = claim.metadata.annotations.get(claims.SELECTED_NODE, "")
    node = world.get("nodes", name) if name else None
    labels = dict(node.metadata.labels) if node is not None else {}
    return lambda volume: not name or claims.reachable(volume, labels, name)


def why_node(node: core.Node, world: World) -> pb.WhyResponse:
    """Explain the conditions of a node."""
    name = f"Node {node.metadata.name}"
    ready = meta.find_condition(node.status.conditions, "Ready")
    lease = world.get("leases", f"{LEASES}/{node.metadata.name}")
    last_report = [f"Its kubelet last reported {ago(lease.spec.renewTime, world.now)}."] if lease is not None else []
    pressed = [c for c in node.status.conditions if c.type.endswith("Pressure") and c.status == "True"]
    reasons = [because(f"{c.type}: {sentence(c.message or c.reason)}") for c in pressed]
    if ready is None or ready.status == "Unknown":
        text = f"{name} is not ready: its kubelet does not report any more."
        why = "Nodes count as lost after 40 seconds. Their pods are replaced elsewhere after 5 minutes."
        steps = [("ctl status", "see whether the kubelet of this machine runs, and why it ended")]
        return answer(node, text, [*last_report, why, *reasons], steps)
    if ready.status == "False":
        steps = [
            ("ctl status", "see the components of this machine"),
            ("ctl doctor", "look for problems of the machine"),
        ]
        return answer(
            node, f"{name} is not ready: {sentence(ready.message or ready.reason)}", [*last_report, *reasons], steps
        )
    if node.spec.unschedulable:
        text = f"{name} is ready, but closed for new pods (cordoned)."
        return answer(node, text, reasons, [(f"ctl uncordon {node.metadata.name}", "open it again")])
    if pressed:
        short = listed([each.type.removesuffix("Pressure").lower() for each in pressed])
        steps = [("ctl top pods -A", "see which pods use most"), ("ctl top nodes", "see how full the nodes are")]
        return answer(node, f"{name} is short of {short}, so it takes fewer pods.", reasons, steps)
    return answer(node, f"{name} is ready.", last_report, is_problem=False)


def why_namespace(namespace: core.Namespace, world: World, kinds: Iterable[str]) -> pb.WhyResponse:
    """Explain why a namespace does not end. ``kinds``: the plurals of all kinds that it may have objects of."""
    name = f"Namespace {namespace.metadata.name}"
    if not meta.is_deleting(namespace):
        return answer(namespace, f"{name} is active.", is_problem=False)
    reasons, steps = [], {}
    for plural in kinds:
        left = list(world.list(plural, namespace.metadata.name))
        if not left or plural.startswith("events"):
            continue
        finalizers = Counter(each for obj in left for each in obj.metadata.finalizers)
        why = [
            f"{count(number, 'object')} with the finalizer {each}: whoever set that removes it."
            for each, number in finalizers.items()
        ]
        reasons.append(because(f"{plural}: {listed([obj.metadata.name for obj in left])}", why, about=left[0]))
        steps[f"ctl why {named(left[0])} -n {namespace.metadata.name}"] = "see why this object does not go"
    reasons += [
        because(sentence(condition.message))
        for condition in namespace.status.conditions
        if condition.type == "NamespaceDeletionContentFailure" and condition.status == "True"
    ]
    text = f"{name} is being deleted, and waits for {'what is still in it' if reasons else 'its finalizers'}."
    return answer(namespace, text, reasons, list(steps.items())[:3])


def why_anything(obj: Any, world: World) -> pb.WhyResponse:
    """Explain an object of any kind from what all kinds have: deletion, conditions and events."""
    name = f"{kind_name(obj)} {obj.metadata.name}"
    if meta.is_deleting(obj):
        waits = listed(list(obj.metadata.finalizers))
        why = ["Whoever set a finalizer removes it after cleaning up."]
        if not obj.metadata.finalizers:
            return answer(obj, f"{name} is being deleted.")
        look = f"ctl get {named(obj)}{within(obj)} -o yaml", "see its finalizers"
        text = f"{name} is being deleted, and waits for the finalizer {waits}."
        return answer(obj, text, why, [look, remedies.without_finalizers(obj)])
    conditions = getattr(getattr(obj, "status", None), "conditions", ())
    bad = [
        because(f"{condition.type}: {sentence(condition.message or condition.reason or condition.status)}")
        for condition in conditions
        if hasattr(condition, "status") and (condition.status == "True") == condition.type.endswith(BAD_IF_TRUE)
    ]
    warnings = [event for event in world.events(obj) if event.type == "Warning"][-3:]
    bad += [because(f"{ago(event.lastTimestamp, world.now)}: {sentence(event.message)}") for event in warnings]
    if bad:
        return answer(obj, f"{name} reports a problem.", bad)
    return answer(obj, f"{name} reports no problem.", is_problem=False)
