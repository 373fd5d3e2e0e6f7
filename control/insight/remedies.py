"""Builds the commands that explanations suggest for a pod. Changes target the workload that owns the pod.

This module is pure (it does no I/O).
"""

import json
from shlex import quote
from typing import Any

from knarr.control.api import meta
from knarr.control.api.meta import ApiObject
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Step, kind_name, namespace_flag, object_arg, type_and_name
from knarr.protos.k8s import core_v1_pb2 as core

OWNERS = {
    kind: f"{kind.lower()}s"
    for kind in ("ReplicaSet", "Deployment", "ReplicationController", "StatefulSet", "DaemonSet", "Job", "CronJob")
}
"""The kinds that have a pod template, and their plurals."""
KEEPS_PODS = ("ReplicaSet", "ReplicationController", "StatefulSet")
"""The workload kinds that do not replace a broken pod when their template changes."""


def top_owner(obj: ApiObject, cluster: ClusterView) -> Any:
    """Return the top-level workload that owns an object, or the object itself if no owner is visible."""
    for _ in range(2):  # a Deployment's ReplicaSet, or a CronJob's Job, is between it and its pods
        owner = meta.controller_of(obj)
        plural = OWNERS.get(owner.kind) if owner is not None else None
        parent = cluster.get(plural, f"{obj.metadata.namespace}/{owner.name}") if owner and plural else None
        if parent is None:
            break
        obj = parent
    return obj


def change(obj: ApiObject, cluster: ClusterView, verb: str, arguments: str, purpose: str) -> Step:
    """Suggest the command ``ctl VERB WORKLOAD ARGUMENTS``, adapted for immutable kinds such as Pods and Jobs."""
    top = top_owner(obj, cluster)
    flag = namespace_flag(obj)
    kind = kind_name(top)
    command = f"ctl {verb} {object_arg(top)}{flag} {arguments}"
    if (owner := meta.controller_of(top)) is not None:
        ref = quote(type_and_name(owner.apiVersion, owner.kind, owner.name))
        return f"ctl edit {ref}{flag}", f"{purpose}; this owner would revert a change to {object_arg(top)}"
    if kind == "Job":
        return manifest(obj, cluster, f"a job is immutable: {purpose} in your file, then 'ctl replace --force -f FILE'")
    if kind == "Pod" and verb != "set image":
        changed = f"ctl get {object_arg(top)}{flag} -o yaml | ctl {verb} --local -f - {arguments} -o yaml"
        return f"{changed} | ctl replace --force -f -", f"{purpose}; a pod is immutable, so this replaces it"
    if kind in KEEPS_PODS and obj is not top:
        return f"{command} && ctl delete {object_arg(obj)}{flag}", f"{purpose}; only new pods get the change"
    return command, purpose


def patch(obj: ApiObject, cluster: ClusterView, spec: dict[str, Any], purpose: str) -> Step:
    """Suggest a command that patches a pod's spec, or the pod template of its workload."""
    kind = kind_name(top_owner(obj, cluster))
    data = dict[str, Any](spec=spec)
    for field in {"Pod": (), "CronJob": ("template", "jobTemplate")}.get(kind, ("template",)):
        data = {"spec": {field: data}}
    return change(obj, cluster, "patch", as_patch(data), purpose)


def patch_container(pod: core.Pod, cluster: ClusterView, name: str, fields: dict[str, Any], purpose: str) -> Step:
    """Suggest a command that patches the fields of one container."""
    group = "initContainers" if is_init(pod, name) else "containers"
    return patch(pod, cluster, {group: [{"name": name, **fields}]}, purpose)


def set_field(obj: ApiObject, path: str, value: object, purpose: str) -> Step:
    """Suggest a command that sets the field at a JSON pointer."""
    patch = as_patch([{"op": "add", "path": path, "value": value}])
    return f"ctl patch {object_arg(obj)}{namespace_flag(obj)} --type=json {patch}", purpose


def restart(pod: core.Pod, cluster: ClusterView, purpose: str) -> Step:
    """Suggest a command that recreates a pod."""
    top = top_owner(pod, cluster)
    flag = namespace_flag(pod)
    if kind_name(top) in ("Deployment", "StatefulSet", "DaemonSet"):
        return f"ctl rollout restart {object_arg(top)}{flag}", purpose
    if meta.controller_of(pod) is not None:
        return f"ctl delete {object_arg(pod)}{flag}", f"{purpose}; its owner replaces the pod"
    return f"ctl get {object_arg(pod)}{flag} -o yaml | ctl replace --force -f -", purpose


def as_patch(data: object) -> str:
    """Format ``data`` as the ``-p`` argument of ``ctl patch``."""
    return f"-p {quote(json.dumps(data, separators=(',', ':')))}"


def without_finalizers(obj: ApiObject) -> Step:
    """Suggest a command that removes an object's finalizers."""
    command = (
        f"ctl patch {object_arg(obj)}{namespace_flag(obj)} --type=merge {as_patch({'metadata': {'finalizers': None}})}"
    )
    return command, "only if the finalizer's controller is permanently gone: this skips its cleanup"


def manifest(obj: ApiObject, cluster: ClusterView, purpose: str) -> Step:
    """Suggest a command that prints the YAML of an object's top-level owner, or of the object if it has no owner."""
    return f"ctl get {object_arg(top_owner(obj, cluster))}{namespace_flag(obj)} -o yaml", purpose


def describe(pod: core.Pod, purpose: str) -> Step:
    """Suggest ``ctl describe`` for a pod."""
    return f"ctl describe {object_arg(pod)}{namespace_flag(pod)}", purpose


def logs(pod: core.Pod, container: str, purpose: str, previous: bool = False) -> Step:
    """Suggest a command that prints a container's log."""
    command = f"ctl logs {pod.metadata.name}"
    if container and (len(pod.spec.containers) > 1 or is_init(pod, container)):  # otherwise it is the default
        command += f" -c {container}"
    if previous:
        command += " --previous"
    return command + namespace_flag(pod), purpose


def relieve_pressure(is_disk: bool) -> list[Step]:
    """Suggest commands for a node that is short of disk space (if ``is_disk``), or of memory or process IDs."""
    if is_disk:
        return [
            ("ctl container system df", "on the node's host, show what is using disk space"),
            ("ctl image prune", "remove dangling images and the build cache there"),
        ]
    return [("ctl top pods -A", "find the pods with the highest usage"), ("ctl top nodes", "show node usage")]


def is_init(pod: core.Pod, name: str) -> bool:
    """Whether the container of this name is an init container."""
    return any(container.name == name for container in pod.spec.initContainers)


def container_named(pod: core.Pod, name: str) -> core.Container:
    """Return the spec of the named container, or an empty spec if the pod has no such container."""
    return next((c for c in (*pod.spec.containers, *pod.spec.initContainers) if c.name == name), core.Container())
