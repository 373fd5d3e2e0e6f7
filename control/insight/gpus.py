"""Explains why a node has no GPU for a pod. This module is pure (it does no I/O)."""

from collections.abc import Iterator

from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Step, join_names, kind_name, namespace_flag, object_arg
from knarr.control.scheduler.cache import NodeInfo
from knarr.protos.k8s import core_v1_pb2 as core

RESOURCES = ("nvidia.com/gpu", "amd.com/gpu")
DOCTOR = ("ctl doctor", "on the node's host, list the GPUs, or find out what their driver lacks")


def describe_shortage(resource: str, requested: int, info: NodeInfo) -> str:
    """Complete a sentence that begins with the name of a node that has fewer free GPUs than a pod requests."""
    total = info.allocatable.get(resource, 0)
    if not total:
        return f"offers no GPU, and the pod requests {requested} {resource}."
    if requested > total:
        return f"has insufficient {resource}: the pod requests {requested}, and the node has only {total}."
    free = max(total - info.requested.get(resource, 0), 0)
    numbers = f"the pod requests {requested}, and {free} of {total} is free"
    return f"has insufficient {resource}: {numbers}. The rest is in use by {join_names(_users(resource, info))}."


def steps(pod: core.Pod, resource: str, requested: int, info: NodeInfo, cluster: ClusterView) -> Iterator[Step]:
    """Suggest how a pod can get its GPUs on a node."""
    total = info.allocatable.get(resource, 0)
    if not total:
        yield DOCTOR
        yield "ctl get resourceslices", "if a DRA driver manages the GPUs, the pod needs a ResourceClaim instead"
    elif requested > total:
        yield remedies.manifest(pod, cluster, f"lower its limit for {resource} to {total}")
    else:
        top = remedies.top_owner(pod, cluster)
        users = [user for key in _users(resource, info) if (user := cluster.get("pods", key)) is not None]
        if kind_name(top) == "Deployment" and any(_is_replaced_by(user, pod, cluster) for user in users):
            patch = remedies.as_patch({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": None}}})
            yield f"ctl patch {object_arg(top)}{namespace_flag(top)} {patch}", "stop the old pods first"
        shares = info.requested.get(resource, 0) + requested  # this is enough even if the node has only one GPU
        yield f"ctl down && ctl up --gpu-shares={shares}", f"on the host of {info.name}, let pods share each GPU"


def _users(resource: str, info: NodeInfo) -> list[str]:
    return sorted(other.key for other in info.pods.values() if other.requests.get(resource))


def _is_replaced_by(old: core.Pod, new: core.Pod, cluster: ClusterView) -> bool:
    """Return whether two pods belong to different revisions of the same Deployment."""
    is_same_workload = remedies.top_owner(old, cluster) is remedies.top_owner(new, cluster)
    return is_same_workload and old.metadata.ownerReferences != new.metadata.ownerReferences
