"""Health checks: runs a container's test periodically and maintains Docker's State.Health.

The health status is saved with the container's state, so the next engine resumes from it.
"""

import asyncio
import time
from dataclasses import dataclass
from typing import Self

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine.containers.lifecycle import Lifecycle
from knarr.cri_runtime.engine.errors import Conflict
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    Health,
    HealthConfig,
    HealthResult,
)
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.streams.client_io import OutputBuffer
from knarr.cri_runtime.engine.streams.execs import Execs
from knarr.formats.go_json import zero_value
from knarr.formats.rfc3339 import docker_time
from knarr.formats.units import format_duration
from knarr.streams.channels import STDERR, STDOUT

RESULTS_MAX = 5
OUTPUT_BYTES_MAX = 4096
SECOND = 10**9


@dataclass(frozen=True)
class HealthCheck:
    """A container's health check settings, with Docker's defaults applied. Times are in nanoseconds."""

    command: list[str]
    interval: int
    timeout: int
    start_period: int
    start_interval: int
    retries: int

    @classmethod
    def of(cls, config: Config) -> Self | None:
        """Read the health check from a container's Config, or return None if there is no health check."""
        healthcheck = config["Healthcheck"] or zero_value(HealthConfig)
        kind, *args = healthcheck["Test"] or ["NONE"]
        if kind not in ("CMD", "CMD-SHELL") or not args:
            return None
        shell = (config["Shell"] or ["/bin/sh", "-c"]) if kind == "CMD-SHELL" else []
        return cls(
            [*shell, *args],
            healthcheck["Interval"] or 30 * SECOND,
            healthcheck["Timeout"] or 30 * SECOND,
            healthcheck["StartPeriod"],
            healthcheck["StartInterval"] or 5 * SECOND,
            healthcheck["Retries"] or 3,
        )

    def pause(self, status: str, age: int) -> int:
        """Return the delay until the next check. ``age`` is the time since the container started."""
        return self.start_interval if status == "starting" and age < self.start_period else self.interval

    def apply_result(self, health: Health, result: HealthResult, age: int) -> Health:
        """Return the container's health after one more check. ``age`` is the container's uptime at that check.

        Failures during the start period are ignored until a check has succeeded.
        """
        status = health["Status"]
        streak = health["FailingStreak"]
        if result["ExitCode"] == 0:
            status = "healthy"
            streak = 0
        elif status != "starting" or age >= self.start_period:
            streak += 1
            status = "unhealthy" if streak >= self.retries else status
        return {"Status": status, "FailingStreak": streak, "Log": [*health["Log"], result][-RESULTS_MAX:]}


class HealthMonitor:
    """Runs the health checks of all running containers. Implements :class:`transitions.Observer`."""

    def __init__(self, containers: Lifecycle, execs: Execs, tasks: TaskSet) -> None:
        self._tasks = tasks
        self._containers = containers
        self._execs = execs
        self._watchers: dict[Container, asyncio.Task[None]] = {}
        self._starting: set[Container] = set()

    @property
    def is_needed(self) -> bool:
        """Whether any container is being monitored."""
        return bool(self._watchers)

    async def before_start(self, container: Container) -> None:
        """Discard the health status of the previous run."""
        self._starting.add(container)

    def started(self, container: Container) -> None:
        """Start monitoring a container."""
        if check := HealthCheck.of(container.config):
            state = container.state
            if container in self._starting or not state.health:
                state.health = {
                    "Status": "starting",
                    "FailingStreak": 0,
                    "Log": state.health["Log"] if state.health else [],
                }
            self._watchers[container] = self._tasks.start(self._watch(container, check), name="health")
        self._starting.discard(container)

    async def ended(self, container: Container) -> None:
        """Stop monitoring. As in Docker, a stopped container is unhealthy."""
        self._starting.discard(container)
        if task := self._watchers.pop(container, None):
            task.cancel()
        if (health := container.state.health) and health["Status"] != "unhealthy":
            health["Status"] = "unhealthy"
            await container.commit_state()

    def removed(self, container: Container) -> None:
        """Do nothing, because health monitoring already stopped when the container exited."""

    async def _watch(self, container: Container, check: HealthCheck) -> None:
        state = container.state
        while previous := state.health:
            await asyncio.sleep(check.pause(previous["Status"], time.time_ns() - state.started_at) / SECOND)
            started_at = time.time_ns()
            try:
                code, output = await self._test(container, check)
            except Conflict:  # it is paused
                continue
            if container.is_paused:
                continue
            result: HealthResult = {
                "Start": docker_time(started_at),
                "End": docker_time(time.time_ns()),
                "ExitCode": code,
                "Output": output,
            }
            state.health = check.apply_result(previous, result, started_at - state.started_at)
            if state.health["Status"] != previous["Status"]:
                self._containers.announce(container, f"health_status: {state.health['Status']}")
            await container.commit_state()

    async def _test(self, container: Container, check: HealthCheck) -> tuple[int, str]:
        """Run the health check once, and return its exit code and output. Raises Conflict.

        The exit code is -1 if the check timed out or could not run.
        """
        if container.interceptor:  # it may be at a breakpoint, and the image may lack the test's program
            return 0, f"Not checked: the container is served by {container.interceptor}"
        command = self._execs.create(container, {"Cmd": check.command, "AttachStdout": True, "AttachStderr": True})
        output = b""
        is_timed_out = False
        task = self._execs.start(command, tap := OutputBuffer((STDOUT, STDERR)), stays=False)
        try:
            await command.start_attempted.wait()  # startup delays on a busy node do not count toward the timeout
            async with asyncio.timeout(check.timeout / SECOND):
                async for _, data in tap:
                    output = (output + data)[: OUTPUT_BYTES_MAX + 1]
        except TimeoutError:
            is_timed_out = True
        finally:
            task.cancel()
            self._execs.forget(command)
        text = output[:OUTPUT_BYTES_MAX].decode(errors="replace") + ("..." if len(output) > OUTPUT_BYTES_MAX else "")
        if is_timed_out:
            return -1, f"Health check exceeded timeout ({format_duration(check.timeout)})" + (text and f": {text}")
        return (-1, command.failure) if command.failure or command.exit_code is None else (command.exit_code, text)
