"""Stops a node's pods gracefully through CRI, honoring their preStop hooks and grace periods.

This works without the API server. The kubelet must be stopped first, or it would restart the containers.
"""

import asyncio
import json
import signal
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AsyncExitStack, ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import grpc

from knarr.concurrency.tasks import gather, race
from knarr.concurrency.timeouts import finite_or_none
from knarr.containers import stop_plan
from knarr.ctl.local.host.converge import Reporter
from knarr.linux import resolver
from knarr.network.cluster_addresses import addresses_for
from knarr.network.kernel_addresses import Addresses
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri.runtime_pb2_grpc import RuntimeServiceStub
from knarr.rpc.serving import open_channel

CALL_TIMEOUT_S = 30.0
"""The timeout of a CRI call, besides any grace period."""
FIRST_REPORT_S = 1.0
REPORT_INTERVAL_S = 10.0
POLL_S = 0.5
NAMES_MAX = 8
"""The maximum number of pods listed in a progress message."""
KILLED = 128 + signal.SIGKILL


Stop = Callable[[], Coroutine[Any, Any, None]]


@dataclass(frozen=True)
class NodeRuntime:
    """A connection to a node's runtime. ``host_netns`` is set if the node has its own network namespace."""

    stub: RuntimeServiceStub
    host_netns: Path | None
    addresses: Addresses

    async def running_pods(self, report: Reporter) -> list[RunningPod]:
        """Return the pods that have running containers. If the runtime fails, report that and return an empty list."""
        running = cri.ContainerFilter(state=cri.ContainerStateValue(state=cri.CONTAINER_RUNNING))
        try:
            sandboxes = await self.stub.ListPodSandbox(cri.ListPodSandboxRequest(), timeout=CALL_TIMEOUT_S)
            listed = await self.stub.ListContainers(cri.ListContainersRequest(filter=running), timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as err:
            report(f"cannot stop the pods gracefully: {err.details()}")
            return []
        containers = defaultdict(list)
        for container in listed.containers:
            containers[container.pod_sandbox_id].append(container)
        return [RunningPod(self, item, containers[item.id]) for item in sandboxes.items if item.id in containers]


async def connect(stack: AsyncExitStack, endpoint: str, host_netns: Path | None = None, table: str = "") -> NodeRuntime:
    """Connect to a runtime until ``stack`` closes."""
    return NodeRuntime(
        RuntimeServiceStub(await stack.enter_async_context(open_channel(endpoint))), host_netns, addresses_for(table)
    )


class RunningPod:
    """A sandbox and its running containers."""

    def __init__(self, runtime: NodeRuntime, sandbox: cri.PodSandbox, containers: Sequence[cri.Container]) -> None:
        self._runtime = runtime
        self.sandbox = sandbox
        self._containers = containers
        self._exited = {container.metadata.name: asyncio.Event() for container in containers}
        self.name = f"pod {sandbox.metadata.namespace}/{sandbox.metadata.name}"

    async def stop(self, timeout_s: float, report: Reporter) -> None:
        """Stop all containers, with grace periods of at most ``timeout_s``. Failures and kills are reported."""
        await gather([self._stop(container, timeout_s, report) for container in self._containers])

    async def wait(self, stopping: asyncio.Future[Any]) -> None:
        """Wait until the pod's containers have exited, or the future ``stopping`` is done."""
        with suppress(grpc.aio.AioRpcError):  # it was removed when it exited
            for container in self._containers:
                while not stopping.done() and (await self._status(container)).status.state == cri.CONTAINER_RUNNING:
                    await asyncio.wait([stopping], timeout=POLL_S)

    async def _stop(self, container: cri.Container, timeout_s: float, report: Reporter) -> None:
        name = f"container {container.metadata.name} of {self.name}"
        plan = stop_plan.read(container.annotations, self.sandbox.annotations)
        try:
            if reason := await self._execute(container, plan, timeout_s, lambda text: report(f"{name}: {text}")):
                report(f"killed {name}: {reason}")
        except grpc.aio.AioRpcError as err:
            report(f"cannot stop {name} gracefully: {err.details()}")
        finally:
            self._exited[container.metadata.name].set()

    async def _execute(
        self, container: cri.Container, plan: stop_plan.StopPlan, timeout_s: float, warn: Reporter
    ) -> str:
        """Stop a container. Returns the reason why it had to be killed, or an empty string."""
        grace_s = min(plan["grace_s"], timeout_s)
        started_at = time.monotonic()
        if not grace_s:
            await self._stop_container(container, 0)
            return ""
        with suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                if "hook" in plan and (failure := await self._run_hook(container, plan["hook"], grace_s)):
                    warn(f"its preStop hook failed: {failure}")
                for earlier in self._exited.keys() & plan.get("after", ()):
                    await self._exited[earlier].wait()
        status = await self._status(container)
        if (number := _stop_signal(status)) and stop_plan.is_wait_pointless(plan, _pid(status), number):
            await self._stop_container(container, 0)
            return f"its only process does not handle {number.name}"
        remaining_s = stop_plan.remaining_grace_s(grace_s, time.monotonic() - started_at)
        await self._stop_container(container, max(round(remaining_s), 1))
        if (await self._status(container)).status.exit_code != KILLED:
            return ""
        remedy = "; 'ctl down --timeout' allows more" if grace_s < plan["grace_s"] else ", its grace period"
        return f"it did not exit within {grace_s:g} s{remedy}"

    async def _run_hook(self, container: cri.Container, hook: stop_plan.PreStop, grace_s: float) -> str:
        """Run a preStop hook. Returns an error message, or an empty string on success."""
        try:
            if "command" in hook:
                result = await self._runtime.stub.ExecSync(
                    cri.ExecSyncRequest(container_id=container.id, cmd=hook["command"])
                )
                return f"exit code {result.exit_code}" if result.exit_code else ""
            if "url" in hook:
                await in_daemon_thread(lambda: self._send_request(hook, grace_s))
            await asyncio.sleep(hook.get("sleep_s", 0))
        except grpc.aio.AioRpcError as err:
            return str(err.details())
        except (OSError, ValueError) as err:
            return str(err)
        return ""

    def _send_request(self, hook: stop_plan.PreStop, timeout_s: float) -> None:
        with ExitStack() as stack:
            host = urlsplit(hook["url"]).hostname or ""
            if self._runtime.host_netns and (host == "localhost" or resolver.is_local(host)):
                stack.enter_context(self._runtime.addresses.entered(self._runtime.host_netns))
            stop_plan.send_request(hook, timeout_s, self._runtime.addresses.locate)

    async def _status(self, container: cri.Container) -> cri.ContainerStatusResponse:
        request = cri.ContainerStatusRequest(container_id=container.id, verbose=True)
        response: cri.ContainerStatusResponse = await self._runtime.stub.ContainerStatus(
            request, timeout=CALL_TIMEOUT_S
        )
        return response

    async def _stop_container(self, container: cri.Container, grace_s: int) -> None:
        request = cri.StopContainerRequest(container_id=container.id, timeout=grace_s)
        await self._runtime.stub.StopContainer(request, timeout=finite_or_none(grace_s + CALL_TIMEOUT_S))


def _stop_signal(response: cri.ContainerStatusResponse) -> signal.Signals | None:
    """Return the container's stop signal, or None if it is unreported or is a real-time signal."""
    return signal.Signals.__members__.get(cri.Signal.Name(response.status.stop_signal).removeprefix("SIGNAL_"))


def _pid(response: cri.ContainerStatusResponse) -> int:
    """Return the pid of the container's main process, or 0 if the runtime does not report it."""
    with suppress(ValueError, KeyError, TypeError):
        return int(json.loads(response.info.get("info", ""))["pid"])
    return 0


def in_daemon_thread(work: Callable[[], object]) -> asyncio.Future[object]:
    """Run ``work`` in a daemon thread.

    Unlike with ``asyncio.to_thread``, the program can exit while the thread runs.
    """
    future: Future[object] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as err:
            future.set_exception(err)

    future.set_running_or_notify_cancel()
    threading.Thread(target=run, name="stop", daemon=True).start()
    return asyncio.wrap_future(future)


async def run_stops(stops: Mapping[str, Stop], timeout_s: float, report: Reporter) -> bool:
    """Run the named stop operations concurrently, and periodically report which are still pending.

    The first Ctrl-C only prints a warning. A second Ctrl-C cancels the operations, and makes this function return
    False.
    """
    loop = asyncio.get_running_loop()
    interrupted = asyncio.Event()
    pending = sorted(stops)
    deadline = time.monotonic() + timeout_s
    interrupts = 0

    def describe() -> str:
        more = f" and {len(pending) - NAMES_MAX} more" if len(pending) > NAMES_MAX else ""
        return f"waiting up to {max(deadline - time.monotonic(), 1):.0f} s for {', '.join(pending[:NAMES_MAX])}{more}"

    def on_interrupt() -> None:
        nonlocal interrupts
        interrupts += 1
        if interrupts == 1:
            report(f"{describe()}; press Ctrl-C again to kill them, which may lose data")
        else:
            interrupted.set()

    async def stop(name: str) -> None:
        await stops[name]()
        pending.remove(name)

    async def stop_all() -> None:
        await gather([stop(name) for name in stops])

    async def remind() -> None:
        await asyncio.sleep(FIRST_REPORT_S)
        while True:
            if pending:
                report(f"{describe()}; press Ctrl-C twice to kill them")
            await asyncio.sleep(REPORT_INTERVAL_S)

    previous = signal.getsignal(signal.SIGINT)
    loop.add_signal_handler(signal.SIGINT, on_interrupt)
    try:
        await race(stop_all(), interrupted.wait(), remind())
        return not pending
    finally:
        loop.remove_signal_handler(signal.SIGINT)
        signal.signal(signal.SIGINT, previous)
