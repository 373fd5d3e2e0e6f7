"""Stopping a pod whose supervisor misbehaves."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.linux.sockets import bind_unix
from knarr.cri_runtime.network.types import Attachment
from knarr.cri_runtime.pod import shim_client
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.records import ContainerRecord, Records, SandboxRecord, Status
from knarr.cri_runtime.pod.sandboxes import Sandboxes
from knarr.cri_runtime.pod.shim_client import Connection, Supervisor
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.cri_runtime.shim import messages
from knarr.cri_runtime.shim.pod_setup import name_of
from knarr.cri_runtime.shim.supervisor import SOCKET
from knarr.protos.cri import runtime_pb2 as cri

POD = "a" * 64


class NoCgroups:
    """Fake cgroups that are always empty."""

    def pids(self, path: str) -> list[int]:
        return []

    def remove(self, path: str) -> bool:
        return True

    def children(self, path: str) -> list[str]:
        return []


class NoNetwork:
    """Pods without a network."""

    async def attach(self, *args: Any) -> Attachment:
        return Attachment([], "", "")

    async def detach(self, *args: Any) -> None: ...


class NoImages:
    """A fake image store with no pinned images."""

    def unpin(self, image_id: str, holder: str) -> None: ...


class FaultyConnection:
    """A connection to a supervisor that reports success without doing anything, or never responds."""

    def __init__(self, responds: bool) -> None:
        self._answers = responds

    async def request(self, op: str, fds: Any = (), **fields: Any) -> Any:
        if not self._answers:
            await asyncio.Event().wait()
        return {}, []

    def close(self) -> None: ...


@pytest.fixture
def sleeper() -> Iterator[subprocess.Popen[bytes]]:
    """The process that poses as the supervisor. It exits when it is killed or its stdin is closed."""
    program = f"import sys; open('/proc/self/comm', 'w').write('{name_of(POD)}'); print(flush=True); sys.stdin.read()"
    child = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert child.stdout
    child.stdout.readline()
    yield child
    child.stdout.close()
    child.kill()
    child.wait()
    assert child.stdin
    child.stdin.close()


@pytest.fixture
def world(tmp_path: Path) -> Iterator[RuntimeState]:
    """A runtime state with fake cgroups, images and network."""
    records = Records(tmp_path)
    instance: Any = RuntimeState(tmp_path, tmp_path, records, NoCgroups(), NoImages(), NoNetwork(), None)  # type: ignore[arg-type]
    yield instance
    records.close()


def running_pod(state: RuntimeState, supervisor: Supervisor) -> tuple[Sandbox, Container]:
    config = cri.PodSandboxConfig(metadata=cri.PodSandboxMetadata(name="p", namespace="n", uid="u"))
    sandbox = Sandbox(SandboxRecord("s" * 64, config.SerializeToString(), "", 1, True, False), supervisor)
    inner = cri.ContainerConfig(metadata=cri.ContainerMetadata(name="c"))
    record = ContainerRecord(
        *("c" * 64, sandbox.record.id, inner.SerializeToString(), "i", "i", 1, "/g", "", 0, 0, (), 15, b""),
        status=Status("running", 4242, 1),
    )
    state.sandboxes[sandbox.record.id] = sandbox
    container = state.containers[record.id] = Container(record)
    state.container_home(record.id).mkdir(parents=True)
    return sandbox, container


@pytest.mark.parametrize("responds", [True, False])
async def test_a_pod_stops_even_if_its_supervisor_does_not_stop_the_containers(
    world: RuntimeState, sleeper: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch, responds: bool
) -> None:
    monkeypatch.setattr(shim_client, "STOP_TIMEOUT_S", 0.01)
    monkeypatch.setattr(shim_client, "QUIT_TIMEOUT_S", 0.01)
    sandbox, container = running_pod(world, Supervisor(FaultyConnection(responds), Path(POD), sleeper.pid))  # type: ignore[arg-type]
    sandboxes = Sandboxes(world, Containers(world))
    command = sandbox.execs["e"] = asyncio.get_running_loop().create_future()
    if responds:
        os.kill(sleeper.pid, signal.SIGTERM)  # the supervisor does exit
    async with asyncio.timeout(30):
        await sandboxes.stop(sandbox.record.id)
        assert (container.record.status.state, container.record.status.reason) == ("exited", "Unknown")
        assert await command == 128 + signal.SIGKILL
        await sandboxes.remove(sandbox.record.id)
    assert not world.sandboxes and not world.containers
    assert sleeper.wait(60) == -(signal.SIGTERM if responds else signal.SIGKILL)


async def test_a_process_that_reuses_a_dead_supervisors_pid_is_not_killed(sleeper: subprocess.Popen[bytes]) -> None:
    local, peer = socket.socketpair()
    peer.close()
    connection = Connection(local, lambda event: None, lambda: None)
    async with asyncio.timeout(30):
        await Supervisor(connection, Path("b" * 64), sleeper.pid).quit()
    assert sleeper.poll() is None


async def test_responses_to_an_earlier_daemons_requests_are_ignored() -> None:
    local, peer = socket.socketpair()
    connection = Connection(local, lambda event: None, lambda: None)
    with peer:
        pending = asyncio.create_task(connection.request("state"))
        await asyncio.sleep(0)
        [(request, _)] = messages.Reader(peer).receive()
        for sequence, whose in ((1, "another's"), (request["seq"], "ours")):
            peer.send(messages.encode({"seq": sequence, "ok": {"answer": whose}}))
        response, _ = await pending
        assert response == {"answer": "ours"}
    connection.close()


@pytest.mark.parametrize("same", [True, False])
async def test_a_supervisor_that_does_not_respond_on_reconnect_is_killed(
    tmp_path: Path, sleeper: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch, same: bool
) -> None:
    monkeypatch.setattr(shim_client, "RECONNECT_TIMEOUT_S", 0.01)
    state = tmp_path / (POD if same else "b" * 64)
    state.mkdir()
    (state / shim_client.PID).write_text(str(sleeper.pid))
    with bind_unix(str(state), SOCKET):  # accepts connections, but never responds
        async with asyncio.timeout(30):
            assert await Supervisor.find(state, lambda event: None, lambda: None) is None
    if same:
        assert sleeper.wait(60) == -signal.SIGKILL
    else:  # the same PID, but another process
        assert sleeper.poll() is None
