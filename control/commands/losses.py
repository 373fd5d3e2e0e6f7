"""Determines what a deletion takes with it, and what is still missing after it was reverted.

``ctl undo`` and the web UI share this rule: a deletion counts as lossless only if that can be proved. The proof has two
parts. The object must be of a kind whose whole state is in the object and its dependents, and a complete survey of the
other objects must show no dependent. Every other deletion has ``Losses``, which the user must confirm.

An update that removes pods follows the same rule for their volumes and for the objects that they own. It does not count
the logs and root file systems of their containers, which every rollout discards.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Any, NamedTuple

from knarr.control.commands.revert import ACCOUNT_NAME, ACCOUNT_UID, TOKEN_TYPE, for_recreation
from knarr.control.commands.undo import CLAIM, Document, deletes_claims, has_data, removes_pods, type_of

WORKLOADS = {
    "v1": ("Pod", "ReplicationController"),
    "apps/v1": ("Deployment", "ReplicaSet", "StatefulSet", "DaemonSet"),
    "batch/v1": ("Job", "CronJob"),
}
DECLARATIVE = {
    "v1": ("ConfigMap", "Secret", "Service", "Endpoints", "LimitRange", "ResourceQuota", "PodTemplate"),
    "autoscaling/v2": ("HorizontalPodAutoscaler",),
    "networking.k8s.io/v1": ("Ingress", "IngressClass", "NetworkPolicy"),
    "policy/v1": ("PodDisruptionBudget",),
    "rbac.authorization.k8s.io/v1": ("Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"),
    "scheduling.k8s.io/v1": ("PriorityClass",),
    "storage.k8s.io/v1": ("StorageClass",),
}
"""The kinds, apart from workloads, whose deletion is known to remove nothing but the object and its dependents."""
OUTSIDE_STATE = {
    ("v1", "Node"): "its pods",
    ("v1", "ServiceAccount"): "the tokens that were issued for it",
    ("v1", "PersistentVolume"): "the data of its volume",
    CLAIM: "the data of its volume",
    ("batch/v1", "Job"): "its progress (a recreated Job runs again)",
}
SURVIVING_VOLUMES = {"configMap", "secret", "projected", "downwardAPI", "image", "persistentVolumeClaim", "hostPath"}
"""The types of volumes whose content is known to outlive a pod."""
POD = ("v1", "Pod")
REVISIONS = ("ReplicaSet", "ControllerRevision")
SLICE_MANAGER = "endpointslice.kubernetes.io/managed-by"
SLICE_CONTROLLERS = ("endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io")
NAMES_MAX = 5


class Survey(NamedTuple):
    """The objects that may own an object or depend on it. Each needs only its type and its metadata."""

    objects: Sequence[Document]
    is_complete: bool
    """Whether every kind that may contain dependents could be listed."""


class Losses(NamedTuple):
    """What a change may delete apart from the changed object."""

    state: Sequence[str] = ()
    """Descriptions of what is no object, such as "the data of its volume"."""
    dependents: Sequence[Document] = ()

    def describe(self) -> str:
        """Return the losses as a list for a message, or "" if there are none."""
        names = sorted(_label(obj) for obj in self.dependents if type_of(obj) != POD)  # ``state`` covers pods
        if len(names) > NAMES_MAX:
            names[NAMES_MAX:] = [f"{len(names) - NAMES_MAX} more objects"]
        return ", ".join([*names, *self.state])

    @property
    def is_final(self) -> bool:
        """Whether there is nothing among the losses that a controller could still recreate."""
        return all(type_of(obj) == POD for obj in self.dependents)


def deletes_anything(current: Document, desired: Document | None) -> bool:
    """Whether a change is a deletion, or an update that removes pods. No other change needs a survey."""
    return desired is None or (_is_in(WORKLOADS, current) and removes_pods(current, desired))


def find_losses(current: Document, desired: Document | None, survey: Survey) -> Losses:
    """Return what may be lost if ``current`` is updated to ``desired``, or deleted if ``desired`` is None."""
    if not deletes_anything(current, desired):
        return Losses()
    dependents = _find_dependents(_keys(current), survey.objects)
    if desired is None:
        state = _outside_state(current)
        if any(type_of(obj) == POD for obj in (current, *dependents)):
            state.append("the logs and files of its containers")
    else:
        state = ["the claims of the removed pods"] if deletes_claims(current, desired) else []
        pods = {obj["metadata"]["uid"] for obj in dependents if type_of(obj) == POD}
        dependents = _find_dependents(pods, dependents)
    state += [f"the data in volume {name}" for name in _temporary_volumes(current)]
    if not survey.is_complete:
        state.append("any dependents that could not be listed")
    return Losses(state, [obj for obj in dependents if not _is_generated_slice(obj)])


def prepare_recreation(recreated: Document, survey: Survey) -> Document:
    """Remove the references to owners that are not known to exist, because the object would be collected at once."""
    existing = _live_uids(survey)
    owners = [owner for owner in recreated["metadata"].get("ownerReferences", ()) if owner["uid"] in existing]
    return recreated | {"metadata": recreated["metadata"] | {"ownerReferences": owners}}


def find_missing(
    before: Document, after: Document | None, earlier: Survey, restored: Document | None, survey: Survey
) -> Losses:
    """Return what has not come back although the change from ``before`` to ``after`` (None: a deletion) was reverted.

    ``earlier`` was taken before that change, while ``restored`` and ``survey`` show the present. An old dependent that
    still exists counts as missing if it is only waiting for the garbage collector.
    """
    losses = find_losses(before, after, earlier)
    gone = {obj["metadata"]["uid"] for obj in (before, *earlier.objects)} - _live_uids(survey)
    gone |= {obj["metadata"]["uid"] for obj in _find_dependents(gone, survey.objects)}
    present = {_identity(obj) for obj in survey.objects if obj["metadata"]["uid"] not in gone}
    parts = _missing_parts(before, restored, survey) if after is None else []
    return Losses([*parts, *losses.state], [obj for obj in losses.dependents if _identity(obj) not in present])


def _missing_parts(deleted: Document, restored: Document | None, survey: Survey) -> list[str]:
    """Describe the parts of the object ``deleted`` that are missing from ``restored``, which is None if it is gone."""
    if restored is None or restored["metadata"].get("deletionTimestamp"):
        return ["the object itself (it was deleted again)"]
    before, after = deleted["metadata"], restored["metadata"]
    if restored.get("type") == TOKEN_TYPE:
        account = ("v1", "ServiceAccount", after["namespace"], after["annotations"][ACCOUNT_NAME])
        if account not in map(_identity, survey.objects):
            return ["the object itself (the cluster deletes a token whose ServiceAccount is gone)"]
    owners = {owner["uid"] for owner in after.get("ownerReferences", ())}
    content = {key: value for key, value in for_recreation(deleted).items() if key != "metadata"}
    lost_owners = [owner for owner in before.get("ownerReferences", ()) if owner["uid"] not in owners]
    return [
        *(f"its reference to the owner {owner['kind']} {owner['name']}" for owner in lost_owners),
        *(f"its finalizer {name}" for name in before.get("finalizers", ()) if name not in after.get("finalizers", ())),
        *(f"its field {path}" for path in _find_differences(content, restored)),
    ]


def _outside_state(obj: Document) -> list[str]:
    """Describe what the deletion of an object removes apart from its dependents and its pods' volumes."""
    if type_of(obj) in OUTSIDE_STATE:
        return [OUTSIDE_STATE[type_of(obj)]]
    state = [f"whatever its finalizer {name} removes" for name in obj["metadata"].get("finalizers", ())]
    if not _is_in(DECLARATIVE, obj) and not _is_in(WORKLOADS, obj):
        return state or ["whatever a controller removes in response"]
    if has_data(obj):
        state.append("the data of its claims")
    if obj.get("type") == TOKEN_TYPE:
        state.append("its token (a recreated Secret gets a new one)")
    if obj["kind"] == "Service" and obj.get("spec", {}).get("type") == "LoadBalancer":
        state.append("the reservation of its external address")
    return state


