"""A fake container runtime: it runs nothing, but records what the kubelet requests and reports it as done."""

import asyncio
import re
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import count

from knarr.control.kubelet.decisions.actions import (
    Action,
    FinishPod,
    PullImage,
    RemoveContainer,
    RemoveSandbox,
    ResizeContainer,
    ResizePod,
    RunSandbox,
    StartContainer,
    StopContainer,
    StopSandbox,
)
from knarr.control.kubelet.decisions.plan import spec_hash
from knarr.control.kubelet.decisions.qos import limits_of
from knarr.control.kubelet.decisions.restart import is_sidecar
from knarr.control.kubelet.decisions.state import Container, PodRuntime, Sandbox, State, pod_runtime
from knarr.control.kubelet.execute import Executor
from knarr.control.kubelet.pod_volumes import PodVolumes
from knarr.control.kubelet.probing.probes import Prober, ProbeResult
from knarr.control.kubelet.shared_state import PodState
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

NAME = "hollow"
VERSION = "1"
FOREVER = re.compile(r"\b(while|until|infinity)\b")
SLEEP = re.compile(r"\bsleep (\d+(?:\.\d+)?)")
EXIT = re.compile(r"\bexit (\d+)")


class HollowRuntime:
    """An in-memory container runtime for one node. ``addresses`` is the pool of pod IPs."""

    def __init__(self, addresses: Iterable[str]) -> None:
        self._free = iter(addresses)
        self._returned: list[str] = []
        self._pods: dict[str, PodRuntime] = {}
        self._ids = count(1)

    async def version(self) -> cri.VersionResponse:
        """Return the fake runtime's name and version."""
        return cri.VersionResponse(runtime_name=NAME, runtime_version=VERSION)

    async def status(self) -> cri.StatusResponse:
        """Report that the runtime is healthy."""
        return cri.StatusResponse()

    async def call(self, name: str, request: object, timeout_s: float | None = None) -> None:
        """Ignore a CRI call. The only expected call sets the pod CIDR, which a hollow node already knows."""

    async def observe(self, uid: str) -> PodRuntime:
        """The sandboxes and containers of a pod."""
        return self._pods.get(uid) or PodRuntime(uid)

    def run_sandbox(self, uid: str, attempt: int) -> None:
        """Create a sandbox for a pod."""
        address = self._returned.pop() if self._returned else next(self._free, "")
        ips = (address,) if address else ()
        self._pods[uid] = PodRuntime(uid, sandboxes=(Sandbox(f"{uid}-{attempt}", attempt, True, time.time(), ips),))

    def put(self, uid: str, container: Container) -> None:
        """Add a container to a pod, or update the container's state."""
        if (pod := self._pods.get(uid)) is not None:
            others = [other for other in pod.containers if other.id != container.id]
            self._pods[uid] = pod_runtime(uid, pod.sandboxes, [*others, container])

    def find(self, uid: str, container_id: str) -> Container | None:
        """Return a pod's container by ID, or None if it does not exist."""
        pod = self._pods.get(uid)
        return (
            next((container for container in pod.containers if container.id == container_id), None)
            if pod is not None
            else None
        )

    def stop_sandbox(self, uid: str) -> None:
        """Release a pod's address, and keep the records of its containers."""
        if (pod := self._pods.get(uid)) is not None:
            self._returned += [ip for sandbox in pod.sandboxes if sandbox.ready for ip in sandbox.ips]
            self._pods[uid] = replace(pod, sandboxes=tuple(replace(sandbox, ready=False) for sandbox in pod.sandboxes))

    def remove(self, uid: str, container_id: str = "") -> None:
        """Remove a container, or the whole pod if ``container_id`` is empty."""
        if container_id and (pod := self._pods.get(uid)) is not None:
            self._pods[uid] = replace(
                pod, containers=tuple(container for container in pod.containers if container.id != container_id)
            )
        elif not container_id:
            self.stop_sandbox(uid)
            self._pods.pop(uid, None)

    def new_id(self) -> str:
        """Generate a container ID."""
        return f"{next(self._ids):064x}"


