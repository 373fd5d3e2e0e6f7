"""When the keeper of a test cluster removes that cluster."""

import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from knarr.ctl.testkit import keeper, keeper_process


@pytest.mark.parametrize(
    ("has_exited", "is_kept", "waits"), [(True, False, False), (True, True, True), (False, False, True)]
)
def test_a_cluster_outlives_its_owner_only_if_it_is_kept(tmp_path, monkeypatch, has_exited, is_kept, waits):
    directory = tmp_path / "cluster"
    directory.mkdir()
    events = []

    def stop_while_it_sleeps(_):
        events.append("stopped")
        (directory / keeper.STOP).touch()

    # The keeper would otherwise take over the streams, the signals and the working directory of this process.
    monkeypatch.setattr(keeper_process, "os", Mock(spec=os))
    monkeypatch.setattr(keeper_process, "signal", Mock())
    monkeypatch.setattr(keeper_process, "time", SimpleNamespace(sleep=stop_while_it_sleeps))
    monkeypatch.setattr(keeper_process.portable, "has_exited", lambda _: has_exited)
    monkeypatch.setattr(keeper_process, "_remove_adopted", lambda *_: events.append("removed"))
    if is_kept:
        keeper.Keeper(directory, owner=1).keep()
    keeper_process.main(directory, {"owner": 1, "adopted": str(directory), "machines": 0})
    assert events == (["stopped", "removed"] if waits else ["removed"])
    assert not directory.exists()
