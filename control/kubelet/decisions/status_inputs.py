"""The inputs from which a pod's status is computed. This module is pure (it does no I/O)."""

from knarr.control.kubelet.decisions.plan import View, deadline_passed, due_replacements, is_terminal
from knarr.control.kubelet.decisions.resize import applied_limits, has_outdated_request, in_effect, pod_needs_resize
from knarr.control.kubelet.decisions.restart import Restarts
from knarr.control.kubelet.decisions.state import Container, PodRuntime
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import meta_v1_pb2 as meta


class Observed:
    """A snapshot of a pod and its runtime state, from which the pod's status is computed."""

    def __init__(self, pod: core.Pod, runtime: PodRuntime, view: View, now: float, runtime_name: str) -> None:
        self.pod = pod
        self.runtime = runtime
        self.view = view
        self.now = now
        self.runtime_name = runtime_name
        self.old = pod.status
        """The status that was last reported."""
        is_deleted = pod.metadata.HasField("deletionTimestamp")
        is_stopped = is_deleted or is_terminal(pod) or view.eviction is not None or deadline_passed(pod, now)
        self.restarts = Restarts(pod, runtime, due_replacements(pod, runtime, view), is_stopped)
        self.is_ending = is_stopped or self.restarts.pod_finished()
        """Whether none of the pod's containers will start again."""

    def is_removed(self) -> bool:
        """Return whether the pod is being deleted and all of its containers and sandboxes are gone."""
        return self.pod.metadata.HasField("deletionTimestamp") and self.runtime.empty

    def was_initialized(self) -> bool:
        """Return whether the Initialized condition was true in the last reported status."""
        return any(condition.type == "Initialized" and condition.status == "True" for condition in self.old.conditions)

    def is_resizing(self) -> bool:
        """Return whether a resize has yet to be applied to a container or to the pod's cgroup."""
        for spec in (*self.pod.spec.initContainers, *self.pod.spec.containers):
            newest = self.runtime.newest(spec.name)
            if newest is not None and not self.has_desired_limits(spec, newest):
                return True
        return not self.is_ending and pod_needs_resize(self.pod, self.runtime, self.view.pod_limits)

    def has_desired_limits(self, spec: core.Container, container: Container) -> bool:
        """Return whether a container's limits match its spec. This is always true for a stopped container."""
        limits = applied_limits(self.pod, spec, container, self.view.resized)
        if not container.running:
            return True
        return in_effect(self.pod, spec, limits) and not has_outdated_request(spec, container)


def time_of(seconds: float) -> meta.Time:
    """Convert a Unix time to a Kubernetes Time, truncated to whole seconds."""
    return meta.Time(seconds=int(seconds), nanos=0)
