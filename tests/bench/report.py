"""The benchmark report: one row per metric, with knarr next to its peer, and a description of the host."""

import os
import platform
import statistics
import sysconfig
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True)
class Row:
    """One metric. ``ours`` and ``peer`` have a figure for each round, or none if they could not be measured.

    ``measure`` is the label of the row, and ``unit`` is printed after each figure. The unit of a rate is ``/s``.
    """

    measure: str
    unit: str
    ours: Sequence[float]
    peer: Sequence[float]
    peer_name: str
    higher_is_better: bool = True
    note: str = ""

    @property
    def ratios(self) -> list[float]:
        """The ratio to the peer in each round, oriented so that a value above 1 means that knarr is better."""
        pairs = [(ours, peer) for ours, peer in zip(self.ours, self.peer, strict=False) if ours and peer]
        return [ours / peer if self.higher_is_better else peer / ours for ours, peer in pairs]


@dataclass
class Section:
    """The rows of one topic. If there are none, ``skipped`` holds the reason."""

    name: str
    title: str
    rows: list[Row] = field(default_factory=list)
    skipped: str = ""
    facts: str = ""  # the method, with the settings of both sides
    tolerance: float = 0.1  # --against marks a row that is worse than the commit by more than this share


class Skip(Exception):
    """A section cannot be measured on this host; the message gives the reason."""


MEASUREMENT, PEER, RATIO, NOTES = "Measurement", "Compared with", "Ratio (above 1, knarr is better)", "Notes"
HEADINGS = (MEASUREMENT, "knarr", PEER, RATIO, NOTES)
MEDIAN, P99 = "median", "99th percentile"
COMPONENTS = {
    "apiserver": "API server",
    "cri_runtime": "container runtime",
    "cri_runtime.engine": "Docker engine",
    "cri_runtime.registry": "image registry",
    "ctl.outside": "port forwarder",
    "processes.forks": "process launcher",
    "proxy": "Service proxy",
    "proxy.worker": "Service proxy's worker",
    "raftstore": "key-value store",
    "shim": "container shim",
    "supervisor": "process supervisor",
}
"""What the notes call knarr's processes, by the names that ``processes.short_name`` returns."""


def component(program: str) -> str:
    """Return the name of a process for readers who do not know knarr's modules."""
    return COMPONENTS.get(program, program)


def table(section: Section) -> str:
    """Format a section for a terminal."""
    if section.skipped:
        return f"  not measured: {section.skipped}"
    lines = [HEADINGS, *map(cells, section.rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("  " + "  ".join(map(str.ljust, line, widths, strict=False)).rstrip() for line in lines)


def cells(row: Row) -> tuple[str, ...]:
    """The text of a row in each column of HEADINGS."""
    ours, peer = (quantity(median(figures), row.unit) if figures else "-" for figures in (row.ours, row.peer))
    named_peer = f"{row.peer_name}: {peer}" if row.peer_name else peer
    return (row.measure, ours, named_peer, verdict(row.ratios), row.note)


def verdict(ratios: Sequence[float]) -> str:
    """The median ratio and its range. It is a tie if the printed range includes 1."""
    if len(ratios) < 2:
        return "".join(map(number, ratios))
    low, high = number(min(ratios)), number(max(ratios))
    is_tie = _rounded(min(ratios)) <= 1 <= _rounded(max(ratios))
    return f"{'tie' if is_tie else number(median(ratios))} ({low}\N{EN DASH}{high})"


def quantity(value: float, unit: str) -> str:
    """Format a figure with its unit, as in ``3.1 s`` or ``7,400/s``."""
    space = "" if unit.startswith(("/", "%")) else " "
    return f"{number(value)}{space}{unit}"


def spread(values: Sequence[float], unit: str) -> str:
    """Describe the lowest and the highest figure of the rounds in a sentence."""
    return f"The rounds ranged from {number(min(values))} to {quantity(max(values), unit)}."


def number(value: float) -> str:
    """Format with two significant digits, since rounds differ in the second, and with thousands separators."""
    value = _rounded(value)
    return f"{value:,.0f}" if value >= 10 else f"{value:#.2g}"


def _rounded(value: float) -> float:
    return float(f"{value:.2g}")


def machine() -> str:
    """Describe the host in one sentence."""
    model = next(
        (line.split(":")[1].strip() for line in Path("/proc/cpuinfo").read_text().splitlines() if "model name" in line),
        platform.machine(),
    )
    memory = next(int(line.split()[1]) for line in Path("/proc/meminfo").read_text().splitlines() if "MemTotal" in line)
    return f"{os.cpu_count()} cores ({model}), {memory / 2**20:.0f} GiB, Linux {platform.release()}, {_python()}."


def _python() -> str:
    name = f"Python {platform.python_version()}"
    if "deb_system" in sysconfig.get_scheme_names():  # it is optimized, but its recorded flags do not show that
        return f"the distribution's {name}"
    is_optimized = "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")
    return f"{name} {'with' if is_optimized else 'without'} profile-guided optimization"


def quantile(values: Sequence[float], q: float) -> float:
    """The value that a share ``q`` of ``values`` does not exceed."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(q * len(ordered)))]


def median(values: Sequence[float]) -> float:
    """statistics.median, so that sections can import it together with quantile."""
    return statistics.median(values)


def by_round(samples: Sequence[float], rounds: int, share: float = 0.5) -> list[float]:
    """A quantile of each round, of samples that were taken in order and equally often in every round."""
    parts = (samples[len(samples) * index // rounds : len(samples) * (index + 1) // rounds] for index in range(rounds))
    return [median(part) if share == 0.5 else quantile(part, share) for part in parts if part]
