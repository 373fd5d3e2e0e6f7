"""docs/reference/benchmarks.md is generated section by section, and the README's figures come from it."""

import re
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from bench import commits, page, section_sizes
from bench.report import Row, Section, by_round
from support import releases

ROOT = Path(__file__).resolve().parents[3]
ORDER = ("kind", "memory", "ingress")
HEADING = f"{page.README_HEADING}\n| --- | ---: | ---: | ---: |\n"
README = f"Before.\n\n{HEADING}| old | 1 | 2 | 3 |\n\nAfter.\n"


def ingress(*rates: float) -> Section:
    row = Row("GET requests per second over 64 keep-alive connections", "/s", rates, [2000] * len(rates), "haproxy")
    return Section("ingress", "Ingress", [row])


MEMORY = Section(
    "memory",
    "Memory",
    [
        Row("Memory used by the control plane", "MiB", [20], [80], "k8s", False),
        Row("Memory used by the control plane", "MiB", [20], [9], "k3s", False),
    ],
)


def written(*sections: Section, text: str = "", machine: str = "2 cores.") -> str:
    for section in sections:
        text = page.with_section(text, section, "--rounds 2", machine, ORDER)
    return text


def test_a_section_that_runs_again_replaces_only_itself() -> None:
    assert written(MEMORY, ingress(1000), ingress(3000)) == written(ingress(3000), MEMORY)


def test_each_section_names_only_the_hardware_that_it_ran_on() -> None:
    text = written(ingress(1000), text=written(MEMORY, ingress(500)), machine="8 cores.")
    assert re.findall(r"## \w+|\d cores", text) == ["## Memory", "2 cores", "## Ingress", "8 cores"]


@pytest.mark.parametrize(
    ("rates", "expected"),
    [
        ((1000, 800, 1234), "| 1,000/s | 2,000/s | **0.50 (0.40\N{EN DASH}0.62)** |"),
        ((3049, 2400, 4000), "| 3,000/s | 2,000/s | 1.5 (1.2\N{EN DASH}2.0) |"),
        ((3000, 1900, 4000), "| 3,000/s | 2,000/s | tie (0.95\N{EN DASH}2.0) |"),
        ((1000, 2010, 1200), "| 1,200/s | 2,000/s | tie (0.50\N{EN DASH}1.0) |"),
        ((3000,), "| 3,000/s | 2,000/s | 1.5 |"),
    ],
)
def test_a_ratio_has_its_range_and_is_bold_where_the_peer_is_better(rates, expected) -> None:
    assert expected in written(ingress(*rates))


def test_each_column_has_a_heading_and_each_figure_has_its_unit() -> None:
    assert "| Measurement | knarr | haproxy | Ratio (above 1, knarr is better) |\n" in written(ingress(1000))
    with_two_peers = written(MEMORY)
    assert HEADING in with_two_peers
    assert "| Memory used by the control plane | 20 MiB | k3s: 9.0 MiB | **0.45** |" in with_two_peers


@pytest.mark.parametrize(("ours", "peer"), [([], [2000]), ([1000], [])])
def test_the_readme_omits_a_row_that_lacks_a_figure(ours, peer) -> None:
    (complete,) = ingress(1000).rows
    partial = replace(complete, ours=ours, peer=peer, note="A note.")
    for rows in ([partial], [partial, replace(complete, measure="Another row")]):
        assert "Ingress" not in page.with_headlines(README, written(Section("ingress", "Ingress", rows)))


def test_samples_are_divided_into_their_rounds() -> None:
    assert by_round([1, 9, 2, 30, 10, 20], 2) == [2, 20]
    assert by_round([1, 9, 2, 30, 10, 20], 2, share=1) == [9, 30]
    assert by_round([], 2) == []


def test_the_readme_shows_the_figures_of_the_page() -> None:
    rows = [replace(row, measure="`ctl kind`: memory used by the idle cluster") for row in MEMORY.rows]
    memory = "| Memory used by an idle cluster with one node | 20 MiB | k8s: 80 MiB | 4.0 |\n"
    requests = "| GET requests per second through an Ingress | 1,000/s | haproxy: 2,000/s | **0.50** |\n"
    text = written(ingress(1000), Section("kind", "kind", rows))
    assert page.with_headlines(README, text) == README.replace("| old | 1 | 2 | 3 |\n", memory + requests)
    text = written(Section("ingress", "Ingress", skipped="wrk not installed"), text=text)
    assert "Not measured: wrk not installed" in text
    assert page.with_headlines(README, text) == README.replace("| old | 1 | 2 | 3 |\n", memory)


def test_the_readme_shows_the_first_build_and_the_rebuild_of_the_large_project() -> None:
    rows = [Row(step.label, "s", [2], [3], "dockerd", False) for step in section_sizes.STEPS]
    text = page.with_section("", Section("rootless", "One ID", rows), "--rounds 1", "2 cores.", ["rootless"])
    assert page.with_headlines(README, text).count("| 2.0 s | dockerd: 3.0 s | 1.5 |") == 2


def test_the_readme_agrees_with_the_page() -> None:
    readme = (ROOT / "README.md").read_text()
    figures = (ROOT / "docs/reference/benchmarks.md").read_text()
    assert readme == page.with_headlines(readme, figures)


def test_a_row_that_is_a_tenth_worse_than_a_commits_is_marked() -> None:
    (slower,) = commits.side_by_side([ingress(800), ingress(900)], [ingress(1000)] * 2, "v1")
    assert (slower.ratios, slower.peer_name, slower.note) == ([0.8, 0.9], "v1", "more than 10% worse")
    on_a_slow_host = Section("ingress", "Ingress", [replace(ingress(800).rows[0], peer=[1600])])
    (drifted,) = commits.side_by_side([on_a_slow_host], [ingress(1000)], "v1")
    assert (drifted.ratios, drifted.note) == ([0.8], "haproxy was also worse in these rounds; relative to it, 1.0")
    larger = Section("memory", "Memory", [Row("Memory used by the control plane", "MiB", [40], [], "", False)])
    (smaller,) = commits.side_by_side([MEMORY], [larger], "v1")
    assert (smaller.ratios, smaller.note) == ([2], "")


@pytest.mark.parametrize(("tolerance", "note"), [(0.1, ""), (0.03, "more than 3% worse")])
def test_a_section_with_steady_figures_marks_a_smaller_loss(tolerance, note) -> None:
    (row,) = commits.side_by_side([replace(ingress(950), tolerance=tolerance)], [ingress(1000)], "v1")
    assert row.note == note


@pytest.mark.slow
def test_each_side_of_a_comparison_runs_its_own_code_without_any_variable() -> None:
    with commits.installed(releases.WITH_SNAPSHOTS) as trees:
        commands = [[tree / ".venv/bin/ctl", "up", "--help"] for tree in trees]
        pages = [subprocess.check_output(command, env={}, cwd="/", text=True) for command in commands]
    assert ["--kubernetes" in text for text in pages] == [True, False]
