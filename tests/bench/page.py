"""The text of docs/reference/benchmarks.md, and the README's table, which is derived from it. Pure."""

import re
import textwrap
from collections.abc import Sequence
from typing import NamedTuple

from bench.report import HEADINGS, Row, Section, cells

INTRODUCTION = """# Benchmarks

`python -m tests.bench --write` generates this page, as root; do not edit it. Each section compares knarr with the
program that does the same job (the peer): both run alternately, with the same client.
[tests/bench](../../tests/bench/README.md) lists the programs that it needs.

Hardware: {machine}

Clients and servers share these cores. Figures and ratios are medians of the rounds, and the range of the rounds' ratios
follows in parentheses. Above 1 knarr is better, a **bold** ratio favors the peer, and a range that includes 1 is a tie.
[speed.md](../internals/speed.md#what-limits-knarr) has the reasons.
"""
COMMAND = "`python -m tests.bench "
README_HEADING = "| Measurement | knarr | Compared with | Ratio (above 1, knarr is better) |"
README_TABLE = re.compile(
    rf"(?<=^{re.escape(README_HEADING)}\n\| --- \| ---: \| ---: \| ---: \|\n)(\|.*\n)*", re.MULTILINE
)


class Headline(NamedTuple):
    """A row of the README: its label, and the section and the first cell of the row that it shows."""

    label: str
    section: str
    measure: str


HEADLINES = (
    Headline("Time to create a cluster with a ready node", "kind", "ctl kind: from create cluster to a ready node, s"),
    Headline("Memory used by an idle control plane", "memory", "control plane, PSS, MiB"),
    Headline("Time until a saved file is served, using file sync", "dev", "from save to served, sync, ms"),
    Headline("Time to start an envtest suite", "envtest", "start, s"),
    Headline("Time to run a container with `docker run --rm`", "docker", "docker run --rm of true, ms"),
    Headline("Requests per second through an Ingress", "ingress", "keep-alive requests, 64 connections, per s"),
)
"""The README's rows. They cover common tasks, including one at which knarr is slower."""


def with_section(page: str, section: Section, flags: str, machine: str, order: Sequence[str]) -> str:
    """Return the page with ``section`` added or replaced. Sections that were measured on other hardware are removed."""
    introduction = "\n\n".join(map(_wrap, INTRODUCTION.format(machine=machine).split("\n\n"))) + "\n"
    texts = _sections(page) if machine in " ".join(page.split()) else {}
    texts[section.name] = _format_section(section, flags)
    return "\n".join([introduction, *(texts[name] for name in order if name in texts)])


def with_headlines(readme: str, page: str) -> str:
    """Return the README with the figures of the page in its table. Rows that the page lacks are omitted."""
    sections = _sections(page)
    lines = []
    for label, name, measure in HEADLINES:
        if row := _find_row(sections.get(name, ""), measure):
            ours, theirs, peer, ratio = row
            lines.append(f"| {label} | {ours} | {peer}: {theirs} | {ratio} |\n")
    text, count = README_TABLE.subn(lambda _: "".join(lines), readme)
    if count != 1:
        raise ValueError(f"the README must have one table with the heading '{README_HEADING}'")
    return text


def _sections(page: str) -> dict[str, str]:
    """The text of each section, by the name in its command."""
    texts = re.split(r"\n(?=## )", page)[1:]
    return {text.partition(COMMAND)[2].partition(" ")[0]: text for text in texts}


def _find_row(section: str, measure: str) -> tuple[str, str, str, str] | None:
    """Both figures of the first row with this measure, with their unit, the peer's name, and the ratio."""
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in section.splitlines() if line.startswith("|")]
    row = next((row for row in rows if row[0] == measure), None)
    if row is None or len(row) < 4 or "-" in row[1:3]:
        return None
    unit = f" {measure.rpartition(', ')[2]}".replace(" per s", "/s")
    peer = row[3] if rows[0][2] == "peer" else rows[0][2]
    return row[1] + unit, row[2] + unit, peer, row[rows[0].index("ratio")]


def _format_section(section: Section, flags: str) -> str:
    body = _wrap(f"Not measured: {section.skipped}") if section.skipped else _format_table(section.rows)
    parts = (f"## {section.title}", f"{COMMAND}{section.name} {flags}`", _wrap(section.facts), body)
    return "\n\n".join(filter(None, parts)) + "\n"


def _format_table(rows: Sequence[Row]) -> str:
    """A table without empty columns. A peer that all rows share is named in the heading only."""
    lines = [list(cells(row)) for row in rows]
    headings = list(HEADINGS)
    peers = {row.peer_name for row in rows} - {""}
    if len(peers) == 1:
        headings[2] = next(iter(peers))
    for line in lines:
        line[3] = line[3] if len(peers) > 1 else ""
        line[4] = f"**{line[4]}**" if line[4].startswith("0") else line[4]
    used = [column for column in range(len(headings)) if any(line[column] not in ("", "-") for line in lines)]
    rules = ["---" if heading in ("measure", "", "note") else "---:" for heading in headings]
    return "\n".join("| " + " | ".join(line[column] for column in used) + " |" for line in (headings, rules, *lines))


def _wrap(paragraph: str) -> str:
    return textwrap.fill(paragraph, 120, break_long_words=False, break_on_hyphens=False)
