"""Random histories of several projects on a real cluster. ``support/dev_histories/model.py`` has the checks."""

import pytest
from e2e import test_dev
from e2e.test_dev import Host
from support.dev_histories.model import History, seeds
from support.dev_histories.real import RealDriver

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(900),
    pytest.mark.needs("newuidmap", "helm"),
    pytest.mark.xdist_group("dev-histories"),
]
host = test_dev.host

LONG = [pytest.param(seed, marks=pytest.mark.long) for seed in seeds(range(100, 200))]


@pytest.mark.parametrize("seed", [1, 2, *LONG])
def test_no_history_loses_data_or_changes_the_objects_of_others(host: Host, seed: int) -> None:
    with RealDriver(host, f"history{seed}-") as driver:
        history = History(driver, seed)
        history.run(length=7)
    print("steps:", dict(history.seen))