class HollowVolumes(PodVolumes):
    """A stub for the volumes of a hollow pod, which has no files."""

    async def keep_updated(self) -> None:
        """Do nothing, because simulated volumes have no files to update."""


class HollowExecutor(Executor):
    """Applies a pod's actions to the in-memory runtime. ``changed`` is called when a container exits."""

    def __init__(self, subject: PodState, runtime: HollowRuntime, changed: Callable[[], None]) -> None:
        super().__init__(subject)
        self.volumes = HollowVolumes(subject)
        self._hollow = runtime
        self._changed = changed

    async def execute(self, action: Action) -> None:
        """Execute ``action``. Raises ApiError."""
        uid = self.subject.uid
        hollow = self._hollow
        match action:
            case RunSandbox():
                hollow.remove(uid)
                hollow.run_sandbox(uid, action.attempt)
            case StartContainer():
                self._begin(action)
            case ResizeContainer():
                if (known := hollow.find(uid, action.id)) is not None:
                    hollow.put(uid, replace(known, limits=action.limits))
            case ResizePod():
                self.subject.pod_limits = action.limits
            case StopContainer():
                self._end(action.id, 0)
            case RemoveContainer():
                hollow.remove(uid, action.id)
            case StopSandbox():
                hollow.stop_sandbox(uid)
            case RemoveSandbox():
                hollow.remove(uid)
            case FinishPod():
                await self._finish()
            case PullImage():
                pass  # every image is present

    def _begin(self, action: StartContainer) -> None:
        spec = self._spec(action.name)
        now = time.time()
        container = Container(
            id=self._hollow.new_id(),
            name=spec.name,
            attempt=action.attempt,
            sandbox_id=action.sandbox_id,
            state=State.RUNNING,
            created_s=now,
            started_s=now,
            image=spec.image,
            image_ref=spec.image,
            spec_hash=spec_hash(spec),
            backoff_s=action.backoff_s,
            limits=limits_of(spec, self._pod().spec.resources.limits),
            cycle=action.cycle,
        )
        self._hollow.put(self.subject.uid, container)
        if (outcome := simulated_exit(self._pod(), spec)) is not None:
            asyncio.get_running_loop().call_later(outcome[0], self._end, container.id, outcome[1])

    def _end(self, container_id: str, code: int) -> None:
        known = self._hollow.find(self.subject.uid, container_id)
        if known is not None and known.running:
            exited = replace(known, state=State.EXITED, finished_s=time.time(), exit_code=code)
            self._hollow.put(self.subject.uid, exited)
            self._changed()


class HollowProber(Prober):
    """A simulated prober, whose probes all pass on the first attempt and are not repeated."""

    async def _run_probe(self, spec: core.Container, container: Container, ip: str, probe: core.Probe) -> ProbeResult:
        return ProbeResult(True)

    async def _follow(self, spec: core.Container, container: Container, ip: str, kind: str, probe: core.Probe) -> None:
        await asyncio.sleep(probe.initialDelaySeconds)
        self._report(spec, kind, ProbeResult(True))
        if kind == "Readiness":
            self._set(container, ready=True)


def addresses_in(first: int, number: int) -> Iterator[str]:
    """``number`` IPv4 addresses starting at ``first``, as strings."""
    return (".".join(map(str, at.to_bytes(4, "big"))) for at in range(first, first + number))


def simulated_exit(pod: core.Pod, spec: core.Container) -> tuple[float, int] | None:
    """Return a simulated container's run time in seconds and its exit code, or None if it runs until stopped.

    Both values are read from the command, as in ``sh -c "sleep 5; exit 1"``. If the command contains neither ``sleep``
    nor ``exit``, then run-to-completion containers succeed immediately, and all others run forever.
    """
    text = " ".join((*spec.command, *spec.args))
    if FOREVER.search(text) or is_sidecar(spec):
        return None
    sleeps = SLEEP.findall(text)
    exits = EXIT.findall(text)
    completes = (spec.restartPolicy or pod.spec.restartPolicy) in ("Never", "OnFailure") or any(
        spec.name == init.name for init in pod.spec.initContainers
    )
    if not (completes or sleeps or exits):
        return None
    return sum(map(float, sleeps)), int(exits[-1]) % 256 if exits else 0
