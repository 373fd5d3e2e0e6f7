"""A container's start and exit, observed in any order."""

import json
import socket
from pathlib import Path
from typing import Any

from knarr.cri_runtime.shim.container import Container
from knarr.cri_runtime.shim.loop import Loop


def test_kill_tolerates_a_cgroup_that_was_already_removed(tmp_path: Path) -> None:
    container_in(tmp_path, tasks=[str(tmp_path / "gone" / "tasks")]).kill()


def test_an_exit_noticed_before_the_start_is_recorded_on_disk(tmp_path: Path) -> None:
    reports: list[str] = []
    container = container_in(tmp_path)
    local, peer = socket.socketpair()
    container._watch(
        local, (-1, -1, -1), lambda response: reports.extend(response), lambda status: reports.append(status["state"])
    )
    peer.close()  # as exec does; the process is killed before the supervisor notices
    container.release()
    container.record_exit(137)
    assert reports == ["ok", "exited"]
    status = json.loads((tmp_path / "status.json").read_text())
    assert (status["state"], status["exit_code"]) == ("exited", 137)


def container_in(directory: Path, **cgroup: Any) -> Container:
    """A container with a minimal spec and the given cgroup fields."""
    known = {"directory": "", "tasks": [], "oom_file": str(directory / "none"), **cgroup}
    (directory / "spec.json").write_text(
        json.dumps({"cgroup": known, "pid": "container", "tty": False, "log_path": ""})
    )
    return Container(Loop(), str(directory))
