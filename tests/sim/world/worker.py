"""A process that runs seeds, and prints the outcome of each as a line of JSON. It ends when nobody reads them."""

import gc
import hashlib
import json
import os
import pkgutil
import signal
import sys
import traceback
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import Any

from sim.world import edges
from sim.world.campaign import SCENARIOS, Campaign, Outcome

WARM_UP_SEED = -1
CPU_LIMIT_S = 60
_worlds = []
"""The finished runs. Collecting one would run the ``finally`` blocks of its tasks in the middle of another run."""


def main() -> None:
    settings, *seeds = json.loads(sys.argv[1])
    campaign = Campaign(**settings)
    results = sys.stdout
    sys.stdout = sys.stderr
    run = partial(_run_raft, campaign) if campaign.scenario == "raft" else _prepare(campaign)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    for seed in range(*seeds):
        # Each seed gets a copy of this process, so that no global state carries over from the seeds before it.
        if not campaign.coverage and (child := os.fork()):
            if os.waitpid(child, 0)[1]:
                break
            continue
        print(json.dumps(asdict(run(seed))), file=results, flush=True)
        if not campaign.coverage:
            break
    if campaign.coverage:
        sys.modules["coverage"].Coverage.current().save()
    os._exit(0)  # a normal exit would collect the finished runs


def _prepare(campaign: Campaign) -> Callable[[int], Outcome]:
    """Load the scenario, and run it once, so that later runs need not import modules and fill caches."""
    edges.install()
    name = f"{SCENARIOS[campaign.scenario]}:run" if campaign.scenario in SCENARIOS else campaign.scenario
    gc.disable()  # the moment of a collection depends on more than the seed
    run = partial(_run_world, campaign, pkgutil.resolve_name(name))
    if campaign.plant:
        from sim.world.known_races import RACES

        RACES[campaign.plant]()
    run(WARM_UP_SEED)
    return run


def _run_world(campaign: Campaign, scenario: Any, seed: int) -> Outcome:
    from sim.world.world import World

    def interrupt(number: int, frame: Any) -> None:
        world.fail(f"the run used {CPU_LIMIT_S} s of CPU time\n{''.join(traceback.format_stack(frame))}")
        raise SystemExit

    gc.freeze()
    world = World(seed)
    _worlds.append(world)
    signal.signal(signal.SIGPROF, interrupt)
    signal.setitimer(signal.ITIMER_PROF, CPU_LIMIT_S)
    world.run(scenario)
    signal.setitimer(signal.ITIMER_PROF, 0)
    gc.freeze()
    digest = hashlib.sha256("\n".join(world.trace).encode()).hexdigest()
    shown = world.trace[-campaign.trace_lines :] if campaign.trace_lines else []
    return Outcome(seed, dict(world.counts), world.failure, "\n".join(shown), digest)


def _run_raft(campaign: Campaign, seed: int) -> Outcome:
    from sim.raft.world import Failure, World

    world = World(seed, campaign.trace_lines)
    try:
        world.run()
    except Failure as failure:
        return Outcome(seed, dict(world.counts), f"{failure.__cause__!r}\n{world.plan}", str(world.trace))
    return Outcome(seed, dict(world.counts), trace=str(world.trace))


if __name__ == "__main__":
    main()
