"""Memory and CPU time of an idle single-node cluster, and of its control plane beside that of Kubernetes."""

import time
from collections import Counter
from pathlib import Path

from bench import kube
from bench.cluster import cluster
from bench.processes import cpu_s_by_program, folder, naming, need, need_root, pss_mib, short_name
from bench.report import Row, Section, component

NAME = "memory"
SETTLE_S = 10.0
IDLE_S = 10.0
CORE = "% of a core"
FORK_SERVERS = ("knarr.processes.forks", "knarr.forks")  # the second is its name in 0.2
CONTROL_PLANE = ("raftstore", "apiserver", "scheduler", "controllers", "supervisor", *FORK_SERVERS)


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need(*kube.PROGRAMS)
    facts = (
        "A knarr cluster with one node and no pods is compared with a Kubernetes control plane that has no "
        f"nodes. Both first rest for {SETTLE_S:g} s. CPU time is then averaged over {IDLE_S:g} s, and memory is "
        "measured at the end. The control plane consists of the store, the API server, the scheduler and the "
        "controllers. For knarr, it also includes the processes that start and supervise these components."
    )
    with folder() as path, kube.control_plane(path), cluster() as running:
        time.sleep(SETTLE_S)
        before = cpu_s_by_program(running.state), cpu_s_by_program(path)
        time.sleep(IDLE_S)
        our_cpu = cpu_s_by_program(running.state) - before[0]
        their_cpu = cpu_s_by_program(path) - before[1]
        ours, theirs = _memory_by_program(running.state), _memory_by_program(path)
    peer = kube.name()
    percent = 100 / IDLE_S
    our_mib, our_s = (sum(figures[name] for name in CONTROL_PLANE) for figures in (ours, our_cpu))
    parts = ", ".join(f"{component(name)} {mib:.0f} MiB" for name, mib in ours.most_common())
    note = f"By component: {parts}."
    rows = [
        Row("Memory used by the control plane", "MiB", [our_mib], [theirs.total()], peer, False),
        Row("CPU used by the control plane", CORE, [our_s * percent], [their_cpu.total() * percent], peer, False),
        Row("Memory used by the whole cluster, including its node", "MiB", [ours.total()], [], "", False, note),
        Row("CPU used by the whole cluster, including its node", CORE, [our_cpu.total() * percent], [], "", False),
    ]
    return Section(NAME, "Idle cluster", rows, facts=facts)


def _memory_by_program(path: Path) -> Counter[str]:
    sizes = Counter[str]()
    for pid, command in naming(path).items():
        sizes[short_name(command)] += pss_mib(pid)  # type: ignore[assignment]
    return sizes
