"""Checks the containers of each service, and reports when it is ready, why it is not, and its URLs.

A container is ready if it has kept running, has passed its health check, and listens on a published port if it has any.
Ports are looked up in the kernel's tables, because a debugger would take a test connection for its client.
"""

import re
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from knarr.control.insight.docker_subject import Container as Inspected
from knarr.ctl.client.context import Context
from knarr.ctl.client.docker import why
from knarr.ctl.client.docker.engine import Client
from knarr.ctl.client.docker.errors import DaemonError
from knarr.ctl.client.urls.container import published_targets
from knarr.ctl.client.urls.lookup import forwarder_report_dir
from knarr.ctl.client.urls.reach import Shell, Unreachable
from knarr.ctl.dev.targets.pods.report import CHECK_S, STABLE_S, STARTUP_S, URL_TIMEOUT_S
from knarr.ctl.dev.targets.start_order import COMPLETED, HEALTHY
from knarr.ctl.dev.targets.status import ServiceStatus, State
from knarr.ctl.projects.engine.containers import Container
from knarr.ctl.projects.progress import report_progress, warn

FIRST_RUN_S = 1.0
"""How long a container that offers no other evidence must run to count as ready."""
_WORST_FIRST: tuple[State, ...] = ("failed", "starting", "ready", "completed")


def state_of(container: Inspected) -> State:
    """The state of a container that has been started. Pure."""
    state, health, restarts = container.state, container.health, container.details["RestartCount"]
    # A container that publishes a port is a server, for which even the exit code 0 is a failure.
    if state["Status"] == "exited" and not state["ExitCode"] and not container.published:
        return "completed"
    if not container.is_running or health == "unhealthy":
        return "failed"
    # A crash-looping container runs for a moment after each restart, and must not be called ready then.
    if health == "starting" or (restarts and container.uptime_s < STABLE_S):
        return "starting"
    if not container.published or container.sockets is None:
        return "ready" if health or container.uptime_s >= FIRST_RUN_S else "starting"
    if any(_listens(container, port) for _, port in container.published):
        return "ready"
    return "failed" if container.uptime_s > STARTUP_S else "starting"


def _listens(container: Inspected, port: int) -> bool:
    # A published port leads to the container's own address, so it cannot reach a listener on loopback.
    public = (number for address, number in container.sockets or () if not re.match(r"127\.|::1$", address))
    return container.uptime_s >= FIRST_RUN_S if container.sockets is None else port in public


@dataclass
class _Service:
    """What is known and has been reported of a service since its containers were started."""

    containers: Sequence[Inspected] = ()
    summary: object = None
    next_check: float = 0
    state: State = "starting"
    announced: State = "starting"
    problem: str = ""
    is_waiting: bool = False
    problems: set[str] = field(default_factory=set)


class Reporter:
    """Prints each change of state once. The methods raise CtlError."""

    def __init__(self, context: Context, client: Client) -> None:
        self._client, self._report_dir = client, forwarder_report_dir(context.layout.state_dir)
        self._services: dict[str, _Service] = {}
        self._urls: dict[str, list[str]] = {}

    def reset(self, name: str) -> None:
        """Forget the state of a service, whose containers are being changed."""
        self._services.pop(name, None)

    def fail(self, name: str, problem: str, advice: str = "") -> None:
        """Report why a service is not ready."""
        service = self._services.setdefault(name, _Service())
        service.state, service.announced, service.problem = "failed", "failed", problem
        service.is_waiting = False
        if (
            identity := re.sub(r"\d+\w*( restarts?)?", "", problem)
        ) not in service.problems:  # without counts and times
            service.problems.add(identity)
            report_progress(f"service {name} is not ready: {problem}{advice}")

    def check(
        self, name: str, containers: Sequence[Container], replicas: int, is_outdated: bool, absent: Collection[str]
    ) -> None:
        """Update the state of a service. If it ``is_outdated``, it is not called ready.

        ``absent`` are services that it had to start without. A failure that names one of them counts as a wait.
        """
        service = self._services.setdefault(name, _Service())
        summary = [(container.id, container.summary["State"]) for container in containers]
        if service.state != "starting" and summary == service.summary and time.monotonic() < service.next_check:
            return
        service.summary, service.next_check = summary, time.monotonic() + CHECK_S
        with suppress(DaemonError):  # a container was removed meanwhile
            service.containers = [why.inspect(self._client, container.id) for container in containers]
            states = [*map(state_of, service.containers)]
            state = next(state for state in _WORST_FIRST if state in states or state == "completed")
            if replicas and not containers:
                self.fail(name, "Its container was removed. Restart the service, or 'ctl dev'.")
            elif state == "failed":
                self._explain(name, service.containers[states.index("failed")], absent)
            elif state != "starting":
                service.state, service.problem, service.problems = state, "", set()
                if service.announced != state and containers and not is_outdated:
                    report_progress(f"service {name} {'is ready' if state == 'ready' else 'has completed'}")
                    service.announced = state
            elif service.state != "failed":  # a crash loop is a failure also during its short runs
                service.state = state
        self._announce_urls(name, service)

    def meets(self, name: str, condition: str) -> bool:
        """Whether a service met a condition of ``depends_on`` at its last check."""
        service = self._services.get(name)
        if service is None or service.summary is None:
            return False
        if condition in (COMPLETED, HEALTHY) and not service.containers:
            return service.state == "completed"  # it has no replicas; else its container was removed
        if condition == COMPLETED:
            return all(item.state["Status"] == "exited" and not item.state["ExitCode"] for item in service.containers)
        return condition != HEALTHY or all(c.is_running and c.health == "healthy" for c in service.containers)

    def has_failed(self, name: str) -> bool:
        """Whether a service has failed, also for lack of another one."""
        return self._services.get(name, _Service()).state == "failed"

    def lacks_health_check(self, name: str) -> bool:
        """Whether a service runs, but can never become healthy."""
        return any(item.is_running and not item.health for item in self._services.get(name, _Service()).containers)

    def status(self, name: str) -> ServiceStatus:
        """The state of a service at its last check."""
        service = self._services.get(name, _Service())
        state = "starting" if service.is_waiting and service.state == "failed" else service.state
        return ServiceStatus(name, state, [name], service.problem, self._urls.get(name, ()))

    def _explain(self, name: str, container: Inspected, absent: Collection[str]) -> None:
        response, service = why.explain(self._client, container.details["Id"]), self._services[name]
        if needed := {*absent} & {*re.findall(r"[\w.-]*\w", " ".join(response.log_lines))}:
            service.state, service.is_waiting, service.problem = "failed", True, f"waiting for {min(needed)} to start"
        elif state_of(why.inspect(self._client, container.details["Id"])) == "failed":  # else the text is of a new run
            self.fail(name, response.summary, f"\n  For details, run: ctl why container/{container.name}")

    def _announce_urls(self, name: str, service: _Service) -> None:
        urls = []
        for container in (item for item in service.containers if item.is_running):
            for port, target in published_targets(container.details).items():
                try:
                    if _listens(container, port):
                        urls.append(str(Shell(self._report_dir).reach(replace(target, is_listening=True))))
                except Unreachable as err:
                    if container.uptime_s > URL_TIMEOUT_S:
                        warn(f"service {name} is not reachable from this shell: {err}")
        for url in (url for url in urls if url not in self._urls.get(name, ())):
            report_progress(f"service {name}: {url}")
        if urls or service.state != "starting":
            self._urls[name] = urls
