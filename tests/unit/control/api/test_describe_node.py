"""The resource totals in the description of a node."""

from knarr.control.api.describers.node import describe_node
from knarr.protos.k8s.core_v1_pb2 import Node, Pod


def test_allocated_resources_include_sidecars_and_overhead() -> None:
    node = Node()
    node.status.allocatable["cpu"].string = "1"
    pod = Pod()
    pod.spec.containers.add().resources.requests["cpu"].string = "200m"
    pod.spec.initContainers.add(restartPolicy="Always").resources.requests["cpu"].string = "100m"
    pod.spec.overhead["cpu"].string = "50m"
    assert "  cpu\t350m (35%)\t0 (0%)" in describe_node(node, None, [pod], None, 0)
