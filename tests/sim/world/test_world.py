"""The simulated world behaves like real processes do, replays exactly, and notices failures."""

import os

import pytest
from sim.world import directories
from sim.world.campaign import Campaign
from sim.world.testing import assert_replays, run_seeds

EXAMPLES = "sim.world.examples"


def test_calls_suffer_every_fault_and_are_never_corrupted():
    assert set(run_seeds(f"{EXAMPLES}:calls", range(50))) == {
        *("slow call", "slow reply", "slow thread", "lagging stream"),
        *("failed call", "lost reply", "broken stream", "success"),
    }


def test_a_seed_replays_in_another_process():
    assert_replays(f"{EXAMPLES}:calls", range(5))


def test_processes_stall_stop_and_crash():
    assert run_seeds(f"{EXAMPLES}:stops", range(10))["slow thread"]


def test_only_the_order_of_parallel_threads_varies():
    assert len(run_seeds(f"{EXAMPLES}:order", range(20))) > 10


def test_a_campaign_removes_only_the_old_directories_of_dead_runs(tmp_path, monkeypatch):
    monkeypatch.setattr(directories, "PARENT", tmp_path)
    kept = ["knarr-sim-new-99999999", f"knarr-sim-old-{os.getpid()}", "knarr-sim-notes", "other-99999999"]
    for name in (*kept, "knarr-sim-old-99999999"):
        (tmp_path / name / "files").mkdir(parents=True)
        os.utime(tmp_path / name, None if "new" in name else (0, 0))
    run_seeds("engine", range(0))
    assert {path.name for path in tmp_path.iterdir()} == set(kept)


@pytest.mark.parametrize(
    ("example", "message"),
    [("logged_error", "it broke"), ("unread_error", "never retrieved"), ("deadlock", "the scenario is stuck")],
)
def test_a_failure_is_reported_with_its_seed_its_trace_and_a_command(example, message):
    campaign = Campaign(f"{EXAMPLES}:{example}")
    (outcome,) = campaign.run(range(7, 8))
    report = campaign.report(outcome)
    assert message in report and "scenario starts" in report
    assert f"python -m tests.sim {EXAMPLES}:{example} --from 7 --seeds 1" in report
