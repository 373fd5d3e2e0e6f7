"""Following a container's log across its runs."""

from types import SimpleNamespace
from typing import Any

import pytest

from knarr.cri_runtime.engine.filters import parse_time
from knarr.cri_runtime.engine.streams.logs import LogOptions
from knarr.ctl.client.engine.api import Client
from knarr.ctl.projects.compose.labels import PROJECT
from knarr.ctl.projects.engine.logs import Logs

EARLY, LATER = "2026-01-01T00:00:00.000000001Z", "2026-01-01T00:00:00.000000002Z"
STARTS = {1: "2026-01-01T00:00:00.000000000Z", 2: "2026-01-01T00:00:01.000000000Z"}


class Engine(Client):
    """A container that is restarted, and exits again, as soon as the log of its first run has been read."""

    def __init__(self, first: list[str], second: list[str], tty: bool) -> None:
        self.tty = tty
        entries = [f"{entry}\n".encode() for entry in (*first, *second)]
        self.logs = {1: entries[: len(first)], 2: entries}
        self.run = 1

    def get(self, path: str) -> dict[str, Any]:
        state = {"Running": self.run == 1, "Restarting": False, "StartedAt": STARTS[self.run], "ExitCode": 1}
        return {"State": state, "HostConfig": {"LogConfig": {"Type": "json-file"}}, "Config": {"Tty": self.tty}}

    def open(self, method: str, path: str, **query: Any) -> Any:
        options = LogOptions([1], since_ns=parse_time(str(query.get("since") or 0)), timestamps=query.get("timestamps"))
        frames = [(1, text) for _, text in options.formatter().format_lines(self.logs[self.run])]
        self.run = 2
        return SimpleNamespace(frames=lambda tty: [] if query.get("tail") == 0 else frames)


def follow(first: list[str], second: list[str], tty: bool = False, **query: Any) -> None:
    container = SimpleNamespace(name="app-web-1", path="/containers/1", labels={PROJECT: "app"})
    logs = Logs(Engine(first, second, tty), has_prefix=False, follow=True, **query)
    logs.add(container)
    assert list(logs.ends()) == [(container, 1)]


def test_a_run_that_ended_before_the_previous_one_was_read_is_printed(capfd: pytest.CaptureFixture[str]) -> None:
    follow([f"{EARLY} stdout F run 1"], [f"{LATER} stdout F run 2"])
    assert capfd.readouterr().out == "run 1\nrun 2\n"


def test_a_terminal_shows_the_first_lines_after_a_restart(capfd: pytest.CaptureFixture[str]) -> None:
    follow([f"{EARLY} stdout F run 1"], ["2026-01-01T00:00:00.999000000Z stdout F run 2"], tty=True)
    assert capfd.readouterr().out == "run 1\nrun 2\n"


def test_a_silent_run_does_not_hide_the_next_one(capfd: pytest.CaptureFixture[str]) -> None:
    follow([], [f"{LATER} stdout F run 2"], tail=5, timestamps=True)
    assert capfd.readouterr().out == f"{LATER} run 2\n"


def test_skipped_lines_stay_hidden_after_a_restart(capfd: pytest.CaptureFixture[str]) -> None:
    follow([f"{EARLY} stdout F old"], ["2200-01-01T00:00:00.000000000Z stdout F new"], tail=0)
    assert capfd.readouterr().out == "new\n"


def test_split_empty_and_unfinished_lines_are_unchanged(capfd: pytest.CaptureFixture[str]) -> None:
    part = f"{EARLY} "
    follow([f"{EARLY} stdout P {part}", f"{LATER} stdout F  end", f"{LATER} stdout F ", f"{LATER} stdout P $ "], [])
    assert capfd.readouterr().out == f"{part} end\n\n$ \n"
