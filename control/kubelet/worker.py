"""The pod worker, the reconcile loop of one pod: observe the runtime, plan, start actions, report the status.

Actions run in tasks of their own, so the loop can react to a shorter grace period while a container is still stopping.
An action does not start while another one with the same key runs. It also does not start in a round that observed the
runtime before that other action finished, because the observation is stale.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path

from knarr.concurrency import progress
from knarr.concurrency.backoff import Backoff
from knarr.concurrency.tasks import TaskGroup, in_thread
from knarr.control.api import meta
from knarr.control.api.pods.waiting import FAILED_MOUNT, POST_START_ERROR
from knarr.control.client import errors
from knarr.control.kubelet.cri import cgroups
from knarr.control.kubelet.cri.images import ImagePullError
from knarr.control.kubelet.cri.runtime import RuntimeCallError
from knarr.control.kubelet.cri.spans import pod_uid
from knarr.control.kubelet.decisions import qos
from knarr.control.kubelet.decisions.actions import (
    Action,
    FinishPod,
    PullImage,
    RemoveSandbox,
    ResizeContainer,
    ResizePod,
    RunSandbox,
    StartContainer,
    StopContainer,
    StopSandbox,
)
from knarr.control.kubelet.decisions.container_statuses import IMAGE_BACKOFF_SHOWS_AFTER_S
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.decisions.plan import (
    EVICTED,
    Eviction,
    Failure,
    View,
    before_hooks,
    deadline_passed,
    is_terminal,
    plan_pod,
    should_discard,
    specs,
    stop_order,
)
from knarr.control.kubelet.decisions.podstatus import pod_status
from knarr.control.kubelet.decisions.resize import PendingResize, requests_more
from knarr.control.kubelet.decisions.state import Limits, PodRuntime
from knarr.control.kubelet.execute import Executor
from knarr.control.kubelet.logs.paths import remove_logs
from knarr.control.kubelet.logs.termination_message import termination_message
from knarr.control.kubelet.pod_volumes import MountError, affects_volumes
from knarr.control.kubelet.probing.hooks import HookFailed
from knarr.control.kubelet.probing.probes import Prober
from knarr.control.kubelet.resizing import sync_cpu_weight
from knarr.control.kubelet.shared_state import PodState, Services
from knarr.control.kubelet.status_writer import StatusWriter
from knarr.control.kubelet.storage.csi.mounter import DriverError
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.storage import full_disk

log = logging.getLogger(__name__)

RETRY_S = 1.0
RETRIES = Backoff(RETRY_S, 10.0)
"""The delays between attempts at an action that fails."""
RESIZE_RETRY_S = 30.0
"""The interval between retries of a pending resize, in seconds."""
REPLACEMENT_S = 1.0
"""How long status updates are held back while a container is replaced after a spec change, in seconds."""
RESIZE_CONDITIONS = ("PodResizePending", "PodResizeInProgress")
FORCED_GRACE_S = 1
FINAL_REPORT_S = 180.0
"""The maximum number of seconds to delay a deleted pod's cleanup while its final status cannot be stored.

