"""What the engine does when a call to the runtime fails, when a container exits unnoticed, or when the clock jumps."""

import asyncio
import json
import time
from unittest.mock import AsyncMock, Mock

import pytest
from support.recording_engine import S, serve_node
from support.waiting import until_async

from knarr.cri_runtime.engine.containers import lifecycle
from knarr.cri_runtime.engine.model.record import STATE, Attempt
from knarr.cri_runtime.engine.runtime import Process
from knarr.protos.cri import runtime_pb2 as cri
from knarr.rpc.blocking_client import CallFailed

BUSY = CallFailed("INTERNAL", "device or resource busy")
ALWAYS = {"Name": "always"}


@pytest.fixture
async def node(tmp_path):
    async with serve_node(tmp_path) as node:
        yield node


@pytest.fixture
def containers(node):
    return node.engine.containers


async def test_a_container_restarts_although_its_sandbox_could_not_be_stopped_at_first(node, containers):
    container = node.add("web", "running", RestartPolicy=ALWAYS)
    containers._start = AsyncMock()
    node.engine.cri.StopPodSandbox.side_effect = [BUSY, None]
    containers.spawn(container, containers.observe(container))
    await until_async(lambda: not containers.has_work or containers._start.called)
    assert containers._start.called


async def test_an_automatic_removal_is_repeated_until_it_succeeds(node, containers):
    container = node.add("web", "running", ["own"], ["data"], AutoRemove=True)
    node.engine.cri.RemovePodSandbox.side_effect = [BUSY, None]
    removed = containers.wait(container, "removed")
    containers.spawn(container, containers.observe(container))
    await until_async(lambda: not containers.has_work)
    assert (removed.done(), node.containers, node.volumes) == (True, [], ["data"])


async def test_a_start_first_completes_a_failed_move_of_the_writable_layer(node, containers):
    container = node.add("web", NetworkMode="none")
    container.attempts.insert(0, Attempt(1, "second-sandbox", "second"))
    node.engine.cri.RunPodSandbox.return_value = cri.RunPodSandboxResponse(pod_sandbox_id="third-sandbox")
    node.engine.cri.CreateContainer.return_value = cri.CreateContainerResponse(container_id="third")
    await containers._attempts._renew(container)
    moves = [call.args for call in node.engine.runtime.move_writable_layer.mock_calls]
    assert moves == [("cri-web", "second"), ("second", "third")]


async def test_an_update_succeeds_if_the_container_has_just_exited(node):
    container = node.add("web", "running")
    node.engine.cri.UpdateContainerResources.side_effect = CallFailed("FAILED_PRECONDITION", "is EXITED, not RUNNING")
    async with node.http.post("/containers/web/update", json={"CpuShares": 7}) as response:
        assert (response.status, container.host["CpuShares"]) == (200, 7)


async def test_an_update_fails_if_a_running_container_cannot_get_the_limits(node):
    container = node.add("web", "running")
    node.engine.runtime.status.return_value = cri.ContainerStatus(state=cri.CONTAINER_RUNNING), Process()
    node.engine.cri.UpdateContainerResources.side_effect = BUSY
    async with node.http.post("/containers/web/update", json={"CpuShares": 7}) as response:
        assert (response.status, container.host["CpuShares"]) == (500, 0)


async def test_a_restart_keeps_its_backoff_when_the_clock_is_set_back(node, containers):
    container = node.add("web", "running", RestartPolicy=ALWAYS)
    status = cri.ContainerStatus(state=cri.CONTAINER_EXITED, finished_at=time.time_ns() + 3600 * S)
    node.engine.runtime.status.return_value = status, Process()
    await containers.observe(container)
    assert containers._restarts[container].when() <= asyncio.get_running_loop().time() + 0.2


async def test_a_stop_and_a_retry_limit_hold_when_the_clock_is_set_to_before_the_start_of_the_runtime(node, containers):
    node.engine.runtime.started_at = time.time_ns() + 3600 * S
    node.engine.runtime.status.return_value = cri.ContainerStatus(state=cri.CONTAINER_EXITED, exit_code=1), Process()
    containers._start = AsyncMock()
    stopped = node.add("web", "running", RestartPolicy=ALWAYS)
    failing = node.add("job", "running", RestartPolicy={"Name": "on-failure", "MaximumRetryCount": 1})
    await containers.stop(stopped, timeout_s=0)
    await containers.observe(failing)
    await until_async(lambda: containers._start.called)
    assert (stopped.state.status, failing.state.restarts) == ("exited", 1)


