"""Runs seeds in worker processes, and collects their outcomes."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from pathlib import Path

from sim.world import directories

SCENARIOS = {
    "engine": "sim.engine.scenario",
    "control": "sim.cluster.control_scenario",
    "cluster": "sim.cluster.scenario",
}
"""The modules of the scenarios. Each has a coroutine function ``run``, which takes a world."""
TESTS = Path(__file__).parents[2]


@dataclass
class Outcome:
    """The result of one seed. ``trace`` has the last lines of the trace, and ``digest`` is a hash of all of it."""

    seed: int
    counts: dict[str, int]
    failure: str = ""
    trace: str = ""
    digest: str = ""


@dataclass
class Campaign:
    """What to run. ``scenario`` is "raft", a key of SCENARIOS, or ``module:function``."""

    scenario: str
    trace_lines: int = 60
    plant: str | None = None
    coverage: bool = False

    def run(self, seeds: range, jobs: int = 1) -> Iterator[Outcome]:
        """Yield the outcomes in the order of the seeds. Closing the iterator ends the workers."""
        directories.remove_abandoned()
        with ExitStack() as stack:
            workers = [stack.enter_context(self._start(seeds[job::jobs])) for job in range(min(jobs, len(seeds)))]
            for index, seed in enumerate(seeds):
                line = workers[index % jobs].stdout.readline()
                if not line:
                    raise RuntimeError(f"the worker ended before it had run seed {seed}; its error is printed above")
                yield Outcome(**json.loads(line))

    def report(self, outcome: Outcome) -> str:
        """Describe a failed run, and say how to replay it."""
        command = f"python -m tests.sim {self.scenario} --from {outcome.seed} --seeds 1 --trace 100000"
        if self.plant:
            command += f" --plant {self.plant}"
        return f"{outcome.trace}\n\nseed {outcome.seed}: {outcome.failure}\nreplay: {command}\n"

    def _start(self, seeds: range) -> subprocess.Popen[str]:
        # The order of a set of strings depends on their hashes, which are random by default.
        path = os.pathsep.join([str(TESTS), str(TESTS.parent)])
        environment = os.environ | {"PYTHONHASHSEED": "0", "PYTHONPATH": path, "TZ": "UTC"}
        measure = ["-m", "coverage", "run", "--parallel-mode"] if self.coverage else []
        order = json.dumps([asdict(self), seeds.start, seeds.stop, seeds.step])
        command = [sys.executable, *measure, "-m", "sim.world.worker", order]
        return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)
