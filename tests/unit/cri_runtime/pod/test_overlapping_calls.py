"""CRI calls that overlap with the stop or the removal of their sandbox or container."""

import asyncio
from contextlib import closing
from dataclasses import replace
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.gates import Gate
from support.waiting import run_ready_tasks

from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.errors import NotFound, StartFailed, WrongState
from knarr.cri_runtime.pod.records import ContainerRecord, Records, SandboxRecord
from knarr.cri_runtime.pod.resources import update_resources
from knarr.cri_runtime.pod.sandboxes import Sandboxes
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.cri_runtime.service.pods import PodsService
from knarr.protos.cri import runtime_pb2 as cri

LIMITS = cri.LinuxContainerResources(cpu_shares=512)


@pytest.fixture
def runtime(tmp_path):
    with closing(Records(tmp_path)) as records:
        runtime = RuntimeState(tmp_path, tmp_path, records, MagicMock(), MagicMock(), AsyncMock(), None)
        runtime.sandboxes["pod"] = Sandbox(SandboxRecord("pod", b"", "", 0, True, False), AsyncMock())
        runtime.containers["web"] = Container(ContainerRecord("web", "pod", b"", "", "", 0, "", "", 0, 0, (), 15, b""))
        yield runtime


@pytest.mark.parametrize("call", ["update the pod", "update the container", "move a layer"])
async def test_a_call_that_has_waited_for_a_removal_writes_nothing(runtime, call):
    containers = Containers(runtime)
    sandboxes = Sandboxes(runtime, containers)
    calls = {
        "update the pod": lambda: sandboxes.update_resources("pod", LIMITS, LIMITS),
        "update the container": lambda: update_resources(runtime, "web", LIMITS),
        "move a layer": lambda: PodsService(runtime, sandboxes)._move_layer("earlier", "web"),
    }
    runtime.sandboxes["pod"].ended = True
    containers._clear = gate = Gate()
    async with gate.holding(sandboxes.remove("pod") if call == "update the pod" else containers.remove("web")):
        late = asyncio.create_task(calls[call]())
        await run_ready_tasks()
    with pytest.raises(NotFound):
        await late
    assert runtime.records.load() == ([], [], [])


async def test_a_container_does_not_start_in_a_sandbox_that_began_to_stop_during_its_hooks(runtime):
    sandbox = runtime.sandboxes["pod"]
    runtime.hooks.start_container = gate = Gate()
    with pytest.raises(WrongState):
        async with gate.holding(Containers(runtime).start("web")):
            sandbox.record = replace(sandbox.record, ready=False)
    assert not sandbox.supervisor.request.called


@pytest.mark.parametrize("is_attached", [True, False])
async def test_a_network_change_does_not_mark_a_dead_sandbox_as_ready(runtime, is_attached):
    sandboxes = Sandboxes(runtime, Containers(runtime))
    runtime.network.attach = runtime.network.detach = gate = Gate(MagicMock(ips=["10.244.0.2"]))
    async with gate.holding(sandboxes.set_network("pod", is_attached, ())):
        sandboxes._on_supervisor_exit(runtime.sandboxes["pod"])
    assert not runtime.sandboxes["pod"].record.ready


async def test_a_failed_rollback_does_not_replace_a_cancellation(runtime):
    sandboxes = Sandboxes(runtime, Containers(runtime))
    sandboxes._make = gate = Gate()
    sandboxes._roll_back = AsyncMock(side_effect=OSError("the disk has failed"))
    config = cri.PodSandboxConfig(metadata={"name": "new", "namespace": "default", "uid": "1"})
    with pytest.raises(asyncio.CancelledError):
        async with gate.holding(sandboxes.run(config, "")) as creation:
            creation.cancel()
    assert not runtime.names


@pytest.mark.parametrize(
    ("error", "level"),
    [(StartFailed("no such program"), "INFO"), (WrongState("not ready"), "INFO"), (OSError("disk full"), "ERROR")],
)
async def test_an_abandoned_start_is_logged_as_an_error_only_if_the_node_has_a_problem(runtime, caplog, error, level):
    caplog.set_level("INFO", "knarr")
    containers = Containers(runtime)
    containers._start_locked = AsyncMock(side_effect=error)
    async with runtime.containers["web"].lock:
        call = asyncio.create_task(containers.start("web"))
        await run_ready_tasks()
        call.cancel()
        await asyncio.wait([call])
    await runtime.operations.wait()
    assert [record.levelname for record in caplog.records] == [level]