def _temporary_volumes(obj: Document) -> list[str]:
    """Return the names of the volumes that may be deleted with the pods of a workload."""
    if not _is_in(WORKLOADS, obj) or obj.get("spec", {}).get("replicas") == 0:
        return []
    pod = obj.get("spec", {}).get("jobTemplate", obj).get("spec", {}).get("template", obj)
    return [volume["name"] for volume in pod.get("spec", {}).get("volumes", ()) if SURVIVING_VOLUMES.isdisjoint(volume)]


def _find_dependents(keys: Set[object], objects: Sequence[Document]) -> list[Document]:
    """Return the objects that depend on one of ``keys``, directly or indirectly."""
    dependents: list[Document] = []
    while found := [obj for obj in objects if keys & _needs(obj)]:
        dependents += found
        objects = [obj for obj in objects if not keys & _needs(obj)]
        keys = {obj["metadata"]["uid"] for obj in found}
    return dependents


def _keys(obj: Document) -> set[object]:
    """Return the keys by which other objects depend on this one. ``_needs`` is the counterpart."""
    metadata = obj["metadata"]
    spec = obj.get("spec", {})
    keys: set[object] = {metadata["uid"]}
    if type_of(obj) == ("v1", "Namespace"):
        keys.add(("namespace", metadata["name"]))
    elif type_of(obj) == ("apiextensions.k8s.io/v1", "CustomResourceDefinition"):
        keys.add(("kind", spec.get("group"), spec.get("names", {}).get("kind")))
    elif type_of(obj) == ("v1", "Service") and (not spec.get("selector") or spec.get("type") == "ExternalName"):
        keys.add(("v1", "Endpoints", metadata["namespace"], metadata["name"]))  # no controller would recreate them
    return keys


