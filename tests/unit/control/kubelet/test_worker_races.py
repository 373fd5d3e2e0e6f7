"""A pod worker whose calls fail or overlap while its pod is deleted. The tests run in virtual time."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import grpc
import pytest
from support.clocks import run_in_virtual_time

from knarr.control.api import errors, meta
from knarr.control.kubelet.config.settings import ContainerGCPolicy
from knarr.control.kubelet.cri.runtime import RuntimeCallError
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.worker import PodWorker

SIDECAR = {"name": "proxy", "image": "proxy:1", "restartPolicy": "Always"}
WITH_HOOK = {"name": "main", "image": "main:1", "lifecycle": {"preStop": {"sleep": {"seconds": 10}}}}
DOWN = RuntimeCallError("call", grpc.StatusCode.UNAVAILABLE, "the runtime is restarting")


class Host:
    """A worker with a fake runtime, whose changes take a second, and with a fake API server."""

    def __init__(self, state, container, log_root):
        self._state = state
        self._container = container
        self.present = {}
        self.errors = {}
        """The errors with which the next calls fail, by the name of the call."""
        self.stops = []
        """The time, the container and the grace period of each StopContainer call that did not fail."""
        self.clock_offset_s = 0
        self.final_status = None
        services = MagicMock(node=Node("node", log_root=log_root), runtime_name="knarr", dead=ContainerGCPolicy())
        services.now = lambda: 1_000_000 + asyncio.get_running_loop().time() + self.clock_offset_s
        services.runtime.observe = self.observe
        services.runtime.call = self.call
        services.client = self
        services.policy_gate = None
        self.worker = PodWorker(services, "u1")
        self.worker._executor._create = AsyncMock(return_value="main-0")
        self.worker._release = AsyncMock(return_value=True)

    def run(self, pod, present, *steps):
        """Run the worker until it ends. Each step is a time, a function, and the function's arguments."""

        async def scenario():
            self.pod = pod
            self.present = {thing.id: thing for thing in present}
            self.worker.update(pod)
            for step in steps:
                asyncio.get_running_loop().call_later(*step)
            async with asyncio.timeout(600):
                await self.worker.run()

        run_in_virtual_time(scenario())

    def start_deletion(self, grace_s=30):
        self.pod = meta.copy_of(self.pod)
        self.pod.metadata.deletionGracePeriodSeconds = grace_s
        self.pod.metadata.deletionTimestamp.seconds = int(self.worker.services.now()) + grace_s
        self.worker.update(self.pod)

    def _fail_if_due(self, name):
        if self.errors.get(name):
            raise self.errors[name].pop()

    async def observe(self, uid):
        self._fail_if_due("observe")
        observed = self._state(*self.present.values())
        await asyncio.sleep(0.1)
        return observed

    async def call(self, name, request, timeout_s=None):
        self._fail_if_due(name)
        if name == "StopContainer":
            self.stops.append((asyncio.get_running_loop().time(), request.container_id, request.timeout))
        await asyncio.sleep(1)
        if name == "RemovePodSandbox":
            self.present.clear()
        elif self.present and name.endswith("Container"):
            state = "running" if name == "StartContainer" else "exited"
            self.present[request.container_id] = self._container(request.container_id.removesuffix("-0"), state)
        self._fail_if_due(f"reply of {name}")

    async def update_status(self, pod):
        self._fail_if_due("update_status")
        self.pod = pod
        return pod

    async def get(self, *args, **options):
        return self.pod

    async def delete(self, *args, **options):
        self.final_status = self.pod.status
        self.worker.on_deleted()


@pytest.fixture
def host(state, container, tmp_path, monkeypatch):
    monkeypatch.setattr("knarr.control.kubelet.worker.in_thread", lambda *call: asyncio.sleep(1))
    return Host(state, container, str(tmp_path))


@pytest.mark.parametrize("appears_at", [0.05, 0.5], ids=["during the observation", "during the cleanup"])
@pytest.mark.parametrize("failures", [0, 1])
def test_a_sandbox_that_appears_after_its_pod_is_gone_is_removed(host, pod, sandbox, appears_at, failures):
    def appear():
        host.present["s0"] = sandbox()
        host.errors["observe"] = [DOWN] * failures
        host.worker.wake()

    host.run(pod(), [], (0, host.worker.on_deleted), (appears_at, appear))
    assert not host.present


