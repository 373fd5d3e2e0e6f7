"""Random histories of several projects, in memory. ``support/dev_histories/model.py`` has the checks."""

import os
import shutil
from collections import Counter

import pytest
from support.dev_histories.memory import MemoryDriver
from support.dev_histories.model import STEPS, History
from support.seeds import chosen_seeds

MANY = chosen_seeds(range(1000, 1300 if os.environ.get("KNARR_TEST_SHORT") else 3000))


@pytest.mark.slow
@pytest.mark.parametrize("sample", [range(30), pytest.param(MANY, marks=pytest.mark.long)], ids=["few", "many"])
@pytest.mark.timeout(3600)
def test_no_history_loses_data_or_changes_the_objects_of_others(tmp_path, monkeypatch, capsys, sample):
    root = tmp_path / "history"
    monkeypatch.setenv("XDG_STATE_HOME", str(root / "state"))
    seen = Counter()
    for seed in sample:
        capsys.readouterr()  # only the output of a failed history is of interest
        print("seed", seed)
        history = History(MemoryDriver(root), seed)
        history.run(length=14)
        seen += history.seen
        shutil.rmtree(root)
    assert seen.keys() == {*STEPS, "deployed", "refused", "taken over", "reverted edit", "not supplied"}
