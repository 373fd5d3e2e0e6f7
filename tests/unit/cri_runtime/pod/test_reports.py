"""The events that the runtime publishes for reports of a container's start and exit."""

from types import SimpleNamespace
from typing import Any

import pytest

from knarr.cri_runtime.pod.events import Kind
from knarr.cri_runtime.pod.records import ContainerRecord, Status
from knarr.cri_runtime.pod.reports import apply
from knarr.cri_runtime.pod.state import Container

RUNNING = {"state": "running", "pid": 7, "started_at": 2}
EXITED = {"state": "exited", "exit_code": 0, "started_at": 2, "finished_at": 3}
FAILED = {**EXITED, "exit_code": 128, "error": {"step": "execve", "path": "/x", "text": "not found"}}


@pytest.mark.parametrize(
    ("reports", "announced"),
    [
        ([RUNNING, EXITED], [Kind.STARTED, Kind.STOPPED]),
        ([EXITED, RUNNING], [Kind.STARTED, Kind.STOPPED]),  # the exit arrived before the response to the start
        ([RUNNING, RUNNING, EXITED, EXITED], [Kind.STARTED, Kind.STOPPED]),
        ([FAILED], [Kind.STOPPED]),
    ],
)
def test_a_start_is_announced_before_the_exit(reports: list[dict[str, Any]], announced: list[Kind]) -> None:
    kinds: list[Kind] = []
    hooks: list[str] = []
    state: Any = SimpleNamespace(
        cgroups=None,
        events=SimpleNamespace(publish=lambda _id, _sandbox, kind: kinds.append(kind)),
        hooks=SimpleNamespace(started=lambda _: hooks.append("started"), stopped=lambda _: hooks.append("stopped")),
    )
    record = ContainerRecord("c", "s", b"", "i", "r", 1, "/g", "", 0, 0, (0,), 15, b"", status=Status("created"))
    container = Container(record)
    for report in reports:
        apply(state, container, report)
    assert kinds == announced and hooks == [kind.name.lower() for kind in announced]
