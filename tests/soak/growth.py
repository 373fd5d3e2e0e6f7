"""Memory and descriptors of a machine's components."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from statistics import median

from knarr.ctl.local.host.processes import command_line
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.layout import Layout
from knarr.linux import procfs

EVERY_S = 15.0
MEMORY_MAX_KIB, DESCRIPTORS_MAX = 32 << 10, 32
"""How much a component may grow from the first third of a run to its end."""
HISTORIAN, HISTORY_MAX_KIB = "apiserver", 256 << 10
"""The apiserver keeps recent changes and an hour of events, so it grows with the writes of a run."""

Samples = dict[tuple[str, int], list[tuple[int, int]]]
"""By component and pid: a time series of anonymous memory in KiB and the number of descriptors."""


def sample(layout: Layout, samples: Samples) -> None:
    """Add a sample of each component."""
    # Ignore argv[0]: this process may have been started through another path to the same Python.
    names = {tuple(component.argv[1:]): component.name for component in components(LocalCluster.load(layout))}
    for pid in procfs.pids():
        if name := names.get(tuple(command_line(pid)[1:])):
            with suppress(OSError, StopIteration):
                lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
                memory = next(int(line.split()[1]) for line in lines if line.startswith("Anonymous:"))
                samples[name, pid].append((memory, len(list(Path(f"/proc/{pid}/fd").iterdir()))))


async def watch(layout: Layout, samples: Samples, end: asyncio.Event) -> None:
    """Take samples until ``end`` is set."""
    while not end.is_set():
        await asyncio.to_thread(sample, layout, samples)
        with suppress(TimeoutError):
            await asyncio.wait_for(end.wait(), EVERY_S)


def new_samples() -> Samples:
    """Return an empty collection of samples."""
    return defaultdict(list)


def rows(samples: Samples) -> list[tuple[str, int, int, int, int]]:
    """For each component that ran throughout: memory (KiB) and descriptors after a third of the run, and at the end."""
    longest = max(map(len, samples.values()), default=0)
    result = []
    for (name, _), series in samples.items():
        if len(series) >= 0.9 * longest:
            third = max(len(series) // 3, 1)
            early = series[third : third + max(third // 2, 1)] or series[-1:]
            late = series[-max(third // 2, 1) :]
            (memory, files), (memory_now, files_now) = (
                [median(column) for column in zip(*part, strict=True)] for part in (early, late)
            )
            result.append((name, int(memory), int(memory_now), int(files), int(files_now)))
    return result


def grown(samples: Samples) -> list[str]:
    """Return a message for each component that has grown too much."""
    return [
        f"{name} grew: {memory} to {now} KiB, {files} to {files_now} descriptors"
        for name, memory, now, files, files_now in rows(samples)
        if now - memory > (HISTORY_MAX_KIB if name == HISTORIAN else MEMORY_MAX_KIB)
        or files_now - files > DESCRIPTORS_MAX
    ]
