"""The start of a test cluster without containers, beside the two programs that envtest starts."""

import time

from bench import kube
from bench.processes import cpu_s_by_program, folder, need
from bench.report import Row, Section

from knarr import TemporaryCluster

NAME = "testkit"


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need(*kube.PROGRAMS[:2])
    facts = (
        "For knarr, `TemporaryCluster(containers=False)` creates certificates, starts the whole control "
        "plane, and waits until a simulated node is Ready. For Kubernetes, the benchmark starts only etcd and "
        "kube-apiserver, as envtest does, and waits for `/readyz`. Both start with an empty directory. CPU "
        "time covers all of their processes. An unmeasured first round fills the page cache."
    )
    samples = [(*_knarr(), *_kubernetes()) for _ in range(rounds + 1)][1:]
    ours_s, our_cpu_s, theirs_s, their_cpu_s = zip(*samples, strict=True)
    rows = [
        Row("Time until the test cluster is ready", "s", ours_s, theirs_s, kube.name(), False),
        Row("CPU time used until then", "s", our_cpu_s, their_cpu_s, kube.name(), False),
    ]
    return Section(NAME, "Test cluster without containers", rows, facts=facts)


def _knarr() -> tuple[float, float]:
    """Return the seconds until the cluster is ready, and the CPU time."""
    start = time.monotonic()
    with TemporaryCluster(containers=False) as cluster:
        return time.monotonic() - start, cpu_s_by_program(cluster.state_dir.parent).total()


def _kubernetes() -> tuple[float, float]:
    """Return the seconds until the API server is ready, and the CPU time."""
    start = time.monotonic()
    with folder() as path, kube.api_server(path):
        return time.monotonic() - start, cpu_s_by_program(path).total()
