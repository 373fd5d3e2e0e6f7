"""The scenarios can fail: each deliberate bug fails one that the README names for it."""

import re
from pathlib import Path

import pytest
from sim.raft.mutations import MUTATIONS, plant
from sim.raft.world import Failure, World

from tests.unit.raftstore.raft.test_scenarios import SCENARIOS, run


def scenarios_for(bug: str) -> list[str]:
    table = Path(__file__).with_name("README.md").read_text().partition("## Past etcd bugs")[0]
    [row] = [cells for line in table.splitlines() if len(cells := line.split("|")) == 5 and f"`{bug}`" in cells[3]]
    return [name for name in re.findall(r"`([\w:]+)`", row[2]) if not name.startswith("test_")]


def passes(scenario: str) -> bool:
    kind, _, seed = scenario.partition(":")
    if not seed:
        text = (SCENARIOS / f"{scenario}.txt").read_text()
        return run(text) == text
    try:
        World(int(seed), kind=kind).run()
    except Failure:
        return False
    return True


@pytest.mark.parametrize("bug", MUTATIONS)
@pytest.mark.slow
def test_a_bug_fails_a_scenario_that_passes_without_it(bug: str) -> None:
    with plant(bug):
        failed = next((scenario for scenario in scenarios_for(bug) if not passes(scenario)), None)
    assert failed is not None and passes(failed)
