"""``ctl wait --for=ready``: waits until a set of objects is ready, and gives up early when it cannot become so.

Each object that is not ready has one of these states:

| state | examples | the wait fails |
| --- | --- | --- |
| progressing | a pod starts; a rollout is not complete; a custom resource reports a failure | at the timeout |
| blocked | a Secret is missing; no node fits; a container is crash-looping | if nothing progresses for ``SETTLE_S`` |
| failed | an image cannot be pulled; a Job or a pod has failed | at once |

A blocked object may depend on one that still progresses, as an app does on its database. For the same reason a crash
counts only if it happened after the last object became ready. A container without a readiness probe is ready as soon as
it runs, even if it is about to crash, so it must keep running for ``STABLE_S``.
"""

import asyncio
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from enum import IntEnum
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.concurrency.tasks import gather
from knarr.control.api import meta
from knarr.control.api.formats.selectors import selector_of
from knarr.control.api.pods.crash_loops import has_crashed
from knarr.control.api.pods.waiting import FAILED_MOUNT, start_failure
from knarr.control.client import Client, errors
from knarr.control.insight.health import states as judged
from knarr.control.insight.health.custom import NO_STATUS
from knarr.control.insight.health.other_kinds import judge_object, judge_with_events
from knarr.control.insight.health.pods import judge_pod
from knarr.ctl.client.objects.targets import Target
from knarr.ctl.kubectl.common.rollout_status import REVISION, progress
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.apps_v1_pb2 import ReplicaSet
from knarr.protos.k8s.core_v1_pb2 import Event, Pod
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

if TYPE_CHECKING:
    from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim, Service

POLL_S = 0.05
POLL_S_MAX = 0.5
SETTLE_S = 5.0
STABLE_S = 1.0
RESTARTS_MIN = 2
"""The number of restarts after which a crashing container counts as blocked.

The second restart comes after 10 seconds, so a short outage of a dependency is tolerated.
"""
IMAGE_ERRORS = ("ErrImageNeverPull", "InvalidImageName", "ErrImagePull", "ImagePullBackOff")
START_ERRORS = ("CreateContainerConfigError", "CreateContainerError", FAILED_MOUNT)
CONTROLLERS = ("Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job")
NEEDS_PODS = (("HorizontalPodAutoscaler", "ScalingActive=False"),)
"""The (kind, reason) pairs for which an unhealthy object is nevertheless treated as ready.

An autoscaler can remain inactive until a pod has reported metrics.
"""
FIRST_CONSUMER = "WaitForFirstConsumer"


class State(IntEnum):
    """An object's readiness state, ordered from best to worst."""

    READY = 0
    PROGRESSING = 1
    BLOCKED = 2
    FAILED = 3


class Verdict(NamedTuple):
    """An object's readiness state and the reason for it.

    ``crash`` identifies the container run that crashed, if any. ``unprobed`` lists the IDs of running containers
    without a readiness probe.
    """

    state: State
    reason: str = ""
    crash: str = ""
    unprobed: tuple[str, ...] = ()


READY = Verdict(State.READY)


class Progress:
    """Decides from successive observations whether the wait is over."""

    def __init__(self, now: float) -> None:
        self._progressed = now
        self._ready: set[str] = set()
        self._old_crashes: set[str] = set()
        self._running_since: dict[str, float] = {}

    def observe(self, verdicts: Mapping[str, Verdict], now: float) -> dict[str, Verdict]:
        """Return the objects that are not ready yet, by name. Raises CtlError if they have failed or are stuck."""
        pending = {name: verdict for name, verdict in verdicts.items() if verdict.state}
        for name, verdict in verdicts.items():
            if (
                min([now - self._running_since.setdefault(id_, now) for id_ in verdict.unprobed] + [STABLE_S])
                < STABLE_S
            ):
                pending[name] = Verdict(State.PROGRESSING, "its containers have just started")
        if newly_ready := verdicts.keys() - pending.keys() - self._ready:
            self._ready |= newly_ready
            self._old_crashes = {verdict.crash for verdict in pending.values() if verdict.crash}
        if all(item.state > State.PROGRESSING and item.crash not in self._old_crashes for item in pending.values()):
            is_stuck = bool(pending) and now - self._progressed >= SETTLE_S
        else:
            is_stuck = False
            self._progressed = now
        if is_stuck or any(verdict.state == State.FAILED for verdict in pending.values()):
            raise CtlError(_describe(pending))
        return pending


