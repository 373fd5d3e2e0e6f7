"""A state directory for components that are small programs."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.fake_components import SETTINGS, kill

from knarr.ctl.local.host import processes, supervisor_client
from knarr.ctl.local.host.converge import prepare
from knarr.ctl.local.state import reservations
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout


@pytest.fixture
def layout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Layout]:
    """A prepared state directory; what was started in it is killed afterwards."""
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    instance = Layout(tmp_path)
    prepare(LocalCluster(instance, SETTINGS))
    yield instance
    supervisor_client.stop(instance)
    for path in instance.run.glob("*.pid"):
        if process := processes.read_pid_file(path):
            kill(process)