async def test_an_engine_that_has_lost_its_runtime_does_not_connect_again(node, containers):
    node.engine.cri.GetContainerEvents = Mock(side_effect=CallFailed("UNAVAILABLE", "the connection was lost"))
    assert await containers.watch() == "the runtime is gone: the connection was lost"
    node.engine.runtime.aclose.assert_awaited_once()


async def test_a_removal_includes_a_sandbox_whose_creation_got_no_reply(node, containers):
    container = node.add("web", "created")
    container.attempts.clear()
    node.engine.cri.ListPodSandbox.return_value = cri.ListPodSandboxResponse(items=[cri.PodSandbox(id="orphan")])
    await containers.remove(container)
    node.engine.cri.RemovePodSandbox.assert_awaited_once_with(cri.RemovePodSandboxRequest(pod_sandbox_id="orphan"))


@pytest.mark.parametrize(
    ("recorded", "is_adopted", "is_undone"),
    [("created", False, True), ("created", True, False), ("running", False, False)],
)
async def test_an_interrupted_start_is_undone_if_it_completes_after_the_networks_are_recovered(
    node, containers, recorded, is_adopted, is_undone
):
    container = node.add("web", recorded)
    status = cri.ContainerStatus(state=cri.CONTAINER_RUNNING, started_at=2 * S)
    node.engine.runtime.status.return_value = status, Process()
    node.engine.cri.StopPodSandbox.side_effect = lambda request: setattr(status, "state", cri.CONTAINER_EXITED)
    if is_adopted:
        node.engine.networks._members[container.id] = Mock()
    await containers.converge()
    assert container.state.status == ("exited" if is_undone else "running")


async def test_a_start_waits_until_the_runtime_has_rolled_back_the_sandbox_of_an_earlier_engine(node, containers):
    container = node.add("web", NetworkMode="none")
    taken = CallFailed("ALREADY_EXISTS", "the pod sandbox already exists")
    node.engine.cri.RunPodSandbox.side_effect = [taken, cri.RunPodSandboxResponse(pod_sandbox_id="second-sandbox")]
    node.engine.cri.CreateContainer.return_value = cri.CreateContainerResponse(container_id="second")
    await containers._attempts._renew(container)
    assert container.attempts == [Attempt(1, "second-sandbox", "second")]


async def test_the_sandbox_is_stopped_if_a_first_start_failed_while_the_engine_exited(node, containers):
    container = node.add("web", "created")
    container.state.started_at = container.state.finished_at = 0
    node.engine.runtime.status.return_value = cri.ContainerStatus(state=cri.CONTAINER_EXITED), Process()
    await containers.converge()
    node.engine.cri.StopPodSandbox.assert_awaited_once()
    assert container.state.status == "created"


@pytest.mark.parametrize(("failures", "code", "is_running"), [(1, 204, True), (2, 500, False)])
async def test_a_start_whose_status_cannot_be_read_is_recorded_or_undone(
    node, containers, monkeypatch, failures, code, is_running
):
    monkeypatch.setattr(lifecycle, "STATUS_RETRIES_S", [0])
    container = node.add("web")
    containers._attempts.prepare = AsyncMock()
    node.engine.runtime.start_failure = Mock()
    running = cri.ContainerStatus(state=cri.CONTAINER_RUNNING, started_at=2 * S), Process()
    node.engine.runtime.status.side_effect = [*[BUSY] * failures, running]
    assert await node.send("POST /containers/web/start") == code
    assert (container.is_running, node.engine.cri.StopPodSandbox.called) == (is_running, not is_running)


async def test_an_exit_is_recorded_although_the_status_could_not_be_read_at_first(node, containers, monkeypatch):
    monkeypatch.setattr(lifecycle, "STATUS_RETRIES_S", [])
    container = node.add("web", "running")
    node.engine.runtime.status.side_effect = [BUSY, node.engine.runtime.status.return_value]
    containers.spawn(container, containers.observe(container))
    await until_async(lambda: not containers.has_work)
    assert container.state.status == "exited"


@pytest.mark.parametrize(
    "line", ["POST /containers/web/stop?t=0", "POST /containers/web/kill", "DELETE /containers/web?force=1"]
)
async def test_a_stop_is_saved_before_the_first_signal(node, containers, line):
    container = node.add("web", "running", RestartPolicy=ALWAYS)
    await container.commit_state()
    saved = []

    async def read_record(*args):
        saved.append(json.loads((container.directory / STATE).read_text()))

    containers._signal = node.engine.cri.StopContainer = read_record
    assert await node.send(line) == 204
    assert saved[0]["stopped_at"] > 0