The wait is limited because, on a full disk, the status cannot be stored until the cleanup has freed space.
"""


class PodWorker:
    """Runs one pod until it is gone from both the API and the runtime."""

    def __init__(self, services: Services, uid: str) -> None:
        self.services = services
        self.uid = uid
        self.subject = PodState(services, uid)
        self._executor = Executor(self.subject)
        self._forced = False
        self._wake = asyncio.Event()
        self._busy: set[tuple[str, ...]] = set()
        # Per action: how often it ran since the runtime's state last changed, and when it may run again.
        self._tried: dict[Action, tuple[int, float]] = {}
        self._failures: dict[str, Failure] = {}
        self._delays: dict[str, float] = {}
        self._prober = Prober(services.runtime, services.http, self.wake, self._record_probe_event, self._warn_probe)
        self._eviction: Eviction | None = None
        self._status = StatusWriter(self.subject, self._store_pod, self.wake)
        self._report_deadline: float | None = None
        self.is_refused = False
        self._discard = False
        self._unmounted = False
        self._resize_error = ""
        self._is_resized = False
        """Whether the pod has a resize for which the ResizeCompleted event is still outstanding."""
        self._resize_stage = ""
        """The stage of that resize that was last reported as an event: Started, Deferred or Infeasible."""
        self._resized: dict[str, Limits] = {}
        self._replaced: set[str] = set()
        self.admit_resize: Callable[[core.Pod], PendingResize | None] = lambda pod: None
        """A callback that returns the reason why the node cannot grant a pod's resize, or None."""
        self.disk_released = asyncio.Event()
        """An event that is set once the pod no longer uses any disk space on the node."""

    # -- notifications -------------------------------------------------------------------------------------------

    def update(self, pod: core.Pod) -> None:
        """Store a version of the pod from the API, unless a newer one is known."""
        if self._accept(pod):
            self.wake()

    def _accept(self, pod: core.Pod) -> bool:
        old = self.subject.pod
        if not self.subject.accept(pod):
            return False
        if old is not None and affects_volumes(old, pod):
            self._executor.volumes.update_soon()
            if _resources_of(old) != _resources_of(pod):
                self._is_resized = True
                self._resize_stage = ""
            images = {spec.name: spec.image for spec in specs(old)}
            for spec in specs(pod):
                if images.get(spec.name) != spec.image:  # the back-off after a failed pull belongs to the old image
                    self._failures.pop(spec.name, None)
        return True

    def on_deleted(self) -> None:
        """Handle the removal of the pod from the API server."""
        self._forced = self.subject.pod is not None
        self.subject.pod = None
        self.wake()

    def wake(self) -> None:
        """Request another reconciliation of the pod."""
        self._wake.set()

    def clock_jumped(self) -> None:
        """Drop the delays that were computed before the clock jumped, and refresh the pod's tokens."""
        self._tried.clear()
        self._failures.clear()
        self._executor.volumes.update_soon(repeats=True)
        self.wake()

    def evict(self, eviction: Eviction) -> None:
        """Stop the pod permanently: its phase becomes Failed, and its logs and files are removed."""
        if self._eviction is None:
            self.subject.event("Warning", eviction.reason, eviction.message)
            log.info("evicting pod", extra={"pod": self.subject.key, "reason": eviction.message})
            self._eviction = eviction
            self.wake()

    def refuse(self, message: str, reason: str = EVICTED) -> None:
        """Reject a new pod before any of its containers start."""
        self.evict(Eviction(message, reason=reason))
        self._eviction = Eviction(f"Pod was rejected: {message}", reason=reason)
        self.is_refused = True

    def discard(self) -> None:
        """Free the pod's disk space, logs included, once the pod has terminated."""
        self._discard = True
        self.wake()

    @property
    def probe_results(self) -> Mapping[tuple[str, str, str], int]:
        """The number of probe results by (container, probe kind, result)."""
        return self._prober.result_counts

    @property
    def is_over(self) -> bool:
        """Whether the pod's phase is Succeeded or Failed."""
        return self.subject.pod is not None and is_terminal(self.subject.pod)

    @property
    def is_active(self) -> bool:
        """True if the pod runs or will run, and is neither deleted nor evicted."""
        pod = self.subject.pod
        return pod is not None and not meta.is_deleting(pod) and not is_terminal(pod) and self._eviction is None

    # -- the loop ------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Reconcile the pod until it is gone, and then clean up. An unexpected exception stops the whole kubelet."""
        pod_uid.set(self.uid)
        while True:
            await self._reconcile()
            while not await self._release():  # noqa: ASYNC110 - a driver does not announce its recovery
                await asyncio.sleep(RETRY_S)
            await in_thread(self._clean)
            self.disk_released.set()
            if not self._wake.is_set():  # otherwise a call of an earlier kubelet may have created a sandbox meanwhile
                return

    async def _reconcile(self) -> None:
        async with TaskGroup() as tasks:
            refreshing = tasks.create_task(self._executor.volumes.keep_updated(), name="refresh-volumes")
            wake_at: float | None = None
            while wake_at is not None or not self._is_finished():
                await self._sleep(wake_at)
                with progress.Step("a pod worker"):
                    wake_at = await self._round(tasks)
            self._prober.stop()
            refreshing.cancel()

    def _is_finished(self) -> bool:
        runtime = self.subject.runtime
        is_current = not self._busy and not self._wake.is_set()  # nothing has happened since the observation began
        return self.subject.pod is None and runtime is not None and runtime.empty and is_current

    async def _sleep(self, wake_at: float | None) -> None:
        delay = None if wake_at is None else max(0.0, wake_at - self.services.now())
        try:
            async with asyncio.timeout(delay):
                await self._wake.wait()
        except TimeoutError:
            pass
        self._wake.clear()

    async def _round(self, tasks: TaskGroup) -> float | None:
        """Reconcile the pod once, and return the time at which to reconcile again, if any."""
        stale = set(self._busy)
        launched = self._executor.launches.finished
        try:
            runtime = await self._observe()
        except RuntimeCallError as err:
            log.debug("runtime is not responding", extra={"pod": self.subject.key, "cause": str(err)})
            return self.services.now() + RETRY_S
        now = self.services.now()  # not earlier, or an exit could lie in the future and look like a back-off
        if runtime != self.subject.runtime:
            self._tried.clear()
        is_inherited = self.subject.runtime is None and any(container.running for container in runtime.containers)
        self.subject.runtime, pod = runtime, self.subject.pod
        if is_inherited:  # the tokens of an earlier kubelet may have expired
            self._executor.volumes.update_soon(repeats=True)
        self._executor.note_exits(runtime)
        is_ending = pod is None or not self.is_active or deadline_passed(pod, now)
        if pod is not None and not is_ending:
            starting = {key[1] for key in stale | self._busy if key[0] == "start"}
            runtime = before_hooks(pod, runtime, starting | self._executor.unfinished_hooks(), self._replaced)
        self._sync_probes(pod, runtime, tasks)
        refusal = self.admit_resize(pod) if pod is not None and requests_more(pod) else None
        self.subject.is_resize_refused = refusal is not None
        sync_cpu_weight(self.subject)
        view = replace(self._view(), refusal=refusal)
        is_done = pod is not None and runtime.empty and should_discard(pod, view) and is_terminal(pod)
        if is_done and not self.disk_released.is_set() and await self._release():
            await in_thread(self._clean)
            self.disk_released.set()
        if pod is not None and is_terminal(pod) and not any(container.running for container in runtime.containers):
            await self._unmount()
        plan = plan_pod(pod, runtime, view, now)
        stopping = [action.id for action in plan.actions if isinstance(action, StopSandbox | RemoveSandbox)]
        if pod is not None and is_ending:  # a sidecar must also wait for a container that is just starting
            stopping += [c.sandbox_id for c in runtime.containers if c.running and c.name in stop_order(pod)]
        if stopping and not self._executor.launches.close(stopping, launched):
            return now + RETRY_S  # no status is reported either, because it would say that the pod has terminated
        if not any(isinstance(action, ResizeContainer | ResizePod) for action in plan.actions):
            self._resize_error = ""
        idle = [action for action in plan.actions if action.key not in stale | self._busy]
        # Report before destroying: afterwards the containers' exit codes are lost.
        destroys = any(isinstance(action, RemoveSandbox | FinishPod) for action in idle)
        if pod is not None and destroys and not await self._report(pod, runtime, view, now) and self._may_wait(pod):
            return now + RETRY_S
        fresh = [action for action in idle if self._may_try(action, now)]
        for action in fresh:
            self._busy.add(action.key)
            tasks.create_task(self._perform(action), name=" ".join(action.key))
        replacements = self._replacement_deadlines(runtime, stale | self._busy, now)
        retry_times = [*replacements, *(self._tried[action][1] for action in idle if action not in fresh)]
        if pod is not None and not destroys and not replacements:
            await self._report(pod, runtime, view, now)
        if refusal is not None:
            retry_times.append(now + RESIZE_RETRY_S)
        return self._earliest([*retry_times, *([] if plan.wake_at is None else [plan.wake_at])], now)

    def _may_wait(self, pod: core.Pod) -> bool:
        """Whether a deleted pod's cleanup may wait for a retry of its status update. An eviction is too urgent."""
        if not meta.is_deleting(pod) or (self._eviction is not None and not self.is_refused):
            return False
        now = asyncio.get_running_loop().time()
        self._report_deadline = self._report_deadline or now + FINAL_REPORT_S
        return now < self._report_deadline

    def _replacement_deadlines(self, runtime: PodRuntime, busy: set[tuple[str, ...]], now: float) -> list[float]:
        """Return the times until which status updates are held back for containers that are being replaced.

        Kubernetes' kubelet reports no status between the stop and the restart, so clients expect the pod to stay ready.
        The wait is limited because the restart may have to pull an image.
        """
        replaced = [c for c in runtime.containers if c.id in self._replaced and ("start", c.name) in busy]
        return [deadline for c in replaced if (deadline := c.finished_s + REPLACEMENT_S) > now]

    def _view(self) -> View:
        dead = self.services.dead
        return View(
            self._prober.results,
            self._failures,
            self._eviction,
            self._discard,
            resize_error=self._resize_error,
            resized=self._resized,
            pod_limits=self.subject.pod_limits,
            replaced=self._replaced,
            dead_containers_max=dead.per_container,
            retention_s=dead.age_min_s,
        )

    def _may_try(self, action: Action, now: float) -> bool:
        """Return whether an action may run now, and count the attempt.

        Repeated attempts back off, so that a faulty runtime cannot cause a busy loop.
        """
        times, retry_at = self._tried.get(action, (0, 0.0))
        if now < retry_at:
            return False
        self._tried[action] = (times + 1, now + RETRIES.delay_s(times + 1))
        return True

    async def _observe(self) -> PodRuntime:
        runtime = await self.services.runtime.observe(self.uid)
        exited = [c for c in runtime.containers if c.over and c.message_path and not c.message]
        if exited:
            messages = await asyncio.to_thread(
                lambda: {c.id: termination_message(c, self.subject.spec(c.name)) for c in exited}
            )
            containers = tuple(replace(c, message=messages.get(c.id, c.message)) for c in runtime.containers)
            runtime = replace(runtime, containers=containers)
        return replace(runtime, grace_s=FORCED_GRACE_S) if self._forced else runtime

    def _sync_probes(self, pod: core.Pod | None, runtime: PodRuntime, tasks: TaskGroup) -> None:
        if pod is None or runtime.sandbox is None:
            self._prober.stop()
            return
        running = {c.name: c for c in reversed(runtime.containers) if c.running and not c.is_intercepted}
        self._prober.sync(pod, running, next(iter(self.subject.ips), "127.0.0.1"), tasks)

    def _earliest(self, wakes: list[float], now: float) -> float | None:
        """Return the earliest wake-up time, including the times at which a reported error turns into a back-off."""
        shows = [f.at + IMAGE_BACKOFF_SHOWS_AFTER_S for f in self._failures.values() if f.reason == "ErrImagePull"]
        shows += [f.retry_at for f in self._failures.values() if f.reason == POST_START_ERROR]
        return min([*wakes, *(at for at in shows if at > now)], default=None)

    # -- actions -------------------------------------------------------------------------------------------------

    async def _perform(self, action: Action) -> None:
        name = action.name if isinstance(action, StartContainer | PullImage) else ""
        if isinstance(action, StopContainer) and action.is_replaced:
            known = self.subject.runtime.containers if self.subject.runtime is not None else ()
            self._replaced = {container.id for container in known if container.id in self._replaced} | {action.id}
        try:
            await self._executor.execute(action)
            if isinstance(action, StartContainer | RunSandbox):
                self._failures.pop(name, None)
                self._delays.pop(name, None)
            if isinstance(action, ResizeContainer):
                self._resize_error = ""
                self._resized[action.id] = action.limits
        except ImagePullError as err:
            self._fail(name, err.reason, err.message, err.retry_at)
        except MountError as err:
            self._fail(name, FAILED_MOUNT, str(err))
        except HookFailed as err:
            self._fail(name, POST_START_ERROR, str(err))
        except (ConfigError, ValueError, OverflowError) as err:  # ValueError: validation missed a bad field
            self.subject.event("Warning", "Failed", f"Error: {err}", name)
            self._fail(name, "CreateContainerConfigError", str(err))
        except (RuntimeCallError, OSError) as err:
            self._record_failure(action, name, err)
        except errors.ApiError as err:
            fields = {"pod": self.subject.key, "action": action.key[0], "cause": err.message}
            log.info("apiserver refused the action", extra=fields)
        finally:
            self._busy.discard(action.key)
            self.wake()

    def _record_failure(self, action: Action, name: str, err: RuntimeCallError | OSError) -> None:
        cause = full_disk.explain(err)
        fields = {"pod": self.subject.key, "action": " ".join(action.key), "cause": cause}
        log.warning("action failed", extra=fields)
        if isinstance(action, ResizeContainer | ResizePod):
            self._resize_error = cause
        elif isinstance(action, RunSandbox):
            self.subject.event("Warning", "FailedCreatePodSandBox", f"Failed to create pod sandbox: {cause}")
            self._fail("", "FailedCreatePodSandBox", cause)
        elif isinstance(action, StartContainer):
            self.subject.event("Warning", "Failed", f"Error: {cause}", name)
            started = isinstance(err, RuntimeCallError) and err.call == "StartContainer"
            self._fail(name, "RunContainerError" if started else "CreateContainerError", cause)

    def _fail(self, name: str, reason: str, message: str, retry_at: float | None = None) -> None:
        now = self.services.now()
        runtime = self.subject.runtime
        # As in Kubernetes, a replaced container gets one attempt beyond what its restart policy allows.
        if runtime is not None:
            self._replaced -= {container.id for container in runtime.instances(name)}
        if retry_at is None:
            delay = self._delays[name] = RETRIES.after(self._delays.get(name, 0))
            retry_at = now + delay
        previous = self._failures.get(name)
        at = (
            previous.at if previous is not None and previous.reason == reason and previous.retry_at == retry_at else now
        )
        self._failures[name] = Failure(reason, message, at, retry_at)

    # -- reporting -----------------------------------------------------------------------------------------------

    async def _report(self, pod: core.Pod, runtime: PodRuntime, view: View, now: float) -> bool:
        """Write the pod's status if it has changed. Return False after a conflict or another temporary failure."""
        services = self.services
        status = pod_status(pod, runtime, view, now, services.node.ip, services.runtime_name)
        self._record_resize(pod, status)
        return await self._status.write(pod, status)

    def _store_pod(self, pod: core.Pod) -> None:
        """Store a new version of the pod, unless the pod has been deleted in the meantime."""
        if self.subject.pod is not None:
            self._accept(pod)

    def _record_resize(self, pod: core.Pod, status: core.PodStatus) -> None:
        """Record an event for each stage that the latest resize reaches. That of a finished pod never completes."""
        if not self._is_resized or pod is not self.subject.pod:
            return
        refusal = meta.find_condition(status.conditions, "PodResizePending")
        stage = "Started" if refusal is None else refusal.reason
        if stage != self._resize_stage:
            self._resize_stage = stage
            if refusal is None:
                self.subject.event("Normal", "ResizeStarted", "Pod resize started")
            else:
                self.subject.event("Warning", f"Resize{stage}", f"Pod resize {stage}: {refusal.message}")
        if self.is_active and not any(condition.type in RESIZE_CONDITIONS for condition in status.conditions):
            self._is_resized = False
            self.subject.event("Normal", "ResizeCompleted", "Pod resize completed")

    def _record_probe_event(self, spec: core.Container, kind: str, message: str) -> None:
        self.subject.event("Warning", "Unhealthy", f"{kind} probe {message}", spec.name)

    def _warn_probe(self, spec: core.Container, kind: str, message: str) -> None:
        self.subject.event("Warning", "ProbeWarning", f"{kind} probe warning: {message}", spec.name)

    async def _release(self) -> bool:
        """Unmount the pod's CSI volumes and release its devices. Return whether that succeeded."""
        with progress.waiting():  # an update of the volumes may be waiting for the API server
            await self._executor.volumes.close()
        is_free = True
        for part in (self.services.mounter, self.services.devices, self.services.device_plugins):
            try:
                if part is not None:
                    with progress.waiting():
                        await part.release(self.uid)
            except (DriverError, OSError) as err:
                fields = {"pod": self.subject.key, "cause": str(err)}
                log.warning("cannot release the pod's volumes or devices", extra=fields)
                is_free = False
        return is_free

    async def _unmount(self) -> None:
        """Unmount a finished pod's volumes to free their memory, because the Pod object may remain for days."""
        if not self._unmounted:
            self._unmounted = await self._release()
            try:
                await in_thread(self.services.volumes.unmount, self.uid)
            except OSError as err:
                log.warning("cannot unmount the pod's volumes", extra={"pod": self.subject.key, "cause": str(err)})

    def _clean(self) -> None:
        """Remove the pod's logs, cgroups and directory."""
        volumes = self.services.volumes
        node = self.services.node
        # The second directory has the logs from before --pod-logs-dir was set.
        remove_logs({Path(node.log_root), volumes.root.parent / "logs"}, self.uid)
        if self.services.node.manages_cgroups:
            for parent in qos.cgroups_of(self.uid, self.services.node.cgroup_root):
                cgroups.remove(parent, cgroups.hierarchies())
        # The directory is removed last, because a restarted kubelet uses it to find unfinished cleanups.
        self.services.volumes.remove(self.uid)


def _resources_of(pod: core.Pod) -> list[core.ResourceRequirements]:
    return [pod.spec.resources, *(spec.resources for spec in (*pod.spec.initContainers, *pod.spec.containers))]
