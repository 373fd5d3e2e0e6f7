"""The steps of the demo for hosts that cannot run containers. The control plane is real, but the nodes are not."""

from collections.abc import Sequence
from typing import Any

from knarr.ctl.demo.runner import DemoRun, expect
from knarr.ctl.demo.steps import Step, has_condition, list_objects, name_of
from knarr.ctl.demo.store_failover import store_failover

NODES = 3


def show_nodes(stage: DemoRun) -> None:
    """Check that the simulated nodes are ready."""
    stage.ctl("get", "nodes")
    ready = [node for node in list_objects(stage, "nodes") if has_condition(node, "Ready")]
    expect(len(ready) == NODES, f"{len(ready)} of {NODES} nodes are Ready")


def schedule(stage: DemoRun) -> None:
    """Create a Deployment, and check that the scheduler spreads its pods."""
    stage.ctl("create", "deployment", "kubia", "--image=kubia", "--replicas=3")
    nodes = {_node_of(pod) for pod in _wait_for_pods(stage, 3)}
    expect(len(nodes) > 1, "all pods were scheduled on one node")


def scale(stage: DemoRun) -> None:
    """Scale the Deployment up and down."""
    for replicas in (6, 3):
        stage.ctl("scale", "deployment", "kubia", f"--replicas={replicas}")
        _wait_for_pods(stage, replicas)


def heal(stage: DemoRun) -> None:
    """Delete a pod, and check that it is replaced."""
    deleted = name_of(list_objects(stage, "pods")[0])
    stage.ctl("delete", "pod", deleted)
    expect(deleted not in map(name_of, _wait_for_pods(stage, 3)), f"the pod {deleted} still exists")


def drain(stage: DemoRun) -> None:
    """Take a node out of service, and check that its pods are replaced on the other nodes."""
    node = _node_of(list_objects(stage, "pods")[0])
    stage.ctl("drain", node)
    expect(node not in map(_node_of, _wait_for_pods(stage, 3)), f"the node {node} still has a pod")


SIMULATED_STEPS: Sequence[Step] = (
    Step("list the simulated nodes", show_nodes),
    Step("schedule three simulated pods", schedule),
    Step("scale up and down", scale),
    Step("delete a pod: it is replaced", heal),
    Step("drain a node: its pods move to the others", drain),
    Step("kill -9 the leader of a replicated store: another member takes over", store_failover),
)


def _wait_for_pods(stage: DemoRun, count: int) -> list[dict[str, Any]]:
    """Wait until there are exactly ``count`` pods and all are ready. Show and return them."""

    def ready_pods() -> list[dict[str, Any]] | None:
        pods = list_objects(stage, "pods")
        return pods if len(pods) == count and all(has_condition(pod, "Ready") for pod in pods) else None

    pods = stage.until(f"{count} pods are ready", ready_pods)
    stage.ctl("get", "pods", "-o", "wide")
    return pods


def _node_of(pod: dict[str, Any]) -> str:
    return str(pod["spec"]["nodeName"])
