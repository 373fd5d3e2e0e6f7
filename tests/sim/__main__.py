"""``python -m tests.sim``: many runs of a simulation, each determined by its seed."""

import argparse
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))  # tests/ is not a package: import this directory as ``sim``

from sim.world.campaign import SCENARIOS, Campaign, Outcome


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    parser.add_argument("scenario", nargs="?", default="raft", help=f"raft (the default), {', '.join(SCENARIOS)}")
    parser.add_argument("--seeds", type=int, default=1000, help="how many seeds to run (%(default)s)")
    parser.add_argument("--from", dest="first", type=int, default=0, help="the first seed (%(default)s)")
    parser.add_argument("--trace", type=int, default=60, help="lines to print of a failed or single run (%(default)s)")
    parser.add_argument("--jobs", type=int, default=2, help="how many processes to use (%(default)s)")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="stop after this time")
    parser.add_argument("--stop", action="store_true", help="stop at the first failure")
    parser.add_argument("--twice", action="store_true", help="check that another process gives the same traces")
    parser.add_argument("--plant", metavar="RACE", help="put back a race from world/known_races.py")
    parser.add_argument("--coverage", action="store_true", help="write data for 'coverage combine'")
    return parser.parse_args()


def run_twice(campaign: Campaign, seeds: range, jobs: int) -> Iterator[Outcome]:
    """Run each seed in two processes, and fail it if they disagree."""
    for first, second in zip(campaign.run(seeds, jobs), campaign.run(seeds, jobs), strict=True):
        if (first.digest, first.trace) != (second.digest, second.trace):
            first.failure = "another process gave a different trace"
        yield first


def main() -> None:
    """Run the seeds, and print every failure and the counts of the events."""
    options = parse_options()
    campaign = Campaign(options.scenario, options.trace, options.plant, options.coverage)
    seeds = range(options.first, options.first + options.seeds)
    outcomes = run_twice(campaign, seeds, options.jobs) if options.twice else campaign.run(seeds, options.jobs)
    start = time.monotonic()
    counts: Counter[str] = Counter()
    failed = []
    done = 0
    with closing(outcomes):
        for done, outcome in enumerate(outcomes, 1):
            counts.update(outcome.counts)
            if outcome.failure:
                failed.append(outcome.seed)
                print(campaign.report(outcome), flush=True)
            elif options.seeds == 1:
                print(outcome.trace)
            if done % 500 == 0:
                print(f"{done} seeds in {time.monotonic() - start:.0f} s", flush=True)
            if (failed and options.stop) or time.monotonic() - start > options.seconds:
                break
    for what, count in sorted(counts.items()):
        print(f"{count:10}  {what}")
    cpu_s = os.times().children_user + os.times().children_system
    print(f"{done} seeds from {options.first} in {cpu_s:.0f} s of CPU time, failed: {failed or 'none'}")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
