"""Attributing a container's termination to a probe."""

from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.probes import killing_probe
from knarr.protos.k8s import core_v1_pb2 as core


def test_a_probe_kill_is_not_attributed_to_a_container_with_a_shorter_name() -> None:
    pod = core.Pod(metadata={"name": "web", "namespace": "default", "uid": "u"})
    message = "Container web-app failed liveness probe, will be restarted"
    event = core.Event(involvedObject={"uid": "u"}, reason="Killing", message=message)
    cluster = ClusterView(lambda kind, namespace: [event], now=0)
    assert killing_probe(pod, "web-app", core.ContainerStateTerminated(), cluster) == "liveness"
    assert killing_probe(pod, "app", core.ContainerStateTerminated(), cluster) == ""