@pytest.mark.parametrize("error", [errors.Conflict, errors.Unavailable, errors.Timeout])
def test_exit_codes_are_stored_before_a_deleted_pod_is_removed(host, pod, sandbox, container, error):
    failures = {"update_status": [error("try again")] * 3}
    host.run(
        pod(), [sandbox(), container("main", "running")], (1, host.start_deletion), (2, host.errors.update, failures)
    )
    assert host.final_status.phase == "Succeeded"
    assert host.final_status.containerStatuses[0].state.terminated.reason == "Completed"


@pytest.mark.parametrize("error", [errors.Forbidden("denied by a policy"), errors.Timeout("the disk is full")])
def test_a_status_that_can_never_be_stored_does_not_block_the_deletion(host, pod, sandbox, container, error):
    host.errors["update_status"] = [error] * 10_000
    host.run(pod(), [sandbox(), container("main", "running")], (1, host.start_deletion))
    assert not host.present


def test_the_worker_survives_a_jump_of_the_clock_while_it_reports(host, pod, sandbox, container):
    async def update_status(changed):
        host.worker.clock_jumped()
        raise errors.Unavailable("try again")

    host.errors["StopContainer"] = [DOWN] * 3
    host.update_status = AsyncMock(side_effect=errors.Unavailable("try again"))
    steps = (1, host.start_deletion), (1.25, setattr, host, "update_status", update_status), (5, host.worker.on_deleted)
    host.run(pod(), [sandbox(), container("main", "running")], *steps)
    assert not host.present


@pytest.mark.parametrize("failing", ["StopContainer", "reply of StopContainer"])
def test_a_sidecar_stops_right_after_a_container_whose_stop_has_failed(host, pod, sandbox, container, failing):
    host.errors[failing] = [DOWN]
    running = [container("proxy", "running"), container("main", "running")]
    host.run(pod(init=[SIDECAR]), [sandbox(), *running], (1, host.start_deletion))
    stopped_at = {name: at for at, name, _ in host.stops}
    assert stopped_at["proxy-0"] - stopped_at["main-0"] == pytest.approx(1, abs=0.5)


def test_a_sidecar_stops_after_a_container_that_was_just_starting(host, pod, sandbox, container):
    host.run(pod(init=[SIDECAR]), [sandbox(), container("proxy", "running")], (0.5, host.start_deletion))
    assert [name for _, name, _ in host.stops] == ["main-0", "proxy-0"]


@pytest.mark.parametrize(("grace_s", "signaled_at"), [(20, 11), (3, 5)])
def test_a_second_stop_waits_for_the_hook_within_its_grace_period(host, pod, sandbox, container, grace_s, signaled_at):
    deletions = (1, host.start_deletion), (2, host.start_deletion, grace_s)
    host.run(pod(WITH_HOOK), [sandbox(), container("main", "running")], *deletions)
    assert round(host.stops[0][0]) == signaled_at


@pytest.mark.parametrize("jump_s", [-3600, 3600])
def test_a_jump_of_the_clock_during_a_stop_does_not_change_the_grace_period(host, pod, sandbox, container, jump_s):
    running = [container("proxy", "running"), container("main", "running")]
    jump = (5, setattr, host, "clock_offset_s", jump_s)
    host.run(pod(WITH_HOOK, init=[SIDECAR]), [sandbox(), *running], (1, host.start_deletion), jump)
    assert [grace_s for _, _, grace_s in host.stops] == [20, 19]


def test_a_post_start_hook_is_recorded_before_its_container_starts(host, pod, sandbox, tmp_path):
    """A kubelet that crashes during the start leaves only that record to tell its successor to run the hook."""
    executor = host.worker._executor
    executor._pod_dir = lambda: tmp_path
    unfinished = {}

    async def call(name, *args, **options):
        unfinished[name] = executor.unfinished_hooks()
        await host.call(name, *args, **options)

    host.worker.services.runtime.call = call
    hooked = pod()
    hooked.spec.containers[0].lifecycle.postStart.sleep.seconds = 1
    host.run(hooked, [sandbox()], (10, host.start_deletion))
    assert (unfinished["StartContainer"], unfinished["StopContainer"]) == ({"main"}, set())
