"""Explains the pods that ``ctl dev`` keeps after their container has completed, which is not a crash loop.

This module is pure (it does no I/O).
"""

from typing import Any

from knarr.control.api.pods.annotations import KEEP_COMPLETED
from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.endpoints import selected_pods
from knarr.control.insight.formatting import build_response, builtin_kind
from knarr.control.insight.health.pods import is_kept_completed
from knarr.control.insight.object_health import pods_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb


def why_completed(obj: Any, cluster: ClusterView) -> pb.WhyResponse | None:
    """Explain a ``ctl dev`` pod that completed and is deliberately not restarted, or its Deployment or Service.

    Return None for all other objects.
    """
    kind = builtin_kind(obj)
    if kind in ("Deployment", "ReplicaSet") and KEEP_COMPLETED in obj.spec.template.metadata.annotations:
        pods = pods_of(obj, cluster)
    elif kind == "Service" and obj.spec.selector:
        pods = selected_pods(obj, cluster)
    else:
        pods = [obj] if kind == "Pod" else []
    if not pods or not all(map(is_kept_completed, pods)):
        return None
    text = f"{kind} {obj.metadata.name} has completed: its container exited with code 0, and is not restarted."
    if not any(map(_looks_like_server, pods)):
        return build_response(obj, text, is_problem=False)
    observation = "it has a port or a health check, which nothing serves now"
    step = remedies.logs(pods[0], "", "if it should be a server, find out why it exited, and run it in the foreground")
    response = build_response(obj, f"{text} Note that {observation}.", steps=[step], is_problem=False)
    response.observations.append(observation)
    return response


def _looks_like_server(pod: core.Pod) -> bool:
    return any(container.ports or container.HasField("readinessProbe") for container in pod.spec.containers)
