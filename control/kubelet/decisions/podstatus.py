"""The PodStatus that the kubelet reports, computed from the pod, the runtime's state and the probes.

The rules are those of Kubernetes' pod lifecycle. A final phase never changes. This module has the phase, addresses and
resources of the pod; ``container_statuses.py`` and ``pod_conditions.py`` add the other fields.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable

from knarr.containers import interception
from knarr.control.api.pods.qos import qos_class
from knarr.control.api.pods.resources import pod_requests
from knarr.control.kubelet.decisions.container_statuses import set_container_statuses, started_instances
from knarr.control.kubelet.decisions.plan import EVICTED, View, deadline_passed, is_terminal
from knarr.control.kubelet.decisions.pod_conditions import set_conditions
from knarr.control.kubelet.decisions.resize import quantities, total_resources
from knarr.control.kubelet.decisions.restart import Restarts
from knarr.control.kubelet.decisions.state import Container, PodRuntime
from knarr.control.kubelet.decisions.status_inputs import Observed, time_of
from knarr.protos.k8s import core_v1_pb2 as core


def pod_status(
    pod: core.Pod, runtime: PodRuntime, view: View, now: float, host_ip: str = "", runtime_name: str = "knarr"
) -> core.PodStatus:
    """Compute the status to report for a pod.

    ``now`` is a Unix time. ``runtime_name`` is the prefix of container IDs, as in ``knarr://<id>``.
    """
    if _is_changed_after_end(pod):
        return pod.status
    observed = Observed(pod, runtime, view, now, runtime_name)
    old = observed.old
    status = core.PodStatus(qosClass=old.qosClass or qos_class(pod), hostIP=host_ip)
    if host_ip:
        status.hostIPs.add(ip=host_ip)
    _set_addresses(observed, status, host_ip)
    status.startTime.CopyFrom(old.startTime if old.HasField("startTime") else time_of(now))
    if not _was_rejected(observed):
        set_container_statuses(observed, status)
        _set_resources(observed, status)
    _set_phase(observed, status)
    set_conditions(observed, status)
    if pod.metadata.HasField("generation"):
        status.observedGeneration = pod.metadata.generation
    # The control plane writes these, and NodeRestriction forbids a node to change them.
    status.resourceClaimStatuses.extend(old.resourceClaimStatuses)
    status.nodeAllocatableResourceClaimStatuses.extend(old.nodeAllocatableResourceClaimStatuses)
    if old.HasField("extendedResourceClaimStatus"):
        status.extendedResourceClaimStatus.CopyFrom(old.extendedResourceClaimStatus)
    return status


def _is_changed_after_end(pod: core.Pod) -> bool:
    """Return whether the pod's spec was changed after the pod had finished. Such changes are ignored."""
    status = pod.status
    reported = (*status.initContainerStatuses, *status.containerStatuses, *status.ephemeralContainerStatuses)
    has_sandbox = any(c.type == "PodReadyToStartContainers" and c.status == "True" for c in status.conditions)
    is_running = any(entry.state.HasField("running") for entry in reported)
    if not is_terminal(pod) or has_sandbox or is_running:
        return False
    return 0 < status.observedGeneration < pod.metadata.generation


def _was_rejected(observed: Observed) -> bool:
    """Return whether the pod was evicted or rejected before any container ran."""
    reported = (*observed.old.initContainerStatuses, *observed.old.containerStatuses)
    rejected = observed.old.phase == "Failed" and not reported
    evicted = observed.view.eviction is not None or observed.old.reason == EVICTED or rejected
    return evicted and not observed.runtime.containers and not any(entry.containerID for entry in reported)


