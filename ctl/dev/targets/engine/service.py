"""Tracks the status and deployment phase of a service on the Compose engine.

The phases are:

- ``NEW``: The service is waiting for its first build.
- ``PENDING``: The service is waiting for an image pull or for its ``depends_on`` conditions.
- ``STARTING``: A thread is replacing the outdated containers, which have kept running until now.
- ``STARTED``: The containers are monitored and receive synced files.
- ``ABORTED``: The pull or the start failed.

``schedule`` moves a service from any phase to ``PENDING``. This module is pure (it does no I/O).
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from knarr.control.api.pods.crash_loops import EARLY_CRASH_S
from knarr.control.insight.docker_subject import Container
from knarr.control.insight.health.containers import judge_container
from knarr.control.insight.health.states import State as HealthState
from knarr.control.insight.interceptions import is_placeholder
from knarr.ctl.dev.targets.start_order import COMPLETED, HEALTHY, is_program_healthy
from knarr.ctl.dev.targets.status import CHECK_S, ServiceStatus, State
from knarr.ctl.projects.compose.model import Service


class Phase(Enum):
    """The deployment phases of a service on the Compose engine."""

    NEW = auto()
    PENDING = auto()
    STARTING = auto()
    STARTED = auto()
    ABORTED = auto()


@dataclass
class EngineService(ServiceStatus):
    """The status and deployment progress of one service on the Compose engine."""

    phase: Phase = Phase.NEW
    inputs: object = None
    """The settings, resources and image ID of the last deployment, used to detect changes."""
    is_task: bool = False
    """Whether the service is expected to run to completion instead of becoming ready."""
    definition: Service = field(default_factory=Service)
    needs_pull: bool = False
    awaits_dependency: bool = False
    """Whether the service has been reported as waiting for its ``depends_on`` conditions."""
    needs_restart: bool = False
    """Whether the next start must restart the containers even if they are up to date."""
    has_started: bool = False
    """Whether the service has started successfully during this run of ``ctl dev``."""
    is_late: bool = False
    """Whether the service's first start is delayed by an image build or pull."""
    started_without: frozenset[str] = frozenset()
    """The other services that were still delayed by a build or pull when this service started."""
    lacks_service: bool = False
    """Whether the service failed because another service had not started yet. It is then shown as waiting."""
    inodes: Mapping[str, int] = field(default_factory=dict)
    """The inode number of each bind-mounted file at the time the service started."""
    inspected: Sequence[Container] = ()
    summary: object = None
    """The containers' IDs and states at the last check, or None if they have not been checked."""
    next_check: float = 0
    last_run_s: float = 0
    """The estimated uptime before the last crash, or 0 if no container crashed soon after starting."""

    @property
    def has_failed(self) -> bool:
        """Whether the service has failed, was stopped, waits for another service, or is slow to open its port."""
        return self.state in (State.FAILED, State.STOPPED) or self.lacks_service or self.is_lingering

    @property
    def lacks_health_check(self) -> bool:
        """Whether a running container has no health check, and so can never become healthy."""
        return any(container.is_running and not container.health for container in self.inspected)

    def meets(self, condition: str, definition: Service) -> bool:
        """Return whether the service satisfied a ``depends_on`` condition when it was last checked."""
        if self.summary is None:
            return False
        if condition in (COMPLETED, HEALTHY) and not self.inspected:
            # It has no replicas, or else its container was removed.
            return self.state is State.COMPLETED
        if condition == COMPLETED:
            # As for Docker Compose, the exit code 0 is enough, even if the container was stopped.
            return all(judge_container(item.state).state is HealthState.COMPLETED for item in self.inspected)
        if condition == HEALTHY:
            return all(_is_healthy(container, definition) for container in self.inspected)
        return True

    def reset(self) -> None:
        """Reset the status, and discard the results of the last container check."""
        super().reset()
        self.inspected = ()
        self.summary = None
        self.lacks_service = False
        self.last_run_s = 0

    def observe(self, containers: Sequence[Container]) -> bool:
        """Record the current state of the service's containers. Return whether one has exited and been restarted."""
        has_crashed = False
        restarts = {item.details["Id"]: item.details["RestartCount"] for item in containers}
        for old in self.inspected:
            has_restarted = restarts.get(old.details["Id"], 0) > old.details["RestartCount"]
            if old.is_running and has_restarted:
                has_crashed = True
                self.last_run_s = old.uptime_s + CHECK_S if old.uptime_s < EARLY_CRASH_S else 0
        self.inspected = containers
        return has_crashed

    def schedule(self, restarts: bool = False) -> None:
        """Mark the service for deployment. If ``restarts`` is set, even up-to-date containers will be restarted."""
        reason = self.error if self.phase is Phase.PENDING else ""
        self.reset()
        self.wait(reason)
        self.phase = Phase.PENDING
        self.needs_restart |= restarts

    def wait_for_pull(self, image: str) -> None:
        """Record that the service is waiting for an image pull."""
        self.wait(f"pulling {image}")
        self.awaits_dependency = False

    def wait_for_dependency(self, reason: str) -> bool:
        """Record that the service is waiting for a dependency. Return False if it was already waiting."""
        is_new = not self.awaits_dependency
        self.wait(reason)
        self.awaits_dependency = True
        return is_new

    def begin_start(self, inodes: Mapping[str, int], late: Collection[str]) -> None:
        """Record that the service is being started. ``late`` lists the services still delayed by a build or pull."""
        self.phase = Phase.STARTING
        self.error = ""
        self.needs_restart = False
        self.awaits_dependency = False
        self.inodes = inodes
        self.started_without = frozenset(late) - {self.name}

    def finish_start(self) -> None:
        """Record that the service's containers were started successfully."""
        self.phase = Phase.STARTED
        self.has_started = True
        self.is_late = False

    def abort(self) -> None:
        """Stop trying to start the service until it is scheduled again."""
        self.phase = Phase.ABORTED
        self.awaits_dependency = False


def _is_healthy(container: Container, definition: Service) -> bool:
    if container.is_intercepted:
        listening = [port for _, port in container.sockets or ()]
        return is_program_healthy(definition, listening)
    # A placeholder keeps the health of its last interception until its checks have failed.
    if is_placeholder(container.image):
        return False
    return bool(container.health) and container.judge().state is HealthState.READY