def _needs(obj: Document) -> set[object]:
    """Return the keys of the objects whose deletion may delete this one."""
    metadata = obj["metadata"]
    return {
        *(owner["uid"] for owner in metadata.get("ownerReferences", ())),
        metadata.get("annotations", {}).get(ACCOUNT_UID),
        ("namespace", metadata.get("namespace")),
        ("kind", obj["apiVersion"].partition("/")[0], obj["kind"]),
        _identity(obj),
    }


def _find_differences(expected: Mapping[str, Any], actual: Mapping[str, Any]) -> Iterable[str]:
    """Yield the paths of the fields of ``expected`` that have another value in ``actual``."""
    for key, value in expected.items():
        if isinstance(value, Mapping) and isinstance(actual.get(key, {}), Mapping):
            yield from (f"{key}.{path}" for path in _find_differences(value, actual.get(key, {})))
        elif value != actual.get(key):
            yield key


def _is_generated_slice(obj: Document) -> bool:
    manager = obj["metadata"].get("labels", {}).get(SLICE_MANAGER)
    return obj["kind"] == "EndpointSlice" and manager in SLICE_CONTROLLERS


def _is_in(kinds: Mapping[str, Sequence[str]], obj: Document) -> bool:
    return obj["kind"] in kinds.get(obj["apiVersion"], ())


def _live_uids(survey: Survey) -> set[str]:
    return {obj["metadata"]["uid"] for obj in survey.objects if not obj["metadata"].get("deletionTimestamp")}


def _identity(obj: Document) -> tuple[str, ...]:
    return *type_of(obj), obj["metadata"].get("namespace", ""), obj["metadata"]["name"]


def _label(obj: Document) -> str:
    return f"{obj['kind']} {obj['metadata']['name']}{' (rollout history)' if obj['kind'] in REVISIONS else ''}"
