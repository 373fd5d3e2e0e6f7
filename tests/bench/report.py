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
    """One metric. ``ours`` and ``peer`` are medians over the rounds, or None if they could not be measured."""

    measure: str
    unit: str
    ours: float | None
    peer: float | None
    peer_name: str
    higher_is_better: bool = True
    note: str = ""

    @property
    def ratio(self) -> float | None:
        """The ratio to the peer, oriented so that a value above 1 means that knarr is better."""
        if not self.ours or not self.peer:
            return None
        return self.ours / self.peer if self.higher_is_better else self.peer / self.ours


@dataclass
class Section:
    """The rows of one topic. If there are none, ``skipped`` holds the reason."""

    name: str
    title: str
    rows: list[Row] = field(default_factory=list)
    skipped: str = ""
    facts: str = ""  # the method, with the settings of both sides


class Skip(Exception):
    """A section cannot be measured on this host; the message gives the reason."""


HEADINGS = ("measure", "knarr", "peer", "", "ratio", "note")


def table(section: Section) -> str:
    """Format a section for a terminal."""
    if section.skipped:
        return f"  not measured: {section.skipped}"
    lines = [HEADINGS, *map(cells, section.rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("  " + "  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)


def cells(row: Row) -> tuple[str, ...]:
    """The text of a row in each column of HEADINGS."""
    ratio = "" if row.ratio is None else f"{row.ratio:.2f}"
    return (f"{row.measure}, {row.unit}", number(row.ours), number(row.peer), row.peer_name, ratio, row.note)


def number(value: float | None) -> str:
    """Format with three significant digits and thousands separators."""
    if value is None:
        return "-"
    if value >= 100:
        return f"{value:,.0f}"
    return f"{value:.3g}"


def machine() -> str:
    """Describe the host in one sentence."""
    model = next(
        (line.split(":")[1].strip() for line in Path("/proc/cpuinfo").read_text().splitlines() if "model name" in line),
        platform.machine(),
    )
    memory = next(int(line.split()[1]) for line in Path("/proc/meminfo").read_text().splitlines() if "MemTotal" in line)
    is_optimized = "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")
    optimized = "" if is_optimized else " without profile-guided optimization"
    return (
        f"{os.cpu_count()} cores ({model}), {memory / 2**20:.0f} GiB, Linux {platform.release()}, "
        f"Python {platform.python_version()}{optimized}."
    )


def quantile(values: Sequence[float], q: float) -> float:
    """The value that a share ``q`` of ``values`` does not exceed."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(q * len(ordered)))]


def median(values: Sequence[float]) -> float:
    """statistics.median, so that sections can import it together with quantile."""
    return statistics.median(values)