def _set_addresses(observed: Observed, status: core.PodStatus, host_ip: str) -> None:
    sandbox = observed.runtime.sandbox
    ips: Iterable[str] = sandbox.ips if sandbox is not None else ()
    if sandbox is not None and observed.pod.spec.hostNetwork and host_ip:
        ips = (host_ip,)
    if not ips and observed.is_ending:
        ips = [entry.ip for entry in observed.old.podIPs]
    for ip in ips:
        status.podIPs.add(ip=ip)
    if status.podIPs:
        status.podIP = status.podIPs[0].ip


def _set_resources(observed: Observed, status: core.PodStatus) -> None:
    """Report the requests that the node has allocated to the whole pod, and the resources that are in effect."""
    is_refused = observed.view.refusal is not None
    allocated = observed.old.allocatedResources if is_refused else quantities(pod_requests(observed.pod))
    for name, amount in allocated.items():
        status.allocatedResources[name].CopyFrom(amount)
    resources = observed.old.resources if is_refused or observed.is_resizing() else total_resources(observed.pod)
    if resources.requests or resources.limits:
        status.resources.CopyFrom(resources)


def _set_phase(observed: Observed, status: core.PodStatus) -> None:
    is_running = any(container.running for container in observed.runtime.containers)
    if observed.old.phase in ("Succeeded", "Failed"):
        status.phase = observed.old.phase
        status.reason = observed.old.reason
        status.message = observed.old.message
    elif observed.view.eviction is not None:
        if is_running:  # Failed only once stopped
            status.phase = observed.old.phase or "Pending"
        else:
            status.phase = "Failed"
            status.reason = observed.view.eviction.reason
            status.message = observed.view.eviction.message
    elif deadline_passed(observed.pod, observed.now) and is_running:
        status.phase = observed.old.phase or "Pending"
    elif deadline_passed(observed.pod, observed.now):
        status.phase = "Failed"
        status.reason = "DeadlineExceeded"
        status.message = "Pod was active on the node longer than the specified deadline"
    elif observed.is_removed():
        states = (entry.state for entry in status.containerStatuses)
        has_succeeded = all(state.HasField("terminated") and not state.terminated.exitCode for state in states)
        status.phase = "Succeeded" if has_succeeded else "Failed"
    else:
        status.phase = phase(observed.pod, observed.runtime, observed.restarts)
        status.reason, status.message = _interception(observed.runtime)
    if not status.reason:
        status.ClearField("reason")
        status.ClearField("message")


def phase(pod: core.Pod, runtime: PodRuntime, restarts: Restarts) -> str:
    """Compute a pod's phase from the states of its containers."""
    if restarts.init_failed():
        return "Failed"
    regular = [latest(runtime, spec.name) for spec in pod.spec.containers]
    if any(container is None for container in regular):
        if restarts.pod_finished():  # the runtime has lost a container that may not run again
            return "Failed" if any(map(restarts.final_exit_code, pod.spec.containers)) else "Succeeded"
        return "Running" if pod.status.phase == "Running" else "Pending"
    exited = [container for container in regular if container is not None and container.over]
    # Once the pod is being deleted, a container's own policy restarts nothing; a Job waits for the final phase.
    is_last_run = pod.metadata.HasField("deletionTimestamp") and pod.spec.restartPolicy == "Never"
    if len(exited) < len(regular) or not (is_last_run or restarts.pod_finished()):
        return "Running"
    if any(container.running for spec in pod.spec.initContainers for container in runtime.instances(spec.name)):
        return "Running"  # the sidecars are still stopping
    return "Succeeded" if all(container.succeeded for container in exited) else "Failed"


def latest(runtime: PodRuntime, name: str) -> Container | None:
    """Return the most recently started instance of a container, or None."""
    return next(iter(started_instances(runtime, name)), None)


def _interception(runtime: PodRuntime) -> tuple[str, str]:
    """Return the status reason and message for a pod in which a host process has replaced a container.

    Both strings are empty for other pods.
    """
    sentences = [f"Container {c.name} is served by {c.message}." for c in runtime.containers if c.is_intercepted]
    return (interception.REASON, " ".join(sentences)) if sentences else ("", "")
