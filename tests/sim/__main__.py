"""``python -m tests.sim``: many runs of the simulated cluster, each determined by its seed."""

import argparse
import sys
import time
from collections import Counter
from multiprocessing import Pool
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))  # tests/ is not a package: import this directory as ``sim``

from sim.world import Failure, World


def main() -> None:
    """Run the seeds, and print the event counts and every failure."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000, help="how many (%(default)s)")
    parser.add_argument("--from", dest="first", type=int, default=0, help="the first one (%(default)s)")
    parser.add_argument("--trace", type=int, default=60, help="events printed of a failed run (%(default)s)")
    parser.add_argument("--jobs", type=int, default=2, help="processes (%(default)s)")
    options = parser.parse_args()
    start = time.monotonic()
    counts: Counter[str] = Counter()
    failed = []
    jobs = [(seed, options.trace) for seed in range(options.first, options.first + options.seeds)]
    with Pool(min(options.jobs, len(jobs))) as pool:
        outcomes = pool.imap(run_seed, jobs, chunksize=1 if len(jobs) < 100 else 20)
        for done, (seed, run_counts, failure) in enumerate(outcomes, 1):
            if done % 1000 == 0:
                print(f"{done} seeds in {time.monotonic() - start:.0f} s", flush=True)
            counts += run_counts
            if failure:
                failed.append(seed)
                print(failure, flush=True)
    for what, count in sorted(counts.items()):
        print(f"{count:10}  {what}")
    print(f"{options.seeds} seeds from {options.first} in {time.monotonic() - start:.0f} s, failed: {failed or 'none'}")
    sys.exit(bool(failed))


def run_seed(job: tuple[int, int]) -> tuple[int, "Counter[str]", str]:
    """Run one seed. Returns the seed, the event counts, and the failure message, if any."""
    seed, trace_length = job
    world = World(seed, trace_length)
    try:
        world.run()
    except Failure as failure:
        return seed, world.counts, str(failure)
    return seed, world.counts, ""


if __name__ == "__main__":
    main()
