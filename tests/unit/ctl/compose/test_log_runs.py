"""Following a container's log across its runs."""

from types import SimpleNamespace
from typing import Any

import pytest

from knarr.ctl.client.docker.engine import Client
from knarr.ctl.projects.compose.labels import PROJECT
from knarr.ctl.projects.engine.logs import Logs


class Engine(Client):
    """A container that is restarted, and exits again, as soon as the log of its first run has been read."""

    def __init__(self) -> None:
        self.run = 1

    def get(self, path: str) -> dict[str, Any]:
        state = {"Running": self.run == 1, "Restarting": False, "StartedAt": str(self.run), "ExitCode": 1}
        return {"State": state, "HostConfig": {"LogConfig": {"Type": "json-file"}}, "Config": {"Tty": False}}

    def open(self, method: str, path: str, **query: Any) -> Any:
        line = f"run {self.run}\n".encode()
        self.run = 2
        return SimpleNamespace(frames=lambda tty: [(1, line)])


def test_a_short_run_between_two_checks_is_printed(capfd: pytest.CaptureFixture[str]) -> None:
    container = SimpleNamespace(name="app-web-1", path="/containers/1", labels={PROJECT: "app"})
    logs = Logs(Engine(), has_prefix=False, follow=True)
    logs.add(container)
    assert list(logs.ends()) == [(container, 1)]
    assert capfd.readouterr().out == "run 1\nrun 2\n"
