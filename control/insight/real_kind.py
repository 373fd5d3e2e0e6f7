"""Reports settings that real kind would act on, but that clusters created by ``ctl kind`` ignore.

This module is pure (it does no I/O).
"""

from knarr.containers.component_records import NAMESPACE
from knarr.containers.kind import REAL_KIND_COMMAND, differences
from knarr.control.api.cluster.nodes import CONTROL_PLANE
from knarr.control.api.meta import ApiObject
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import because, build_response, builtin_kind, sentence
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb

STEP = REAL_KIND_COMMAND, "run this in a new shell, and then run your script there with the real kind"


def why_ignored(node: core.Node, cluster: ClusterView) -> pb.WhyResponse | None:
    """Explain which settings work in the kind tool but were ignored on this node, or return None if there are none."""
    texts = _differences(node)
    for name in ("coredns", "kube-proxy") if CONTROL_PLANE in node.metadata.labels else ():
        if _is_edited(cluster.peek("configmaps", f"{NAMESPACE}/{name}")):
            texts.append(f"the change to ConfigMap {NAMESPACE}/{name} has no effect: knarr's proxy does not read it")
    if not texts:
        return None
    summary = sentence(f"Node {node.metadata.name} is ready, but your script probably needs the real kind: {texts[0]}")
    return build_response(node, summary, [sentence(f"Also, {text}") for text in texts[1:]], [STEP])


def add_differences(response: pb.WhyResponse, obj: ApiObject, cluster: ClusterView) -> None:
    """Add the known differences from real kind to an object's explanation.

    For a healthy object, only differences that mention the object or its owner are added.
    """
    if builtin_kind(obj) == "Node":
        return
    names = [obj.metadata.name, *(owner.name for owner in obj.metadata.ownerReferences)]
    keys = {f"{obj.metadata.namespace}/{name}" for name in names}
    texts = sorted({text for node in cluster.visible("nodes") or () for text in _differences(node)})
    relevant = [text for text in texts if response.is_problem or keys.intersection(text.split())]
    if relevant:
        response.reasons.append(because("This cluster differs from one of the real kind:", relevant))
        response.observations.extend(relevant)
        response.next.add(command=STEP[0], purpose=STEP[1])


def _differences(node: core.Node) -> list[str]:
    return str(node.metadata.annotations.get(differences.ANNOTATION, "")).splitlines()


def _is_edited(config_map: core.ConfigMap | None) -> bool:
    if config_map is None:
        return False
    original = config_map.metadata.annotations.get(differences.UNREAD_ANNOTATION)
    return original not in (None, differences.digest_of(config_map.data))
