"""One node: a real kubelet, a simulated runtime, and the record of what its containers have done."""

import asyncio
import math
import signal
from collections import defaultdict
from contextlib import suppress

from sim.cluster.kubelets import invariants
from sim.cluster.kubelets.runs import Run
from sim.runtime.daemon import SimulatedRuntime
from sim.runtime.processes import Observer
from sim.runtime.programs import Program
from sim.world.calls import Unreliable

from knarr.control.kubelet import main as kubelet
from knarr.control.kubelet.decisions.state import POD_NAME, POD_UID

CHANGING_CALLS = ("Run", "Create", "Start", "Stop", "Remove", "UpdateContainer")
"""The prefixes of the CRI calls that change a pod."""


class Node(Observer):
    """Starts the processes of a node, and checks the invariants whenever something happens to a container."""

    def __init__(self, world, plane, number):
        self.world = world
        self.plane = plane
        self.history = plane.history
        self.name = f"node-{number}"
        self.root = world.directory / self.name / "kubelet"
        self.runs = {}
        """All runs so far, by the ID of the container."""
        self.runs_of = defaultdict(list)
        """The same runs, by the UID of the pod."""
        self.mounts = set()
        self.short_of_memory_since = math.inf
        self.short_of_memory_until = 0.0
        self.before_change = lambda node, uid: 0.0
        """Called before each CRI call that changes a pod. It returns for how many seconds to hold the call back."""
        self.after_start = lambda node, run: None
        self.after_exit = lambda node, uid: None
        self.abandoned_starts = set()
        """The IDs of the containers whose StartContainer call has lost its client."""
        self.runtime = SimulatedRuntime(
            world.directory / self.name, observer=self, delay=world.faults.delay, pod_cidr=f"10.244.{number}.0/24"
        )
        self.daemon = world.spawn(
            f"runtime-{number}", lambda: self.runtime.serve(lambda servicer: _Calls(self, servicer))
        )
        plane.start_component(
            self.name,
            kubelet,
            f"--node-name={self.name}",
            f"--root-dir={self.root}",
            f"--runtime-endpoint={self.runtime.endpoint}",
            f"--pod-cidr={self.runtime.config.pod_cidr}",
            "--eviction-pressure-transition-period=1s",
        )
        self.kubelet = plane.components[-1]
        self.history.observers.append(self._on_write)

    def running(self):
        """Return the runs that have not exited."""
        return [run for run in self.runs.values() if run.is_running]

    def may_have_evicted(self):
        """Return whether the node has ever been short of memory."""
        return self.short_of_memory_since <= self.world.now

    def has_stalled(self):
        """Return whether any kubelet of this node has stalled."""
        return any(process.stalled_until for process in self.world.processes if process.name == self.name)

    def _report(self, subject, problems):
        for problem in problems:
            self.world.fail(f"{subject} {problem}")

    def _on_write(self, write):
        if write.kind == "Pod" and write.call and write.call.peer.name == self.name:
            self._report(f"{write}, and", invariants.of_write(self, write))

    def spawned(self, process):
        pod = self.history.versions(process.config.labels[POD_UID])[-1]
        run = Run(process, pod, self.world.now, process.record.id in self.abandoned_starts, self.kubelet.process)
        self.world.note(f"{run} starts")
        self.world.count("container restart" if run.attempt else "container start")
        self._report(run, invariants.of_start(self, run))
        self.runs[run.id] = run
        self.runs_of[run.uid].append(run)
        self.after_start(self, run)

    def signaled(self, process, number):
        run = self.runs[process.record.id]
        self.world.note(f"{run} gets {signal.Signals(number).name}")
        self.world.count(f"container gets {signal.Signals(number).name}")
        self._report(run, invariants.of_signal(self, run, number))
        run.terminated_at = run.terminated_at or self.world.now

    def exited(self, process):
        run = self.runs[process.record.id]
        run.exited_at = self.world.now
        self.world.note(f"{run} exits with {run.exit_code}")
        self._report(run, invariants.of_volumes(self, run))
        self.after_exit(self, run.uid)

    def executing(self, process, command):
        run = self.runs[process.record.id]
        [name] = command
        fails = self.world.now < run.failing.get(name, 0)
        takes_s = self.world.random.choice([0, 0.3] if name.endswith("Probe") else [0, 0.3, 1.5])
        results = run.failed if fails else run.passed
        if name not in results:
            self.world.note(f"{name} of {run} {'fails' if fails else 'succeeds'} in {takes_s} s")
        results[name] = min(results.get(name, math.inf), self.world.now + takes_s)
        return Program(takes_s, code=int(fails)).command


class _Calls(Unreliable):
    """Traces the calls that change a pod, and lets the node aim faults at them."""

    def __init__(self, node, servicer):
        super().__init__(node.world, servicer, self._describe_change)
        self._node = node
        self._held = {}
        """An event that releases the call which is being held back, by the UID of its pod."""

    def _target(self, method, request):
        """Return the config of the sandbox or container that a call changes, or None."""
        if not method.startswith(CHANGING_CALLS) or method == "RuntimeConfig":
            return None
        if hasattr(request, "config"):
            return request.config
        state = self._node.runtime.state
        if hasattr(request, "container_id"):
            found = state.containers.get(request.container_id)
        else:
            found = state.sandboxes.get(request.pod_sandbox_id)
        return found and found.record.message

    def _describe_change(self, method, request):
        if config := self._target(method, request):
            pod = f"{config.labels[POD_NAME]}#{config.labels[POD_UID][:4]}"
            grace = f" within {request.timeout} s" if method == "StopContainer" else ""
            return f"{method} {pod}/{config.metadata.name}.{config.metadata.attempt}{grace}"
        return None

    async def _hold(self, uid):
        """Perhaps hold a call back. It then usually takes effect just before the pod's next call, if that comes."""
        if uid in self._held:
            if self._world.random.random() < 0.8:
                self._held[uid].set()
                await asyncio.sleep(0.02)
        elif seconds := self._node.before_change(self._node, uid):
            self._held[uid] = asyncio.Event()
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._held[uid].wait()
            finally:
                del self._held[uid]

    async def _serve(self, method, request, context):
        if config := self._target(method, request):
            await self._hold(config.labels[POD_UID])
        try:
            return await super()._serve(method, request, context)
        except asyncio.CancelledError:
            if method == "StartContainer":
                self._node.abandoned_starts.add(request.container_id)
            raise