async def wait_until_ready(client: Client, targets: Sequence[Target], timeout_s: float, deadline: float) -> None:
    """Wait until all targets are ready at the same time. Raises CtlError on a failure or a timeout.

    ``deadline`` is on the monotonic clock. ``timeout_s`` is only used in the error message.
    """
    has_several = len({target.namespace for target in targets} - {""}) > 1
    names = [
        f"{item.kind.singular}/{item.name}" + (f" -n {item.namespace}" if has_several and item.namespace else "")
        for item in targets
    ]
    started = time.monotonic()
    tracker = Progress(started)
    while True:
        verdicts = await gather([check_target(client, target) for target in targets])
        now = time.monotonic()
        if not (pending := tracker.observe(dict(zip(names, verdicts, strict=True)), now)):
            return
        if now >= deadline:
            raise CtlError(f"timed out after {timeout_s:g}s: {_describe(pending)}")
        await asyncio.sleep(min(max(POLL_S, (now - started) / 10), POLL_S_MAX))


def _describe(pending: Mapping[str, Verdict]) -> str:
    worst_first = sorted(pending.items(), key=lambda item: -item[1].state)
    return "\n".join(f"{name} is not ready: {verdict.reason}" for name, verdict in worst_first)


async def check_target(client: Client, target: Target) -> Verdict:
    """Return an object's readiness, taking its pods into account. Raises ApiError."""
    try:
        obj = await client.get(target.kind.message, target.name, target.namespace)
    except errors.NotFound:
        return Verdict(State.PROGRESSING, "it does not exist")
    if target.kind.native == "Service":
        return await _check_service(client, obj)
    if target.kind.native == "PersistentVolumeClaim" and obj.status.phase == "Pending" and not meta.is_deleting(obj):
        return await _check_pending_claim(client, obj)
    events: Sequence[Event] = ()
    if target.kind.custom:
        with suppress(errors.Forbidden):
            about = f"involvedObject.uid={obj.metadata.uid}"
            events = (await client.list(Event, obj.metadata.namespace, field_selector=about)).items
    verdict = check_object(target.kind.native, obj, events)
    if target.kind.native not in CONTROLLERS:
        return verdict
    pods = await _current_pods(client, target.kind.native, obj)
    if target.kind.native == "Job":  # it retries by design, and reports when it gives up
        states = [check_pod(pod) for pod in pods if not meta.pod_is_finished(pod) or verdict.state == State.FAILED]
        states = [state for state in states if verdict.state and state.state and not state.crash]
    else:
        states = [check_pod(pod) for pod in pods if not meta.pod_is_finished(pod)]
    worst = max([*states, verdict], key=lambda item: item.state)
    return worst if worst.state else READY._replace(unprobed=tuple(id_ for item in states for id_ in item.unprobed))


async def _current_pods(client: Client, kind: str, obj: Any) -> list[Pod]:
    """Return the pods of a controller's current revision. Older pods are ignored, because they will be replaced."""
    namespace = obj.metadata.namespace
    selector = selector_of(obj) or ""
    if kind != "Job" and obj.status.observedGeneration < obj.metadata.generation:
        return []
    owners = [obj]
    if kind == "Deployment":
        revision = obj.metadata.annotations.get(REVISION)
        owners = [
            item
            for item in (await client.list(ReplicaSet, namespace, selector)).items
            if meta.is_controlled_by(item, obj) and item.metadata.annotations.get(REVISION) == revision
        ]
    elif kind == "StatefulSet":
        selector += f",controller-revision-hash={obj.status.updateRevision}"
    elif kind == "DaemonSet" and not obj.status.updatedNumberScheduled:
        return []
    pods = (await client.list(Pod, namespace, selector)).items
    return [pod for pod in pods if not meta.is_deleting(pod) and any(meta.is_controlled_by(pod, o) for o in owners)]


