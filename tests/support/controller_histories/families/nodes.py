"""Histories of nodes that become unhealthy or disappear."""

from support.controller_histories.agents import timestamp
from support.controller_histories.history import History, Move, NotApplicableError
from support.controller_scenarios.cluster import Json

UNREADY = ("node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable")
PATIENT = [{"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 9000} for key in UNREADY]
"""These replace the default tolerations, which could expire during a history on a slow host."""


def _report(history: History, node: Json, condition: str, status: str) -> None:
    conditions = [{"type": condition, "status": status, "lastHeartbeatTime": timestamp()}]
    history.patch(f"nodes/{node['metadata']['name']}/status", status={"conditions": conditions})


def _set_taint(history: History, node: Json, key: str, effect: str | None) -> None:
    kept = [taint for taint in node["spec"].get("taints", ()) if taint["key"] != key]
    added = [{"key": key, "effect": effect}] if effect else []
    history.patch(f"nodes/{node['metadata']['name']}", {"taints": kept + added})


def _ready_node(history: History) -> str:
    """Return the name of a node whose kubelet can start pods."""
    node = history.pick("nodes")
    if not any((entry["type"], entry["status"]) == ("Ready", "True") for entry in node["status"]["conditions"]):
        raise NotApplicableError
    return node["metadata"]["name"]


def taints(history: History) -> list[Move]:
    def add_pod() -> None:
        keys = ["repair", *UNREADY, ""]
        tolerations = [
            {
                "key": key,
                "operator": "Exists",
                "effect": "NoExecute",
                "tolerationSeconds": history.one_of(0, 9000, None),
            }
            for key in history.sample(keys, history.randint(0, 2))
        ]
        history.add_pod(nodeName=_ready_node(history), tolerations=tolerations + PATIENT)

    def report_problem() -> None:
        condition = history.one_of("MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable")
        _report(history, history.pick("nodes"), condition, history.one_of("True", "True", "False"))

    def report_readiness() -> None:
        _report(history, history.pick("nodes"), "Ready", history.one_of("True", "False", "Unknown"))

    def taint() -> None:
        _set_taint(history, history.pick("nodes"), "repair", history.one_of("NoExecute", "NoSchedule", None))

    history.add_node()
    history.next_moves += [add_pod, add_pod]
    return [
        *[add_pod, report_readiness, taint] * 2,
        report_problem,
        history.add_node,
        history.linger,
        *history.edits("nodes", unschedulable=[True, False]),
    ]


def lost_nodes(history: History) -> list[Move]:
    """Only the last move deletes a node, because its pods are then kept for a minute."""

    def add_pod() -> None:
        metadata = history.some_of(0.5, finalizers=["example.com/hold"])
        history.add_pod(metadata=metadata, nodeName=_ready_node(history), tolerations=PATIENT)

    def shut_down() -> None:
        node = history.pick("nodes")
        _set_taint(history, node, "node.kubernetes.io/out-of-service", "NoSchedule")
        _report(history, node, "Ready", "False")

    def delete_node() -> None:
        history.delete("nodes")
        history.expected = lambda: not _has_uncollected_pods(history)

    history.add_node()
    history.last_move = delete_node
    return [*[add_pod] * 4, *[history.linger] * 2, shut_down, history.add_node, lambda: history.pod_becomes(0, 1)]


def _has_uncollected_pods(history: History) -> bool:
    names = {node["metadata"]["name"] for node in history.items("nodes")}
    orphans = [pod for pod in history.items("pods") if pod["spec"]["nodeName"] not in names]
    return any(pod["metadata"].get("deletionGracePeriodSeconds") != 0 for pod in orphans)
