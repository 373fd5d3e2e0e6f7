"""The cost of a pod for the control plane: created, scheduled and started on hollow nodes, in clusters of two sizes."""

import json
import time
from collections import Counter

from bench.cluster import Cluster, cluster
from bench.processes import naming
from bench.report import Row, Section
from bench.section_memory import cpu_s, pss_mib, short

NAME = "controlplane"
SIZES = ((100, 300), (1000, 300))
"""(hollow nodes, pods)"""
HOLLOW = "knarr.dev/hollow"


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    section = Section(
        NAME,
        "Control plane",
        facts=(
            "`ctl up --hollow`, then pods with one container, created by one command. The time is that of all "
            "components' processors until every pod runs, divided by the pods: other load on the machine changes it "
            "less than the pods per second. A cost that grows with the number of nodes shows between the two sizes."
        ),
    )
    for nodes, pods in SIZES:
        with cluster("--hollow", str(nodes), "--node-monitor-grace-period", "10m") as running:
            section.rows += _measure(running, nodes, pods)
    return section


def _measure(running: Cluster, nodes: int, pods: int) -> list[Row]:
    while running.ctl("get", "nodes", "-l", HOLLOW, "--no-headers").count(" Ready ") < nodes:
        time.sleep(1)
    before = _used(running)
    running.ctl("create", "-f", "-", text=_manifest(pods))
    while running.ctl("get", "pods", "--field-selector=status.phase!=Running", "-o", "name"):
        time.sleep(1)
    spent = _used(running)
    spent.subtract(before)
    per_pod_ms = {name: used * 1000 / pods for name, used in spent.most_common() if used * 1000 / pods >= 0.05}
    parts = ", ".join(f"{name.removeprefix('control ')} {used:.1f}" for name, used in per_pod_ms.items())
    sizes = {short(command): pss_mib(pid) for pid, command in naming(running.state).items()}
    label = f"{nodes:,} nodes, {pods:,} pods"
    return [
        Row(f"{label}: processor time per pod", "ms", sum(spent.values()) * 1000 / pods, None, "", False, parts),
        Row(f"{label}: apiserver, PSS", "MiB", sizes.get("control apiserver", 0.0), None, ""),
    ]


def _used(running: Cluster) -> Counter[str]:
    """Return the CPU time that each component has used so far, in seconds."""
    used = Counter[str]()
    for pid, command in naming(running.state).items():
        used[short(command)] += cpu_s(pid)  # type: ignore[assignment]
    return used


def _manifest(count: int) -> str:
    resources = {"requests": {"cpu": "10m", "memory": "16Mi"}}
    spec = {
        "nodeSelector": {HOLLOW: "true"},
        "tolerations": [{"key": HOLLOW, "operator": "Exists"}],
        "containers": [{"name": "main", "image": "localhost:1/none", "resources": resources}],
    }
    pods = [
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": f"bench-{number:05d}", "labels": {"app": "bench"}},
            "spec": spec,
        }
        for number in range(count)
    ]
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": pods})
