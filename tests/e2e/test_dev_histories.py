"""Random histories of several projects on a real cluster. ``support/dev_histories/model.py`` has the checks."""

import pytest
from e2e import test_dev
from e2e.test_dev import Host
from support.dev_histories.model import History
from support.dev_histories.real import RealDriver
from support.seeds import chosen_seeds
from support.waiting import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(900),
    pytest.mark.needs("newuidmap", "helm"),
    pytest.mark.xdist_group("dev-histories"),
]
host = test_dev.host

LONG = [pytest.param(seed, marks=pytest.mark.long) for seed in (1, *chosen_seeds(range(100, 200)))]


@pytest.mark.parametrize("seed", [2, *LONG])
def test_no_history_loses_data_or_changes_the_objects_of_others(host: Host, seed: int) -> None:
    with RealDriver(host, f"history{seed}-") as driver:
        history = History(driver, seed)
        history.run(length=7)
    print("steps:", dict(history.seen))


def test_an_undo_after_down_brings_back_a_project_that_runs(host: Host) -> None:
    with RealDriver(host, "restored-") as driver:
        history = History(driver, seed=0)
        project = history.projects[0]
        project.format, project.is_stateful_set, project.path = "manifests", False, driver.root / "store"
        history.step("dev", project)
        deployed = history.state.objects.keys()
        history.step("down_volumes", project)
        history.step("undo", project)
        assert history.state.objects.keys() == deployed
        until(lambda: driver.observe().volume_of(project), "a new volume", test_dev.TIMEOUT_S)
