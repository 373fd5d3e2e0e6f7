"""Pods created and bound per second, and the latency of other requests meanwhile: knarr against Kubernetes."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench import kube, workloads
from bench.cluster import cluster
from bench.podload import CONNECTIONS, Result, bind_pods
from bench.processes import cpu_s_by_program, folder, naming, need, need_root, pss_mib
from bench.report import MEDIAN, P99, Row, Section, component, median, quantile

NAME = "kubernetes"
SMALL, MEDIUM = (100, 1000), (500, 3000)
"""(nodes, pods)"""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need(*kube.PROGRAMS)
    facts = (
        "One HTTP client registers nodes that have no kubelet, renews their leases, and creates pods over "
        f"{CONNECTIONS} connections. Meanwhile, another connection repeatedly gets a pod, patches a "
        "namespace, lists 500 pods and pauses for 0.1 s. The measurement ends when all pods are bound to "
        f"nodes. knarr runs a full `ctl up` cluster, including an idle node. {kube.describe()} Both control "
        f"planes use mutual TLS, RBAC, `{kube.GRACE_FLAG}`, and a single-member store that syncs every "
        f"write. {workloads.DESCRIPTION}"
    )
    rows = compare(*SMALL, rounds) + compare(*MEDIUM, rounds)
    return Section(NAME, "Control plane", rows, facts=facts)


def compare(nodes: int, pods: int, rounds: int) -> list[Row]:
    """Run the load on a new cluster of each kind in every round."""
    ours, theirs = results = list[Result](), list[Result]()
    memory = list[float](), list[float]()
    for number in range(rounds):
        for side in (0, 1) if number % 2 == 0 else (1, 0):
            with (_knarr, _kubernetes)[side]() as (endpoint, path):
                load = bind_pods(endpoint, nodes, pods, lambda path=path: cpu_s_by_program(path))
                results[side].append(asyncio.run(load))
                memory[side].append(sum(map(pss_mib, naming(path))))
    label = f"{nodes:,} nodes, {pods:,} pods"
    peer = kube.name()
    rows = [
        Row(f"{label}: pods {verb} per second", "/s", *([getattr(run, rate) for run in runs] for runs in results), peer)
        for rate, verb in (("bound", "scheduled"), ("created", "created"))
    ]
    for request in ours[0].latencies:
        times = [[run.latencies[request] for run in runs if run.latencies.get(request)] for runs in results]
        for name, share in ((MEDIAN, 0.5), (P99, 0.99)):
            figures = ([quantile(values, share) for values in side] for side in times)
            rows.append(Row(f"{label}: time to {request} ({name})", "ms", *figures, peer, False))
    cpu_ms = [[run.cpu_s.total() * 1e3 / pods for run in runs] for runs in results]
    note = f"Largest shares in knarr: {_cpu_shares(ours, pods)}. In Kubernetes: {_cpu_shares(theirs, pods)}."
    rows.append(Row(f"{label}: CPU time to create and schedule one pod", "ms", *cpu_ms, peer, False, note))
    return [*rows, Row(f"{label}: memory used after scheduling all pods", "MiB", *memory, peer, False)]


def _cpu_shares(runs: list[Result], pods: int) -> str:
    names = (name for name, _ in runs[0].cpu_s.most_common(4))
    shares_ms = {name: median([run.cpu_s[name] for run in runs]) * 1e3 / pods for name in names}
    return ", ".join(f"{component(name)} {ms:.1f} ms" for name, ms in shares_ms.items())


@contextmanager
def _knarr() -> Iterator[tuple[kube.Endpoint, Path]]:
    with cluster(kube.GRACE_FLAG) as running:
        yield kube.Endpoint(running.url, running.state / "pki"), running.state


@contextmanager
def _kubernetes() -> Iterator[tuple[kube.Endpoint, Path]]:
    with folder() as path, kube.control_plane(path) as endpoint:
        yield endpoint, path
