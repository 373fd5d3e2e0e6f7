"""Read kube-scheduler's scores from its log. It breaks ties at random, so its choice alone says too little."""

import re
from collections import defaultdict
from pathlib import Path

from knarr.control.api.codec import from_json
from knarr.control.api.pods.resources import amount, pod_requests
from knarr.protos.k8s import core_v1_pb2 as core
from support.controller_scenarios.cluster import Cluster, Json

BALANCE = "NodeResourcesBalancedAllocation"
Scores = dict[str, dict[str, int]]
"""The weighted scores, by node and then by plugin."""


def logged_scores(log: Path, pod: str) -> Scores:
    """The result is empty if only one node was feasible."""
    pattern = rf'"Plugin scored node for pod".* pod="[^"]*/{pod}" plugin="(\w+)" node="([^"]+)" score=(\d+)'
    scores: Scores = defaultdict(dict)
    for plugin, node, score in re.findall(pattern, log.read_text()):
        scores[node][plugin] = int(score)
    return dict(scores)


def best_nodes(scores: Scores) -> list[str]:
    totals = {node: sum(plugins.values()) for node, plugins in scores.items()}
    return [node for node, total in totals.items() if total == max(totals.values())]


def with_current_balance(scores: Scores, cluster: Cluster, pod: str) -> Scores:
    """Convert the scores of 1.34, which rates a node's balance with the pod, to those of 1.36, which rates the gain."""
    others = [other for other in cluster.items("pods") if other["metadata"]["name"] != pod]
    converted = {}
    for node, plugins in scores.items():
        converted[node] = dict(plugins)
        if BALANCE in plugins:
            pods = [other for other in others if other["spec"].get("nodeName") == node]
            gain = plugins[BALANCE] - _balance(cluster.get(f"nodes/{node}"), pods)
            converted[node][BALANCE] = 50 + (50 + gain) // 2
    return converted


def _balance(node: Json, pods: list[Json]) -> int:
    requests = [pod_requests(from_json(pod, core.Pod)) for pod in pods]
    cpu, memory = (
        min(1, sum(amounts.get(name, 0) for amounts in requests) / amount(name, node["status"]["allocatable"][name]))
        for name in ("cpu", "memory")
    )
    return int((1 - abs(cpu - memory) / 2) * 100)
