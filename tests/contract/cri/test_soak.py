"""The daemon does not grow under pod churn, or under repeated execs in a long-lived pod.

``KNARR_SOAK_CYCLES`` and ``KNARR_SOAK_EXECS`` set the counts (10,000 and 100,000 in ``make test-long K=soak-runtime``).
"""

import gc
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

CYCLES = int(os.environ.get("KNARR_SOAK_CYCLES", "15"))
EXECS = int(os.environ.get("KNARR_SOAK_EXECS", "100"))
SAMPLES = 20
GROWTH_MAX_KIB = 4096
"""From the end of the first quarter, when caches and allocators have what they want, to the end, however long."""
SECONDS_PER_CYCLE = 1.0
SECONDS_PER_EXEC = 0.2


def anonymous_kib(pid: int) -> int:
    """Return a process's anonymous memory in KiB. PSS is unsuitable: it grows when processes sharing its libraries
    exit.
    """
    rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
    return next(int(line.split()[1]) for line in rollup.splitlines() if line.startswith("Anonymous:"))


def resource_counts(runtime: Any) -> dict[str, int]:
    """The counts that must be equal before and after: descriptors and threads of the daemon and of its zygote."""
    counts = {}
    for name, pid in (("daemon", runtime.process.pid), ("zygote", zygote_pid(runtime))):
        counts[f"{name} descriptors"] = len(list(Path(f"/proc/{pid}/fd").iterdir()))
        counts[f"{name} threads"] = len(list(Path(f"/proc/{pid}/task").iterdir()))
    return counts


def zygote_pid(runtime: Any) -> int:
    daemon = runtime.process.pid  # a zygote's fork has its name for a moment, but is not the daemon's child
    children = Path(f"/proc/{daemon}/task/{daemon}/children").read_text().split()
    (pid,) = (pid for pid in children if runtime.name_and_parent(int(pid))[0] == "knarr-zygote")
    return int(pid)


def cycle(runtime: Any) -> None:
    """Run a pod's whole lifecycle."""
    sandbox = runtime.run_sandbox()
    container = runtime.run(sandbox)
    runtime.exec(container, "true")
    runtime.remove(sandbox[0])


def measure_growth(runtime: Any, work: Any, count: int) -> tuple[dict[str, int], list[int]]:
    """Repeat ``work``, three at a time. Return each process's growth after the first quarter, and the samples."""
    pids = {"daemon": runtime.process.pid, "zygote": zygote_pid(runtime)}
    samples = []
    with ThreadPoolExecutor(3) as pool:
        for share in range(SAMPLES):
            for _ in pool.map(lambda _: work(), range(count * share // SAMPLES, count * (share + 1) // SAMPLES)):
                pass
            samples.append({name: anonymous_kib(pid) for name, pid in pids.items()})
            gc.collect()
    settled = SAMPLES // 4
    grew = {name: min(s[name] for s in samples[-3:]) - samples[settled][name] for name in pids}
    return grew, [sample["daemon"] for sample in samples]


@pytest.mark.skipif("KNARR_TEST_PATIENCE" in os.environ, reason="an emulated machine: nothing is measured there")
@pytest.mark.timeout(120 + SECONDS_PER_CYCLE * CYCLES + SECONDS_PER_EXEC * EXECS)
def test_the_daemon_does_not_grow(own_runtime: Any) -> None:
    staying = own_runtime.run(own_runtime.run_sandbox())
    for _ in range(6):
        cycle(own_runtime)
    before = resource_counts(own_runtime)
    for what, work, count in (
        ("cycles", lambda: cycle(own_runtime), CYCLES),
        ("execs", lambda: own_runtime.exec(staying, "true"), EXECS),
    ):
        grew, samples = measure_growth(own_runtime, work, count)
        print(f"{count} {what}: grew by {grew} KiB; the daemon's memory, KiB: {samples}")
        assert max(grew.values()) < GROWTH_MAX_KIB, (what, samples)
    until(lambda: _has_not_grown(resource_counts(own_runtime), before), f"as few as {before}")
    assert own_runtime.status(staying).state == cri.CONTAINER_RUNNING


def _has_not_grown(now: dict[str, int], before: dict[str, int]) -> bool:
    """gRPC's thread count varies by two; a leak would add one per pod."""
    return all(now[name] <= before[name] + 8 for name in before)
