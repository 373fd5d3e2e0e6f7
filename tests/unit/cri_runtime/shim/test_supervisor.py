"""A supervisor's responses to late requests, and how it tracks exec processes."""

import asyncio
import json
import os
import signal
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from knarr.cri_runtime.pod import shim_client
from knarr.cri_runtime.shim import messages
from knarr.cri_runtime.shim.execs import Exec
from knarr.cri_runtime.shim.loop import Loop
from knarr.cri_runtime.shim.spawn import HostNamespaces, status_socket
from knarr.cri_runtime.shim.supervisor import Supervisor
from tests.unit.cri_runtime.shim.specs import specification

FIRST, OTHER = 1 << 30, 1 << 31
"""PIDs that no real process can have."""


@pytest.fixture
def supervisor() -> Iterator[Supervisor]:
    supervisor = Supervisor()
    supervisor._host_namespaces = HostNamespaces()
    yield supervisor
    supervisor._host_namespaces.close()


def test_attaching_to_a_container_that_has_just_exited_leaks_no_descriptor(supervisor: Supervisor) -> None:
    read, write = os.pipe()
    request = {"op": "attach", "seq": 1, "container": "gone", "stdout": True, "stderr": False, "stdin": False}
    supervisor._on_request(request, [write])
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(write)
    os.close(read)


def test_the_terminal_of_an_abandoned_exec_is_closed(supervisor: Supervisor) -> None:
    """The daemon that requested it hung, and a new daemon has connected."""
    connections = [socket.socketpair() for _ in range(2)]
    supervisor._adopt(connections[0][0])
    terminal, local, peer = os.open("/dev/null", os.O_RDONLY), *socket.socketpair()
    started = FIRST, local
    supervisor._execs.append(Exec(supervisor._loop, {"exec": "x", "seq": 1}, started, supervisor._send, (terminal,)))
    peer.close()  # its program runs
    supervisor._adopt(connections[1][0])
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(terminal)
    for end in (*connections[0], *connections[1], local):
        end.close()


def test_an_exit_reaches_every_container_that_claims_the_pid(supervisor: Supervisor) -> None:
    """Otherwise a container whose init process posed as another would never exit, and neither would its pod."""
    codes: list[int] = []
    supervisor._execs.append(SimpleNamespace(on_child_exit=lambda pid, code: True))
    for name in ("one", "other"):
        supervisor._containers[name] = Mock(pid=FIRST, waiting=False, has_successor=False, record_exit=codes.append)
    supervisor._on_child_exit(FIRST, 137)
    assert codes == [137, 137]


@pytest.mark.parametrize("written", [b"", messages.BORN])
def test_an_exec_that_is_killed_before_it_reports_its_pid_counts_as_exited(written: bytes) -> None:
    """The exit of an unrelated process must not be mistaken for that of the exec."""
    reports: list[dict] = []
    local, peer = status_socket()
    peer.sendall(written)
    running = Exec(Loop(), {"exec": "x", "seq": 1}, (FIRST, local), lambda message, *_: reports.append(message), ())
    peer.close()
    assert not running.on_child_exit(OTHER, 137)
    assert running.on_child_exit(FIRST, 0)
    assert reports[1:] == [{"event": "exec_exited", "exec": "x", "exit_code": 137}]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("stage", ["forked", "announced", "executed"])
@pytest.mark.parametrize("is_exit_seen_first", [False, True])
def test_a_killed_exec_is_an_error_unless_its_program_has_started(
    supervisor: Supervisor, monkeypatch: pytest.MonkeyPatch, stage: str, is_exit_seen_first: bool
) -> None:
    local, peer = status_socket()
    if (pid := os.fork()) == 0:
        try:
            if stage != "forked":
                peer.send(messages.BORN)
            if stage == "executed":
                os.execv("/bin/sh", ["sh", "-c", "kill -9 $$"])
        finally:
            os.kill(os.getpid(), signal.SIGKILL)
    peer.close()
    reports: list[dict] = []
    running = Exec(Loop(), {"exec": "x", "seq": 1}, (pid, local), lambda message, *_: reports.append(message), ())
    supervisor._execs.append(running)
    waitid = os.waitid
    waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    monkeypatch.setattr(os, "waitid", lambda _, __, flags: waitid(os.P_PID, pid, flags))  # spare pytest's children
    if not is_exit_seen_first:
        running._status_pipe.read_reports()
    supervisor._reap()
    response, event = reports
    if stage == "executed":
        assert response == {"seq": 1, "ok": {"pid": pid}}
    else:
        assert "killed before its program started" in response["error"]["text"]
    assert event == {"event": "exec_exited", "exec": "x", "exit_code": 137}  # the caller of kill waits for this


@pytest.mark.parametrize(
    "written", [messages.BORN * 2, messages.HEADER.pack(5) + b'"seq"', messages.HEADER.pack(1 << 17) + b"[" * (1 << 17)]
)
def test_an_exec_that_sends_garbage_on_its_socket_is_read_no_longer(written: bytes) -> None:
    """A process that is allowed to trace others can obtain the socket."""
    reports: list[dict] = []
    local, peer = status_socket()
    running = Exec(Loop(), {"exec": "x", "seq": 1}, (FIRST, local), lambda message, *_: reports.append(message), ())
    with closing(local), closing(peer):
        peer.sendall(written)
        running._status_pipe.read_reports()
    assert [response["seq"] for response in reports] == [1]


@pytest.mark.root
async def test_a_supervisor_can_quit_while_its_container_waits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel lets the init process of a PID namespace exit only after all other processes are reaped, and the
    supervisor itself must reap them."""
    monkeypatch.setattr(shim_client, "_kill", lambda _: pytest.fail("it did not quit"))
    for name in ("lower", "upper", "work", "shm", "state"):
        (tmp_path / name).mkdir()
    (tmp_path / "file").touch()
    spec = specification(str(tmp_path)) | {"pid": "pod"}
    (tmp_path / "spec.json").write_text(json.dumps(spec))
    pod = {"id": "0" * 13, "state": str(tmp_path / "state"), "network": "host", "ipc": "host", "pid": "pod"}
    zygote = shim_client.Zygote()
    zygote.start()
    try:
        async with asyncio.timeout(shim_client.QUIT_TIMEOUT_S * 2):
            rest = {"hostname": "", "sysctls": {}, "shm_bytes": 4096}
            supervisor = await shim_client.Supervisor.start(
                zygote, pod | rest, tmp_path / "state", lambda _: None, lambda: None
            )
            await supervisor.connection.notify("prepare", container="c", directory=str(tmp_path))
            await supervisor.quit()
    finally:
        zygote.close()
