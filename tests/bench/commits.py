"""Compares the working tree with a commit: both run today's sections alternately, each in an environment of its own."""

import pickle
import shutil
import subprocess
import sysconfig
import venv
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from bench.cluster import CTL
from bench.processes import folder
from bench.report import Row, Section, median, number
from support import dockerd
from support.releases import PACKAGES, PROJECT, unpack


def exists(commit: str) -> bool:
    """Whether the project's history has this commit."""
    command = ["git", "-C", PROJECT, "cat-file", "-e", f"{commit}^{{commit}}"]
    return subprocess.run(command, capture_output=True).returncode == 0


@contextmanager
def installed(commit: str) -> Iterator[tuple[Path, Path]]:
    """Copies of the working tree and of the commit. Each has today's tests and dependencies, and a .venv."""
    with folder() as ours, folder() as theirs:
        ours.chmod(0o755)
        for package in PACKAGES:
            shutil.copytree(PROJECT / package, ours / package, symlinks=True)
        for tree in (ours, unpack(commit, theirs)):
            for directory in ("tests", "examples"):
                shutil.copytree(PROJECT / directory, tree / directory)
            (tree / ".cache").symlink_to(PROJECT / ".cache")  # it has the Debian roots, which take minutes to build
            _create_environment(tree)
        yield ours, theirs


def _create_environment(tree: Path) -> None:
    """With PYTHONPATH instead, a process that gets other variables would silently run the installed version."""
    venv.create(tree / ".venv", symlinks=True)
    (packages,) = tree.glob(".venv/lib/*/site-packages")
    (packages / "knarr.pth").write_text(f"{tree}\n{sysconfig.get_path('purelib')}\n")
    script = Path(shutil.copy(CTL, tree / ".venv/bin"))
    script.write_text(f"#!{tree}/.venv/bin/python\n" + script.read_text().partition("\n")[2])
    (tree / ".venv/bin/kubectl").symlink_to(Path(CTL).with_name("kubectl"))
    (tree / ".venv/dockerd").symlink_to(dockerd.PROGRAMS.parent)


def compare(trees: tuple[Path, Path], commit: str, name: str, rounds: int, seconds: float) -> Section:
    """Measure a section in both trees, one round at a time."""
    runs = list[Section](), list[Section]()
    for turn in range(rounds):
        for side in (0, 1) if turn % 2 == 0 else (1, 0):
            section = _run_round(trees[side], name, seconds)
            if section.skipped:
                return replace(section, skipped=f"{('the working tree', commit)[side]}: {section.skipped}")
            runs[side].append(section)
    return replace(runs[0][0], rows=side_by_side(*runs, commit))


def _run_round(tree: Path, name: str, seconds: float) -> Section:
    result = tree / "section.pickle"
    result.unlink(missing_ok=True)
    flags = ["--rounds=1", f"--seconds={seconds}", f"--pickle={result}"]
    with subprocess.Popen(
        [tree / ".venv/bin/python", "-m", "tests.bench", name, *flags], cwd=tree, stdout=subprocess.DEVNULL
    ) as child:
        try:
            child.wait()
        finally:
            child.terminate()  # subprocess.run would kill it, and its clusters would stay
            child.wait()
    return pickle.loads(result.read_bytes()) if result.exists() else Section(name, name, skipped="the run has crashed")


def side_by_side(ours: Sequence[Section], theirs: Sequence[Section], commit: str) -> list[Row]:
    """One row for each measure, with knarr's figures of the commit as the peer's. Pure."""
    rows = []
    tolerance = ours[0].tolerance
    for key, first in _by_measure(ours[0]).items():
        new, old = ([row for run in runs if (row := _by_measure(run).get(key))] for runs in (ours, theirs))
        figures = [[median(row.ours) for row in side] for side in (new, old)]
        row = replace(first, ours=figures[0], peer=figures[1], peer_name=commit)
        is_worse = row.ratios and median(row.ratios) < 1 - tolerance
        rows.append(replace(row, note=_describe_loss(new, old, tolerance) if is_worse else ""))
    return rows


def _describe_loss(new: Sequence[Row], old: Sequence[Row], tolerance: float) -> str:
    """The speed of a shared host drifts between rounds. The usual peer ran in each of them, and shows by how much."""
    ratios = [[ratio for row in side for ratio in row.ratios] for side in (new, old)]
    if all(ratios) and (relative := median(ratios[0]) / median(ratios[1])) >= 1 - tolerance:
        return f"{new[0].peer_name} was also worse in these rounds; relative to it, {number(relative)}"
    return f"more than {tolerance:.0%} worse"


def _by_measure(section: Section) -> dict[tuple[str, str], Row]:
    return {(row.measure, row.unit): row for row in section.rows if row.ours}