async def _check_service(client: Client, service: Service) -> Verdict:
    """Check that all ready pods of a Service are among its endpoints. A Service without pods counts as ready."""
    if not service.spec.selector or service.spec.type == "ExternalName":
        return READY
    namespace = service.metadata.namespace
    label = f"kubernetes.io/service-name={service.metadata.name}"
    pods = (await client.list(Pod, namespace, selector_of(service) or "")).items
    slices = (await client.list(EndpointSlice, namespace, label)).items
    published = {endpoint.targetRef.name for item in slices for endpoint in item.endpoints if endpoint.conditions.ready}
    for pod in pods:
        if meta.pod_is_ready(pod) and not meta.is_deleting(pod) and pod.metadata.name not in published:
            return Verdict(State.PROGRESSING, f"pod {pod.metadata.name} is not one of its endpoints")
    return READY


async def _check_pending_claim(client: Client, claim: PersistentVolumeClaim) -> Verdict:
    """Check an unbound claim. It is ready only if its binding mode is WaitForFirstConsumer and no pod uses it."""
    namespace = claim.metadata.namespace
    class_name = claim.spec.storageClassName
    if claim.spec.volumeName or not class_name:
        return Verdict(State.PROGRESSING, "it is not bound to a volume")
    try:
        storage_class = await client.get(StorageClass, class_name)
    except errors.NotFound:
        return Verdict(State.PROGRESSING, f"its storage class {class_name} does not exist")
    except errors.Forbidden:  # the StorageClass is unreadable, so infer the binding mode from the claim's events
        events = await client.list(Event, namespace, field_selector=f"involvedObject.uid={claim.metadata.uid}")
        waits_for_pod = any(event.reason == FIRST_CONSUMER for event in events.items)
    else:
        waits_for_pod = storage_class.volumeBindingMode == FIRST_CONSUMER
    if not waits_for_pod:
        return Verdict(State.PROGRESSING, "its volume has not been provisioned")
    for pod in (await client.list(Pod, namespace)).items:
        names = (volume.volumeSource.persistentVolumeClaim.claimName for volume in pod.spec.volumes)
        if claim.metadata.name in names and not (meta.pod_is_finished(pod) or pod.spec.schedulingGates):
            return Verdict(State.PROGRESSING, f"it is not bound, although pod {pod.metadata.name} uses it")
    return READY


def check_object(kind: str, obj: Any, events: Sequence[Event] = ()) -> Verdict:
    """Return an object's readiness according to its status and events. ``kind`` is empty for custom resources."""
    if kind == "Pod":
        return check_pod(obj)
    if kind not in CONTROLLERS:
        return _check_health(kind, judge_with_events(judge_object(obj, time.time()), events))
    for name, state in (("Failed", State.FAILED), ("ReplicaFailure", State.BLOCKED)):
        if (condition := meta.find_condition(obj.status.conditions, name)) and condition.status == "True":
            text = ": ".join(filter(None, (condition.reason, condition.message)))
            return Verdict(state, text or f"its condition {name} is True")
    if kind == "Job":
        is_done = obj.spec.suspend or meta.condition_is(obj.status.conditions, "Complete")
        return READY if is_done else Verdict(State.PROGRESSING, "it is not complete")
    return _check_controller(kind, obj)


def _check_health(kind: str, health: judged.Health) -> Verdict:
    """Convert the judgment of ``ctl why``. A failure never ends the wait early, because an operator may recover."""
    is_silent = health.state is judged.State.UNKNOWN and health.reason in ("", NO_STATUS)
    # A paused object counts as ready, like a suspended Job, unless one of its conditions says that it is not.
    is_paused = health.state is judged.State.STOPPED and not health.reason.endswith(("=False", "=Unknown"))
    if health.is_good or is_silent or is_paused or (kind, health.reason) in NEEDS_PODS:
        return READY
    return Verdict(State.PROGRESSING, health.describe())


