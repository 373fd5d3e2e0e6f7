"""``python -m tests.races``: look for races, by running the tests in random order beside busy processes."""

import argparse
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from tests import run

SPIN = "import os, sys\nwhile os.getppid() == int(sys.argv[1]): sum(range(100_000))"
"""A program that uses one CPU until its parent exits, even if that is killed."""


def main() -> int:
    """Stop at the first round that fails."""
    parser = argparse.ArgumentParser(prog="python -m tests.races", description=__doc__)
    parser.add_argument("--part", choices=run.OTHERS, default="quick", help="the tests of make test or make test-rest")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the first round's order")
    options = parser.parse_args()
    with busy_processes(len(os.sched_getaffinity(0))):
        for seed in range(options.seed, options.seed + options.rounds):
            if status := run.main(options.part, f"--random-order-seed={seed}"):
                print(f"To repeat this order, run: make test-races PART={options.part} SEED={seed} ROUNDS=1")
                return status
    return 0


@contextmanager
def busy_processes(count: int) -> Iterator[None]:
    """Keep this many CPUs busy."""
    with ExitStack() as stack:
        for _ in range(count):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", SPIN, str(os.getpid())]))
            stack.callback(process.kill)
        yield


if __name__ == "__main__":
    sys.exit(main())
