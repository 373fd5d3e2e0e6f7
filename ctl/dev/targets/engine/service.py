"""The record of a service on the engine: its status, and how far its deployment has come. Pure.

| phase | the service | until | and is then |
| --- | --- | --- | --- |
| ``NEW`` | waits for its first build | ``schedule`` | ``PENDING`` |
| ``PENDING`` | pulls its image, and waits for its ``depends_on`` | ``begin_start`` | ``STARTING`` |
| ``STARTING`` | has a thread that replaces outdated containers | ``finish_start`` | ``STARTED`` |
| ``STARTED`` | is checked, and gets synced files | ``schedule`` | ``PENDING`` |
| ``ABORTED`` | could not be pulled or started | ``schedule`` | ``PENDING`` |

``schedule`` applies in every phase, and ``abort`` while it is pending or starting. The old
containers run until they are replaced.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from knarr.control.api.pods.crash_loops import EARLY_CRASH_S
from knarr.control.insight.docker_subject import Container
from knarr.control.insight.interceptions import is_placeholder
from knarr.ctl.dev.targets.start_order import COMPLETED, HEALTHY, is_program_healthy
from knarr.ctl.dev.targets.status import CHECK_S, ServiceStatus, State
from knarr.ctl.projects.compose.model import Service


class Phase(Enum):
    """See the module's table."""

    NEW = auto()
    PENDING = auto()
    STARTING = auto()
    STARTED = auto()
    ABORTED = auto()


@dataclass
class EngineService(ServiceStatus):
    """All that the target knows of one service."""

    phase: Phase = Phase.NEW
    inputs: object = None
    """What it was last deployed from."""
    is_task: bool = False
    """Whether it is meant to exit, so that it is never ready."""
    needs_pull: bool = False
    awaits_dependency: bool = False
    """Whether it is pending because of its ``depends_on``, and that has been reported."""
    needs_restart: bool = False
    """Whether its next start restarts the containers even if they are up to date."""
    has_started: bool = False
    """Whether any start of this run has succeeded."""
    is_late: bool = False
    """Whether it has had to wait for its first image, and has not started yet."""
    started_without: frozenset[str] = frozenset()
    """The services that were late when it started."""
    lacks_service: bool = False
    """Whether it has failed for lack of one of them, which is shown as a wait."""
    inodes: Mapping[str, int] = field(default_factory=dict)
    """Those of its mounted files when it started."""
    inspected: Sequence[Container] = ()
    summary: object = None
    """The IDs and states of its containers at the last check; None before the first."""
    next_check: float = 0
    last_run_s: float = 0
    """How long a container may have run before it crashed, if that was soon after its start."""

    @property
    def has_failed(self) -> bool:
        """Whether it has failed, also for lack of another service."""
        return self.state is State.FAILED or self.lacks_service

    @property
    def lacks_health_check(self) -> bool:
        """Whether it runs, but can never become healthy."""
        return any(container.is_running and not container.health for container in self.inspected)

    def meets(self, condition: str, definition: Service) -> bool:
        """Whether it met a condition of ``depends_on`` at its last check."""
        if self.summary is None:
            return False
        if condition in (COMPLETED, HEALTHY) and not self.inspected:
            # It has no replicas, or else its container was removed.
            return self.state is State.COMPLETED
        if condition == COMPLETED:
            return all(_has_succeeded(container) for container in self.inspected)
        if condition == HEALTHY:
            return all(_is_healthy(container, definition) for container in self.inspected)
        return True

    def reset(self) -> None:
        """Also forget the last check."""
        super().reset()
        self.inspected = ()
        self.summary = None
        self.lacks_service = False
        self.last_run_s = 0

    def observe(self, containers: Sequence[Container]) -> None:
        """Record its containers as they are now."""
        restarts = {item.details["Id"]: item.details["RestartCount"] for item in containers}
        for old in self.inspected:
            has_restarted = restarts.get(old.details["Id"], 0) > old.details["RestartCount"]
            if old.is_running and has_restarted:
                self.last_run_s = old.uptime_s + CHECK_S if old.uptime_s < EARLY_CRASH_S else 0
        self.inspected = containers

    def schedule(self, restarts: bool = False) -> None:
        """Have its containers brought up to date, and restarted in any case if it ``restarts``."""
        reason = self.error if self.phase is Phase.PENDING else ""
        self.reset()
        self.wait(reason)
        self.phase = Phase.PENDING
        self.needs_restart |= restarts

    def wait_for_pull(self, image: str) -> None:
        """Record that it is pending while a thread pulls its image."""
        self.wait(f"pulling {image}")
        self.awaits_dependency = False

    def wait_for_dependency(self, reason: str) -> bool:
        """Record that it is pending because of its ``depends_on``. Returns whether that is new."""
        is_new = not self.awaits_dependency
        self.wait(reason)
        self.awaits_dependency = True
        return is_new

    def begin_start(self, inodes: Mapping[str, int], late: Collection[str]) -> None:
        """Record that a thread starts it, although the ``late`` services do not run yet."""
        self.phase = Phase.STARTING
        self.error = ""
        self.needs_restart = False
        self.awaits_dependency = False
        self.inodes = inodes
        self.started_without = frozenset(late) - {self.name}

    def finish_start(self) -> None:
        """Record that the thread has succeeded."""
        self.phase = Phase.STARTED
        self.has_started = True
        self.is_late = False

    def abort(self) -> None:
        """Give up until it is scheduled again."""
        self.phase = Phase.ABORTED
        self.awaits_dependency = False


def _has_succeeded(container: Container) -> bool:
    return container.state["Status"] == "exited" and not container.state["ExitCode"]


def _is_healthy(container: Container, definition: Service) -> bool:
    if container.is_intercepted:
        listening = [port for _, port in container.sockets or ()]
        return is_program_healthy(definition, listening)
    # A placeholder keeps the health of its last interception until its checks have failed.
    if is_placeholder(container.image):
        return False
    return container.is_running and container.health == "healthy"
