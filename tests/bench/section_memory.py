"""Idle memory and CPU time of all processes of a single-node cluster after ``ctl up``, and the additional cost of
``ctl why``, ``ctl history``, ``ctl tree`` and ``ctl ui``."""

import os
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.cluster import Cluster, cluster
from bench.processes import naming
from bench.report import Row, Section

NAME = "memory"
SETTLE_S = 10.0
IDLE_S = 10.0


def pss_mib(pid: int, kind: str = "Pss") -> float:
    """Return the proportional set size of a process in MiB, which divides shared pages among their users. ``Pss_Anon``
    excludes file-backed pages, whose share depends on the other processes on the host."""
    text = Path(f"/proc/{pid}/smaps_rollup").read_text()
    kib = next(int(line.split()[1]) for line in text.splitlines() if line.startswith(f"{kind}:"))
    return kib / 1024


def cpu_s(pid: int) -> float:
    """Return the CPU time that a process has used, in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    section = Section(
        NAME,
        "Idle cluster",
        facts=(
            "`ctl up` on one node, no pods, after ten idle seconds. Published figures of peers: k0s 510 MB, k3s "
            "535 to 565 MB and 6 % of a core with its workload."
        ),
    )
    with cluster("--no-rest") as running:
        plain_s = _apiserver_s(naming(running.state))
        time.sleep(SETTLE_S)
        plain = _own_mib(naming(running.state))
    with cluster() as running:
        took_s = _apiserver_s(naming(running.state))
        time.sleep(SETTLE_S)
        processes = naming(running.state)
        used = _used(processes)
        sizes = {pid: pss_mib(pid) for pid in processes}
        own = _own_mib(processes)
        gateway = own - plain
        for question in (("why", "node/bench"), ("history",), ("tree", "svc/kubernetes")):
            running.ctl(*question)
        after_queries = _own_mib(processes)
        with _looking(running):
            cpu_with_ui = _used(processes)
            with_ui = _own_mib(processes)
    saved = f"{gateway:.0f} of them for the HTTP API: `--no-rest` saves them"
    section.rows.append(Row("all processes, PSS", "MiB", sum(sizes.values()), None, "", False, saved))
    without = f"{plain_s:.1f} with `--no-rest`"
    section.rows.append(
        Row("processor time of the apiserver, until the node is Ready", "s", took_s, None, "", False, without)
    )
    section.rows.append(Row("processor time when idle", "% of a core", used, None, ""))
    section.rows.append(Row("more after `ctl why`, `history` and `tree`", "MiB", after_queries - own, None, ""))
    section.rows.append(Row("more while `ctl ui --text` shows the cluster", "MiB", with_ui - after_queries, None, ""))
    section.rows.append(
        Row("processor time meanwhile", "% of a core", cpu_with_ui, None, "", False, "without that of ctl")
    )
    for pid, command in processes.items():
        section.rows.append(Row(short(command), "MiB", sizes[pid], None, ""))
    return section


def _used(processes: Iterable[int]) -> float:
    """Measure the CPU usage of processes over the next IDLE_S seconds, in percent of a core."""
    before = {pid: cpu_s(pid) for pid in processes}
    time.sleep(IDLE_S)
    return sum(cpu_s(pid) - before[pid] for pid in before) / IDLE_S * 100


@contextmanager
def _looking(running: Cluster) -> Iterator[None]:
    """Run ``ctl ui --text`` on a terminal during the block."""
    primary, secondary = os.openpty()
    viewer = subprocess.Popen(running.command("ui", "--text"), stdin=secondary, stdout=secondary, stderr=secondary)
    os.close(secondary)
    reader = threading.Thread(target=_drain, args=(primary,), daemon=True)
    reader.start()
    try:
        time.sleep(SETTLE_S)
        yield
    finally:
        viewer.terminate()
        viewer.wait()
        reader.join()
        os.close(primary)


def _drain(terminal: int) -> None:
    with suppress(OSError):  # the other side is closed
        while os.read(terminal, 1 << 16):
            pass


def _apiserver_s(processes: Mapping[int, str]) -> float:
    return sum(cpu_s(pid) for pid, command in processes.items() if short(command) == "control apiserver")


def _own_mib(processes: Iterable[int]) -> float:
    return sum(pss_mib(pid, "Pss_Anon") for pid in processes)


def short(command: str) -> str:
    """Shorten ``python -m control kubelet --server ...`` to ``control kubelet``."""
    words = command.split()
    if "-m" not in words:
        return Path(words[-1]).stem if words else "?"
    module = words.index("-m") + 1
    return " ".join(word for word in words[module : module + 2] if not word.startswith("-") and "/" not in word)