def _check_controller(kind: str, obj: Any) -> Verdict:
    if kind == "Deployment" or (kind in ("StatefulSet", "DaemonSet") and obj.spec.updateStrategy.type != "OnDelete"):
        try:
            text, is_done = progress(obj)
        except CtlError as err:
            return Verdict(State.FAILED, str(err))
        return READY if is_done else Verdict(State.PROGRESSING, text.rpartition(": ")[2].removesuffix("..."))
    status = obj.status
    is_daemon = kind == "DaemonSet"
    ready = status.numberReady if is_daemon else status.readyReplicas
    desired = status.desiredNumberScheduled if is_daemon else obj.spec.replicas
    is_done = ready >= desired and status.observedGeneration >= obj.metadata.generation
    return READY if is_done else Verdict(State.PROGRESSING, f"{ready} of {desired} pods are ready")


def check_pod(pod: Pod) -> Verdict:
    """Return a pod's readiness. A pod that has succeeded counts as ready."""
    if pod.status.phase == "Succeeded":
        return READY
    if meta.pod_is_ready(pod) and 0 < pod.status.observedGeneration < pod.metadata.generation:
        return Verdict(State.PROGRESSING, f"pod {pod.metadata.name}: its kubelet has not observed the last change")
    if meta.pod_is_ready(pod) and (health := judge_pod(pod, time.time())).is_problem:  # it runs between two crashes
        return Verdict(State.PROGRESSING, f"pod {pod.metadata.name}: {health.describe()}")
    if meta.pod_is_ready(pod):
        names = [container.name for container in pod.spec.containers if not container.HasField("readinessProbe")]
        ids = (status.containerID for status in pod.status.containerStatuses if status.name in names)
        return READY._replace(unprobed=tuple(id_ for id_ in ids if not id_.startswith("hollow:")))
    worst = max(_pod_problems(pod), key=lambda problem: problem.state)
    return worst._replace(reason=f"pod {pod.metadata.name}: {worst.reason}")


def _pod_problems(pod: Pod) -> Iterator[Verdict]:
    has_failed = pod.status.phase == "Failed"
    for container in (*pod.status.initContainerStatuses, *pod.status.containerStatuses):
        waiting = container.state.waiting
        name = f"container {container.name}"
        is_terminated = container.state.HasField("terminated")
        last = (container.state if is_terminated else container.lastState).terminated
        outcome = f"exit code {last.exitCode}, {': '.join(filter(None, (last.reason, last.message.strip())))}"
        failure = start_failure(waiting)
        if failure in (*IMAGE_ERRORS, *START_ERRORS):
            state = State.FAILED if failure in IMAGE_ERRORS else State.BLOCKED
            yield Verdict(state, f"{name}: {failure}: {waiting.message}")
        elif has_failed and last.exitCode:
            yield Verdict(State.FAILED, f"{name} has failed ({outcome})")
        elif has_crashed(pod, container) or waiting.reason == "RunContainerError":
            state = State.BLOCKED if container.restartCount >= RESTARTS_MIN else State.PROGRESSING
            crash = f"{pod.metadata.uid}/{container.name}/{container.restartCount}"
            yield Verdict(state, f"{name} is crash-looping ({outcome})", crash)
    scheduled = meta.find_condition(pod.status.conditions, "PodScheduled")
    if scheduled is not None and scheduled.reason == "Unschedulable":
        yield Verdict(State.BLOCKED, scheduled.message)
    if has_failed:
        yield Verdict(State.FAILED, f"it has failed: {pod.status.message or pod.status.reason}")
    condition = meta.find_condition(pod.status.conditions, "Ready")
    yield Verdict(State.PROGRESSING, (condition and condition.message) or f"it is {pod.status.phase}")
