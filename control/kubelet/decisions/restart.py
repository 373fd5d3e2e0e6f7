"""Whether and when containers restart: restart policies and rules, and crash-loop back-off.

The delays are Kubernetes': the first restart is immediate, then 10 s doubling to 5 min; a run of ten minutes resets the
sequence. Each container stores the delay before its successor may start in the annotation
``knarr.dev/restart-backoff-seconds``, so the sequence survives a kubelet restart.

If the kubelet has stopped a container in order to restart it, for example after a failed liveness probe, the time for
which the container ran counts towards the delay. Such a container backs off only once the delay exceeds that time.

The rule action RestartAllContainers starts a new *cycle* in the same sandbox. Each container stores the number of its
cycle in an annotation, and a container of an earlier cycle is *superseded*:

    state                                           current cycle    next step
    no container of the newest cycle N is a trigger N                as usual
    one has exited with a code that matches a rule  N + 1            kill all that run, then begin again
    the first container of N + 1 exists             N + 1            replace the other superseded ones in order

Only containers of the newest cycle can be triggers, so killing the others cannot cause another restart.

This module is pure (it does no I/O).
"""

from collections.abc import Collection

from knarr.concurrency.backoff import Backoff
from knarr.control.api.pods.annotations import KEEP_COMPLETED
from knarr.control.api.pods.restarts import RESTART_ALL, can_restart_all, rule_action, should_restart
from knarr.control.kubelet.decisions.state import Container, PodRuntime
from knarr.protos.k8s import core_v1_pb2 as core

BACKOFF = Backoff(10.0, 300.0)
RESET_AFTER_S = 2 * BACKOFF.max_s
CYCLE_MIN_S = 1.0
"""The minimum time from a container's start until its exit may restart all containers of the pod."""
LOST_EXIT_CODE = 137
"""The exit code that is reported for a running container that has disappeared from the runtime."""


def is_sidecar(spec: core.Container) -> bool:
    """True for an init container that keeps running alongside the others."""
    return spec.restartPolicy == "Always"


