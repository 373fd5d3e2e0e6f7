"""``python -m tests.release``: run a sample of the long tests before a release.

Each test file is a job, because its tests may build on each other, and so is each campaign. A job leaves its log and
its JUnit report in a directory that is named after the sources and the seed. A later run skips the jobs that passed.
It keeps the files of each failed attempt, and lists them, so that a race cannot pass unnoticed by repetition.
"""

import argparse
import hashlib
import os
import re
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))  # tests/ is not a package

from run import PROJECT, Results, compile_packages, summarize
from support import retries, scheduling, seeds, stopping
from support.release_sample import sample

from knarr.installation.release import VERSION

SHORT_RUNS = {"KNARR_TEST_SHORT": "1", "KNARR_TEST_PODS": "100"}
PHASES = {"long and serial": 3, "long and not serial": 4}
"""The markers of each phase, and how many jobs run at once in it. The last jobs of a phase may outlast that phase."""
NEEDS_QUIET = "tests/contract/kubelet/test_reference_kubelet.py"
"""This job compares two kubelets, and load changes which of them wins a race. It mostly waits, for ten minutes."""
FIRST = (NEEDS_QUIET, "tests/guest/test_aarch64.py")
"""The jobs that start first. No others start until the comparison has ended, and the guest uses only one core."""
POLL_S = 0.2


@dataclass(frozen=True)
class Job:
    """One run of pytest."""

    name: str
    markers: str
    tests: tuple[str, ...]
    directory: Path

    def file(self, suffix: str) -> Path:
        """Its ``log``, ``xml`` report, ``retries`` or exit ``status``. The status exists only if it ran to its end."""
        stem = re.sub(r"\W+", "-", self.name.removeprefix("tests/"))
        return self.directory / f"{stem}-{digest(repr(self.tests).encode())}.{suffix}"

    @property
    def outcome(self) -> str:
        if not self.file("status").exists():
            return "NOT RUN"
        return "passed" if self.file("status").read_text() == "0" else "FAILED"

    def failed_attempts(self) -> list[Path]:
        """The logs of the earlier attempts that had a failure."""
        return sorted(self.directory.glob(f"{self.file('').name}attempt-*.log"))

    def _keep_failed_attempt(self) -> None:
        """Rename the files of the last attempt if it had a failure, even if it was stopped before its end."""
        results = Results()
        if self.file("xml").exists():
            results.add(self.file("xml"))
        if self.outcome == "FAILED" or results.failed:
            number = len(self.failed_attempts()) + 1
            for suffix in ("log", "xml", "retries"):
                with suppress(FileNotFoundError):  # pytest has crashed before it wrote a report
                    self.file(suffix).rename(self.file(f"attempt-{number}.{suffix}"))

    def start(self, seed: int) -> subprocess.Popen:
        self._keep_failed_attempt()
        self.file("status").unlink(missing_ok=True)
        self.file("xml").unlink(missing_ok=True)
        # With -rP, the log also has the output of passed tests, in which the comparisons print their figures.
        command = [sys.executable, "-m", "pytest", "-v", "-raP", "-m", self.markers, f"--junitxml={self.file('xml')}"]
        environment = environment_for(seed)
        environment[retries.VARIABLE] = str(self.file("retries").absolute())
        self.file("retries").write_text("")
        with self.file("log").open("w") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            return subprocess.Popen([*command, *self.tests], env=environment, process_group=0, **streams)


def main() -> int:
    """Return exit status 1 unless all jobs have passed."""
    parser = argparse.ArgumentParser(prog="python -m tests.release", description=__doc__)
    parser.add_argument("--seed", type=int, help="decides the sample; by default it follows from the version")
    parser.add_argument("--minutes", type=float, default=150, help="stop after this time (%(default)s)")
    parser.add_argument("paths", nargs="*", default=["tests"], help="only the tests in these files or directories")
    options = parser.parse_args()
    started = time.monotonic()
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"])
    changes = subprocess.check_output(["git", "diff-index", "--patch", "HEAD"])
    seed = int(digest(VERSION.encode())[:4], 16) if options.seed is None else options.seed
    directory = Path(".cache/release-check", f"{digest(commit + changes)}-{seed}")
    directory.mkdir(parents=True, exist_ok=True)
    print(f"The seed is {seed}, and the logs are in {directory}.", flush=True)

    tests = {test: markers for markers in PHASES for test in collect(markers, options.paths, seed)}
    if not tests:
        sys.exit(f"there is no long test in {' '.join(options.paths)}")
    chosen = {test: tests[test] for test in sample(list(tests), seed)}
    jobs = plan_jobs(chosen, directory)
    stopping.interrupt_on_signals()
    pending = [job for job in jobs if job.outcome != "passed"]
    earlier = len(jobs) - len(pending)
    with suppress(KeyboardInterrupt):
        run_jobs(pending, seed, deadline=started + options.minutes * 60)
    minutes = (time.monotonic() - started) / 60
    print(f"\nThis run took {minutes:.0f} minutes, and {earlier} of {len(jobs)} jobs had passed in earlier runs.")
    print(f"The seed {seed} chose {len(chosen)} of {len(tests)} long tests.")
    return report(jobs)


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:8]


