"""What one report of a pod's status is computed from, and the facts that several of its parts depend on. Pure."""

from knarr.control.kubelet.decisions.plan import View, deadline_passed, is_terminal
from knarr.control.kubelet.decisions.resize import applied_limits, has_outdated_request, in_effect, pod_needs_resize
from knarr.control.kubelet.decisions.restart import Restarts
from knarr.control.kubelet.decisions.state import Container, PodRuntime
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import meta_v1_pb2 as meta


class Observed:
    """A pod, and what the runtime and the kubelet know about it at ``now`` (seconds since the epoch)."""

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
        self.restarts = Restarts(pod, runtime, view.replaced, is_stopped)
        self.is_ending = is_stopped or self.restarts.pod_finished()
        """Whether none of the pod's containers will start again."""

    def is_removed(self) -> bool:
        """Whether the pod is deleted, and the runtime has nothing left of it. Its host ports are free then, too."""
        return self.pod.metadata.HasField("deletionTimestamp") and self.runtime.empty

    def was_initialized(self) -> bool:
        """Whether the last report had the condition Initialized."""
        return any(condition.type == "Initialized" and condition.status == "True" for condition in self.old.conditions)

    def is_resizing(self) -> bool:
        """Whether a container or the pod's cgroup does not have the resources of the spec yet."""
        for spec in (*self.pod.spec.initContainers, *self.pod.spec.containers):
            newest = self.runtime.newest(spec.name)
            if newest is not None and not self.has_desired_limits(spec, newest):
                return True
        return not self.is_ending and pod_needs_resize(self.pod, self.runtime, self.view.pod_limits)

    def has_desired_limits(self, spec: core.Container, container: Container) -> bool:
        """Whether ``container`` needs no resize. One that has stopped gets the spec's resources when it starts."""
        limits = applied_limits(self.pod, spec, container, self.view.resized)
        if not container.running:
            return True
        return in_effect(self.pod, spec, limits) and not has_outdated_request(spec, container)


def time_of(seconds: float) -> meta.Time:
    """meta.v1 Time, whole seconds as Kubernetes stores it."""
    return meta.Time(seconds=int(seconds), nanos=0)