class Restarts:
    """Decides which of a pod's containers will run again.

    ``replaced`` holds the IDs of the containers that the kubelet has stopped in order to restart them. They restart
    whatever their exit code is. If ``is_ending`` is true, the pod is being stopped and RestartAllContainers rules are
    ignored.
    """

    def __init__(
        self, pod: core.Pod, runtime: PodRuntime, replaced: Collection[str] = (), is_ending: bool = False
    ) -> None:
        self._pod = pod
        self._runtime = runtime
        self._replaced = replaced
        self._run_once = [spec for spec in pod.spec.initContainers if not is_sidecar(spec)]
        specs = [*pod.spec.initContainers, *pod.spec.containers] if can_restart_all(pod.spec) else []
        self._names = {spec.name for spec in specs}
        self.cycle = max((container.cycle for container in runtime.containers), default=0)
        self.trigger = None if is_ending else next(filter(None, map(self._as_trigger, specs)), None)
        self.cycle += self.trigger is not None

    def is_superseded(self, container: Container) -> bool:
        """Return whether a RestartAllContainers rule requires the container to be replaced."""
        return container.name in self._names and container.cycle < self.cycle

    def is_final(self, spec: core.Container, container: Container | None) -> bool:
        """Whether the container has exited and will not be restarted."""
        if container is None or not container.over or self.is_superseded(container):
            return False
        if container.succeeded and any(spec.name == init.name for init in self._run_once):
            return True
        return container.id not in self._replaced and not should_restart(spec, self._pod.spec, container.exit_code)

    def is_backing_off(self, container: Container, now: float) -> bool:
        """Return whether the newest instance of a container has exited, and is still in its restart back-off."""
        if container.id in self._replaced and not self.is_replacement_delayed(container):
            return False
        # A wait far beyond the longest back-off means that the clock was set back.
        return 0 < restart_at(container) - now <= RESET_AFTER_S

    def is_replacement_delayed(self, container: Container) -> bool:
        """Return whether the back-off prevents the immediate restart of a container that the kubelet has stopped."""
        # Kubernetes decides this before it has seen the exit, so it measures from the exit of the earlier instance.
        earlier = self._earlier_exit(container)
        return earlier is not None and container.finished_s - earlier.finished_s < container.backoff_s

    def successor_backoff_s(self, container: Container) -> float:
        """Return the back-off delay that applies if the container exits again after its restart."""
        if container.id in self._replaced and self._earlier_exit(container) is None:
            return container.backoff_s
        if _ran_long(container) or container.backoff_s == 0:
            return BACKOFF.first_s
        return BACKOFF.after(container.backoff_s)

    def _earlier_exit(self, container: Container) -> Container | None:
        return next((other for other in self._runtime.instances(container.name)[1:] if other.over), None)

    def is_kept(self, container: Container) -> bool:
        """Return whether a pod annotation prevents the restart of a container that succeeded in the current sandbox."""
        is_requested = self._pod.metadata.annotations.get(KEEP_COMPLETED) == "true"
        is_regular = any(spec.name == container.name for spec in self._pod.spec.containers)
        is_current = is_requested and is_regular and self._runtime.in_sandbox(container.name) == container
        return is_current and container.succeeded and container.id not in self._replaced

    def final_exit_code(self, spec: core.Container) -> int | None:
        """Return a regular container's exit code if the container will not run again, or else None."""
        if (newest := self._runtime.newest(spec.name)) is not None:
            return newest.exit_code if self.is_final(spec, newest) else None
        # The runtime has lost the container, as after a node restart, so use the last reported status.
        status = next((entry for entry in self._pod.status.containerStatuses if entry.name == spec.name), None)
        if status is None or not status.containerID or status.state.HasField("waiting"):  # it is due to start
            return None
        code = status.state.terminated.exitCode if status.state.HasField("terminated") else LOST_EXIT_CODE
        return None if should_restart(spec, self._pod.spec, code) else code

    def init_failed(self) -> bool:
        """Whether an init container has failed and will not be restarted."""
        last = ((spec, self._runtime.newest(spec.name)) for spec in self._run_once)
        return any(c is not None and not c.succeeded and self.is_final(spec, c) for spec, c in last)

    def pod_finished(self) -> bool:
        """Return whether all regular containers have exited for good, or an init container has failed permanently."""
        regular = self._pod.spec.containers
        return self.init_failed() or all(self.final_exit_code(spec) is not None for spec in regular)

    def to_kill(self) -> list[Container]:
        """Return the running containers that a RestartAllContainers rule must kill."""
        return [
            container for container in self._runtime.containers if container.running and self.is_superseded(container)
        ]

    def _as_trigger(self, spec: core.Container) -> Container | None:
        """Return a container's newest instance if its exit triggers a RestartAllContainers rule, or else None."""
        last = self._runtime.newest(spec.name)
        if last is None or not last.over or last.cycle < self.cycle or last.id in self._replaced:
            return None
        if rule_action(spec, last.exit_code) != RESTART_ALL:
            return None
        is_init = any(spec.name == init.name for init in self._pod.spec.initContainers)
        if is_init and is_sidecar(spec) and self.pod_finished():  # the kubelet stops the sidecars of a finished pod
            others = (self._runtime.newest(other.name) for other in (*self._run_once, *self._pod.spec.containers))
            if all(other is None or (other.over and other.finished_s <= last.finished_s) for other in others):
                return None
        return last


def restart_at(container: Container) -> float:
    """Return the earliest Unix time at which an exited container may be restarted."""
    return container.finished_s + (0.0 if _ran_long(container) else container.backoff_s)


def _ran_long(container: Container) -> bool:
    return container.started_s > 0 and container.finished_s - container.started_s >= RESET_AFTER_S
