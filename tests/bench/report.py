"""The benchmark report: one row per metric, with knarr next to its peer, and a description of the host."""

import os
import platform
import statistics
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
    facts: str = ""  # the setup of the run, in a sentence or two


class Skip(Exception):
    """A section cannot be measured on this host; the message gives the reason."""


HEADINGS = ("measure", "knarr", "peer", "", "ratio", "note")


def table(sections: Sequence[Section]) -> str:
    """Format the sections for a terminal."""
    lines = []
    for section in sections:
        lines += ["", f"{section.title}", f"  {section.facts}" if section.facts else ""]
        if section.skipped:
            lines.append(f"  skipped: {section.skipped}")
            continue
        cells = [HEADINGS, *(_cells(row) for row in section.rows)]
        widths = [max(len(line[column]) for line in cells) for column in range(len(HEADINGS))]
        lines += [
            "  " + "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)) for line in cells
        ]
    return "\n".join(line.rstrip() for line in lines if line is not None)


def markdown(machine_then: str, flags: str, sections: Sequence[Section]) -> str:
    """Format the sections for docs/benchmarks.md, each with its host (``machine`` before the run) and command."""
    lines = []
    for section in sections:
        lines += [f"## {section.title}", "", f"`python -m tests.bench {section.name} {flags}`: {machine_then}", ""]
        if section.facts:
            lines += [section.facts, ""]
        if section.skipped:
            lines += [f"Skipped: {section.skipped}.", ""]
            continue
        lines += [*_markdown_table(section.rows), ""]
    return "\n".join(lines)


def _markdown_table(rows: Sequence[Row]) -> list[str]:
    """The lines of a table without empty columns. A peer that all rows share is named in the heading only."""
    cells = [_cells(row) for row in rows]
    headings = list(HEADINGS)
    if len(peers := {row.peer_name for row in rows}) == 1:
        headings[2] = peers.pop()
        cells = [(*row[:3], "", *row[4:]) for row in cells]
    used = [column for column in range(len(headings)) if any(row[column] not in ("", "-") for row in cells)]
    rules = ["---" if headings[column] in ("measure", "", "note") else "---:" for column in used]
    return [
        "| " + " | ".join(line) + " |"
        for line in ([headings[c] for c in used], rules, *([row[c] for c in used] for row in cells))
    ]


def _cells(row: Row) -> tuple[str, ...]:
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
    return (
        f"{os.cpu_count()} cores ({model}), {memory / 2**20:.0f} GiB, Linux {platform.release()}, "
        f"Python {platform.python_version()}, load average before the run {os.getloadavg()[0]:.1f}."
    )


def quantile(values: Sequence[float], q: float) -> float:
    """The value that a share ``q`` of ``values`` does not exceed."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(q * len(ordered)))]


def median(values: Sequence[float]) -> float:
    """statistics.median, so that sections can import it together with quantile."""
    return statistics.median(values)
