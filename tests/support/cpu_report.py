"""The pytest option ``--cpu-report=FILE``, which measures the CPU time of each test with all processes that it starts.

Components detach from their parents, so their time never reaches ``getrusage``. Each worker therefore runs in a cgroup
of its own, which needs root. On a host with only cgroup v2, containers leave that cgroup, and are not counted.
"""

import os
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

HIERARCHIES = (Path("/sys/fs/cgroup/unified"), Path("/sys/fs/cgroup"))


class CpuReport:
    """Appends a line with the seconds and the ID of each test to a file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        top = next(path for path in HIERARCHIES if (path / "cgroup.controllers").exists())
        self._parent = top / Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
        self._cgroup = self._parent / f"tests-{os.urandom(4).hex()}"
        self._cgroup.mkdir()
        (self._cgroup / "cgroup.procs").write_text("0")

    def _seconds(self) -> float:
        return int((self._cgroup / "cpu.stat").read_text().split()[1]) / 1e6  # the first line is usage_usec

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Iterator[None]:
        before = self._seconds()
        try:
            return (yield)
        finally:
            with self._file.open("a") as file:
                print(f"{self._seconds() - before:.3f}", item.nodeid, sep="\t", file=file)

    def pytest_unconfigure(self) -> None:
        for pid in (self._cgroup / "cgroup.procs").read_text().split():
            with suppress(ProcessLookupError):
                (self._parent / "cgroup.procs").write_text(pid)
        self._cgroup.rmdir()


def by_file(report: str) -> list[tuple[str, float]]:
    """Sum the lines of a report for each test file, with the most costly file first."""
    seconds: Counter[str] = Counter()
    for line in report.splitlines():
        time, _, test = line.partition("\t")
        seconds[test.partition("::")[0]] += float(time)
    return seconds.most_common()


if __name__ == "__main__":
    for file, seconds in by_file(Path(sys.argv[1]).read_text()):
        print(f"{seconds:6.1f} {file}")
