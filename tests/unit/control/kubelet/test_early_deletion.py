"""A pod that is deleted while a container starts. The container gets its stop signal, or else it never runs."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.clocks import run_in_virtual_time

from knarr.control.kubelet.config.settings import ContainerGCPolicy
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.worker import PodWorker


@pytest.fixture
def calls_after_deletion(pod, state, sandbox, container, tmp_path):
    """Return a function that deletes a pod at the given second, and lists the runtime's calls as they complete."""

    async def scenario(deleted_at, pull_s, observe_s):
        calls = []
        present = {"sandbox": sandbox()}

        async def observe(uid):
            observed = state(*present.values())
            await asyncio.sleep(observe_s)
            return observed

        async def create(*_):
            await asyncio.sleep(pull_s)
            return "main-0"

        async def call(name, request, timeout_s=None):
            await asyncio.sleep(1)
            calls.append(name)
            if name == "RemovePodSandbox":
                present.clear()
            elif present and name.endswith("Container"):
                present["main"] = container("main", "running" if name == "StartContainer" else "exited")

        node = Node("node", log_root=str(tmp_path / "pods"))
        now = asyncio.get_running_loop().time
        services = MagicMock(now=now, node=node, runtime_name="knarr", dead=ContainerGCPolicy())
        services.runtime.observe = observe
        services.policy_gate = None
        services.runtime.call = call
        services.client = AsyncMock(update_status=AsyncMock(side_effect=lambda changed: changed))
        worker = PodWorker(services, "u1")
        worker._executor._create = create
        worker._unmount = AsyncMock()
        worker.update(pod())
        running = asyncio.create_task(worker.run())
        await asyncio.sleep(deleted_at)
        deleted = pod()
        deleted.metadata.deletionTimestamp.seconds = deleted.metadata.deletionGracePeriodSeconds = 30
        worker.update(deleted)
        await asyncio.sleep(20)
        assert not running.done(), running.exception()
        return calls

    return lambda *times: run_in_virtual_time(scenario(*times))


@pytest.mark.slow
@pytest.mark.parametrize("observe_s", [0.01, 1.3])
def test_no_container_is_killed_together_with_its_sandbox(calls_after_deletion, observe_s):
    histories = {tuple(calls_after_deletion(step / 4, 2, observe_s)) for step in range(1, 20)}
    assert histories == {
        ("StopPodSandbox", "RemovePodSandbox"),
        ("StartContainer", "StopContainer", "StopPodSandbox", "RemovePodSandbox"),
    }


def test_a_slow_pull_does_not_delay_the_deletion(calls_after_deletion):
    assert calls_after_deletion(1, 600, 0.01) == ["StopPodSandbox", "RemovePodSandbox"]
