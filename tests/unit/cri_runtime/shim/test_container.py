"""A container's start and end, heard in any order."""

import json
import socket
from pathlib import Path
from typing import Any

from cri_runtime.shim.container import Container
from cri_runtime.shim.loop import Loop


def test_a_cgroup_that_somebody_removed_first_holds_nobody(tmp_path: Path) -> None:
    container_in(tmp_path, tasks=[str(tmp_path / "gone" / "tasks")]).kill()


def test_an_end_noticed_before_the_start_leaves_the_exit_on_disk(tmp_path: Path) -> None:
    reports: list[str] = []
    container = container_in(tmp_path)
    ours, theirs = socket.socketpair()
    container._watch(
        ours, (-1, -1, -1), lambda answer: reports.extend(answer), lambda status: reports.append(status["state"])
    )
    theirs.close()  # as exec does; and before we hear of it, the process is killed
    container.reaped(137)
    assert reports == ["ok", "exited"]
    status = json.loads((tmp_path / "status.json").read_text())
    assert (status["state"], status["exit_code"]) == ("exited", 137)


def container_in(directory: Path, **cgroup: Any) -> Container:
    """One of which no more is known than its cgroup."""
    known = {"directory": "", "tasks": [], "oom_file": str(directory / "none"), **cgroup}
    (directory / "spec.json").write_text(
        json.dumps({"cgroup": known, "pid": "container", "tty": False, "log_path": ""})
    )
    return Container(Loop(), str(directory))