def environment_for(seed: int) -> dict[str, str]:
    """The environment of pytest, from which the randomized tests take their size and their seed."""
    return os.environ | SHORT_RUNS | {seeds.VARIABLE: str(seed)}


def collect(markers: str, paths: list[str], seed: int) -> list[str]:
    """The IDs of the tests with these markers. The IDs of generated cases depend on the seed."""
    command = [sys.executable, "-m", "pytest", "--collect-only", "--verbosity=-1", "-m", markers, *paths]
    result = subprocess.run(command, env=environment_for(seed), stdout=subprocess.PIPE, text=True)
    if result.returncode not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        sys.exit(result.stdout)
    return re.findall(r"^tests/\S+\.py::.*", result.stdout, re.MULTILINE)


def plan_jobs(tests: dict[str, str], directory: Path) -> list[Job]:
    """The jobs, in the order of their start. ``tests`` has the markers of each ID. Pure."""
    groups = defaultdict(list)
    for test, markers in tests.items():
        name = test if test.startswith("tests/long/") else test.partition("::")[0]
        groups[name, markers].append(test)
    jobs = [Job(name, markers, tuple(ids), directory) for (name, markers), ids in groups.items()]
    jobs.sort(key=lambda job: scheduling.rank(Path(job.name).relative_to("tests")))
    jobs.sort(key=lambda job: list(PHASES).index(job.markers))
    # A guest takes longest, so it must not wait for its phase.
    return sorted(jobs, key=lambda job: (job.name not in FIRST, not job.name.startswith("tests/guest/")))


def may_start(job: Job, running: Collection[Job]) -> bool:
    """Whether the next job may start beside the running ones. Pure."""
    if any(other.name == NEEDS_QUIET for other in running):
        return job.name in FIRST
    return len(running) < PHASES[job.markers]


def run_jobs(pending: list[Job], seed: int, deadline: float) -> None:
    """Run the jobs until the deadline or KeyboardInterrupt, and let those that are stopped clean up."""
    running: dict[Job, subprocess.Popen] = {}
    started: dict[Job, float] = {}
    try:
        while (pending or running) and time.monotonic() < deadline:
            if pending and may_start(pending[0], running):
                job = pending.pop(0)
                running[job] = job.start(seed)
                started[job] = time.monotonic()
            time.sleep(POLL_S)
            for job, process in list(running.items()):
                if process.poll() is not None:
                    del running[job]
                    job.file("status").write_text(str(process.returncode))
                    size = f"{len(job.tests)} in {time.monotonic() - started[job]:.0f} s"
                    print(f"{time.strftime('%H:%M')} {job.outcome}: {job.name} ({size})", flush=True)
    finally:
        for process in running.values():
            process.send_signal(signal.SIGINT)
        for process in running.values():
            process.wait()


def report(jobs: list[Job]) -> int:
    """Print the summary of this run and the earlier ones. Return 1 if a job has not passed, or a skip is undeclared."""
    results = Results()
    retried = []
    for job in jobs:
        if job.outcome != "NOT RUN" and job.file("xml").exists():
            results.add(job.file("xml"))
            retried += job.file("retries").read_text().splitlines()
    failed = summarize(results, is_strict=True)
    print(f"{len(retried)} retries of {len(set(retried))} cases", *sorted(set(retried)), sep="\n  ")
    attempts = [f"FAILED EARLIER: {job.name}, see {log}" for job in jobs for log in job.failed_attempts()]
    print(f"{len(attempts)} earlier attempts failed", *attempts, sep="\n  ")
    remaining = [job for job in jobs if job.outcome != "passed"]
    for job in remaining:
        print(f"{job.outcome}: {job.name}" + (f", see {job.file('log')}" if job.outcome == "FAILED" else ""))
    if remaining:
        print("The release check has not passed. Run the same command again to continue with these jobs.")
    elif failed:
        print(f"The release check has not passed. Remove the cause of these skips, and delete {jobs[0].directory}.")
    elif attempts:
        print("The release check has passed, but only by repetition. Find the cause of each earlier failure.")
    else:
        print("The release check has passed.")
    return int(bool(remaining or failed))


if __name__ == "__main__":
    if os.geteuid() != 0:
        sys.exit("most long tests need root: run this command as root")
    os.chdir(PROJECT)
    compile_packages()
    sys.exit(main())
