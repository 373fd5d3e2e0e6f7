"""Checks each service's containers, and reports readiness, failures and URLs.

A container is ready once it stays running, passes its health check, and listens on a published port if it has any.
Listening ports are read from the kernel instead of probed, because a debugger would mistake a probe for its client.
"""

import re
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property

from knarr.containers.container_hosts import host_of
from knarr.control.client import Client as ApiClient
from knarr.control.insight.docker_subject import Container as Inspected
from knarr.control.insight.health.states import State as HealthState
from knarr.control.insight.interceptions import is_placeholder
from knarr.ctl.client.advice import why_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine import why
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.urls.browser import browser_url
from knarr.ctl.client.urls.container import published_targets
from knarr.ctl.client.urls.lookup import forwarder_report_dir
from knarr.ctl.client.urls.reach import Shell, Unreachable
from knarr.ctl.dev.plan.https_names import SchemePort, label_ports
from knarr.ctl.dev.project.documents import Key
from knarr.ctl.dev.targets.engine.service import EngineService
from knarr.ctl.dev.targets.https import HttpsNames
from knarr.ctl.dev.targets.remedies import advise_on_crash
from knarr.ctl.dev.targets.status import (
    CHECK_S,
    EXPOSED_S,
    STABLE_S,
    STARTUP_S,
    URL_TIMEOUT_S,
    State,
    exposed_ports,
    format_ports,
)
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.projects.engine.containers import Container
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_progress, warn

FIRST_RUN_S = 1.0
"""How long a container must run to count as ready when no health check or port can be checked."""
UNCHECKED = " (nothing was checked: it has no healthcheck or port)"
UNKNOWN_PORTS = " (nothing was checked: it has no healthcheck, and its ports cannot be seen from this host)"
_WORST_FIRST = (State.FAILED, State.STOPPED, State.STARTING, State.READY, State.COMPLETED)


def state_of(
    container: Inspected, is_task: bool = False, last_run_s: float = 0, exposed: Collection[int] = ()
) -> State:
    """Return whether a started container is starting, ready, completed, stopped or failed.

    ``last_run_s`` is how long the container ran before its last crash. ``exposed`` lists the ports on which it is
    expected to listen if it publishes none.
    """
    judged = container.judge().state
    if judged is HealthState.STOPPED and container.was_stopped:
        return State.STOPPED
    # A container that publishes a port is a server, for which even the exit code 0 is a failure.
    if judged is HealthState.COMPLETED and (is_task or not container.published):
        return State.COMPLETED
    if container.is_running and container.is_intercepted:
        return _state_of_program(container)
    if container.is_running and is_placeholder(container.image):
        return State.STARTING
    if judged not in (HealthState.STARTING, HealthState.READY):
        return State.FAILED
    if is_task or judged is HealthState.STARTING:
        return State.STARTING
    # The engine does not report how long the last run was, so a slow crash loop is only seen here.
    if container.details["RestartCount"] and container.uptime_s < last_run_s + STABLE_S:
        return State.STARTING
    if not container.published or container.sockets is None:
        is_checked = container.health or any(_listens(container, port) for port in exposed)
        wait_s = EXPOSED_S if exposed else FIRST_RUN_S
        return State.READY if is_checked or container.uptime_s >= wait_s else State.STARTING
    if any(_listens(container, port) for _, port in container.published):
        return State.READY
    return State.FAILED if container.uptime_s > STARTUP_S else State.STARTING


def _state_of_program(container: Inspected) -> State:
    """Return the state of an intercepted container, whose program runs on the host.

    There is no startup timeout, because the program may be waiting for a debugger.
    """
    if not container.published:
        return State.READY
    is_listening = any(_listens(container, port) for _, port in container.published)
    return State.READY if container.sockets and is_listening else State.STARTING


def _listens(container: Inspected, port: int) -> bool:
    if container.sockets is None:
        return container.uptime_s >= FIRST_RUN_S
    # A published port leads to the container's own address, so it cannot reach a listener on
    # loopback, unless the container is intercepted.
    for address, number in container.sockets:
        is_loopback = address.startswith("127.") or address == "::1"
        if number == port and (container.is_intercepted or not is_loopback):
            return True
    return False


def _caveat(containers: Sequence[Inspected], exposed: Collection[int]) -> str:
    """Return text to append to the "is ready" message if readiness is unconfirmed, and otherwise an empty string."""
    visible = [item for item in containers if item.sockets is not None]
    is_listening = any(_listens(item, port) for item in visible for port in exposed)
    if is_listening or any(item.health or item.published for item in containers):
        return ""
    if not exposed:
        return UNCHECKED
    return f", but does not listen on port {format_ports(exposed)} yet" if visible else UNKNOWN_PORTS


def _has_address(container: Inspected) -> bool:
    networks = container.details["NetworkSettings"]["Networks"] or {}
    return any(network["IPAddress"] for network in networks.values())


def report_failure(service: EngineService, problem: str, advice: str = "", brief: str = "") -> None:
    """Record why a service is not ready, and print the problem if it is new."""
    service.lacks_service = False
    if service.fail(problem, brief=brief):
        report_progress(f"service {service.name} is not ready: {problem}{advice}")


class Reporter:
    """Updates and prints each service's status, based on its containers. The methods raise CtlError."""

    def __init__(self, context: Context, client: Client, cluster: ApiClient) -> None:
        self._context = context
        self._client = client
        self._https = HttpsNames(context, cluster)
        self._plain_urls: dict[str, list[str]] = {}
        self._aliases: dict[str, Key] = {}
        """Maps each service name to the ExternalName Service that provides its HTTPS hostnames."""
        self._labels: set[str] = set()
        self._report_dir = forwarder_report_dir(context.layout.state_dir)

    def keep_only(self, services: Collection[str]) -> None:
        """Remove the HTTPS names of the services that the project no longer defines."""
        self._labels = {object_name(service) for service in services}
        self._https.keep_containers(services)

    def check(
        self,
        service: EngineService,
        containers: Sequence[Container],
        replicas: int,
        is_outdated: bool,
    ) -> None:
        """Update a service's state, and print any change. Readiness is not announced if ``is_outdated`` is set."""
        summary = [(container.id, container.summary["State"]) for container in containers]
        is_known = service.is_settled or service.has_failed
        if is_known and summary == service.summary and time.monotonic() < service.next_check:
            self._announce_https(service)
            return
        service.summary = summary
        service.next_check = time.monotonic() + CHECK_S
        with suppress(DaemonError):  # a container was removed meanwhile
            inspected = [why.inspect(self._client, container.id) for container in containers]
            has_crashed = service.observe(inspected) and service.state is State.READY
            self._update_state(service, replicas, is_outdated)
            # The first restart is so quick that the container is rarely seen while it is down.
            if has_crashed and not service.has_failed:
                crashed = min(inspected, key=lambda container: container.uptime_s)
                advice = f"\n  {self._suggest_why(crashed)}"
                report_failure(service, "Its container exited, and was restarted.", advice)
        self._announce_urls(service)
        self._name_container(service)
        self._announce_https(service)

    def _update_state(self, service: EngineService, replicas: int, is_outdated: bool) -> None:
        image_ports = [port for item in service.inspected for port in item.details["Config"].get("ExposedPorts") or ()]
        exposed = exposed_ports(service.definition, image_ports)
        states = [state_of(item, service.is_task, service.last_run_s, exposed) for item in service.inspected]
        worst = min(states, key=_WORST_FIRST.index, default=State.COMPLETED)
        if replicas and not states:
            report_failure(service, "Its container was removed. Restart the service, or 'ctl dev'.")
        elif worst is State.FAILED:
            self._explain(service, service.inspected[states.index(worst)])
        elif worst is State.STOPPED:
            if service.stop():
                report_progress(f"service {service.name} was stopped")
        elif worst is State.STARTING:
            service.unsettle()
        else:
            service.settle(worst, _caveat(service.inspected, exposed))
            service.lacks_service = False
            if states and not is_outdated and (outcome := service.announce()):
                report_progress(f"service {service.name} {outcome}")

    def _explain(self, service: EngineService, container: Inspected) -> None:
        """Report why a container failed. If its logs mention a service that had not started yet, show it as waiting."""
        container_id = container.details["Id"]
        response = why.explain(self._client, container_id)
        words = re.findall(r"[\w.-]*\w", " ".join([response.error_line, *response.log_lines]))
        needed = service.started_without.intersection(words)
        if needed:
            service.wait(f"waiting for {min(needed)} to start")
            service.lacks_service = True
            return
        current = why.inspect(self._client, container_id)
        if state_of(current) is not State.FAILED:  # it has restarted
            return
        published = {port for _, port in current.published}
        bound = {port for _, port in current.sockets or ()}
        if current.is_running and not current.judge().is_problem and published.isdisjoint(bound):
            if message := service.linger(published, [port for port in bound if _listens(current, port)]):
                report_progress(f"service {service.name} {message}")
        else:
            has_succeeded = not (current.is_running or current.state["ExitCode"] or current.state["Error"])
            remedy = advise_on_crash([response.error_line, *response.log_lines], has_succeeded)
            details = self._suggest_why(container)
            advice = "".join(f"\n  {line}" for line in (remedy, details) if line)
            report_failure(service, response.summary, advice, response.brief)

    def _suggest_why(self, container: Inspected) -> str:
        return "For details, run: " + why_command(f"container/{container.name}", "", self._context)

    def _announce_urls(self, service: EngineService) -> None:
        running = [container for container in service.inspected if container.is_running]
        urls = [url for container in running for url in self._find_urls(service, container)]
        announced = self._plain_urls.get(service.name, ())
        for url in urls:
            if url not in announced:
                report_progress(f"service {service.name}: {url}")
        if urls or service.is_settled or service.has_failed:
            self._plain_urls[service.name] = urls

    def _find_urls(self, service: EngineService, container: Inspected) -> list[str]:
        """The URLs of the published ports on which a container listens."""
        urls = []
        for port, target in published_targets(container.details).items():
            if not _listens(container, port):
                continue
            try:
                url = Shell(self._report_dir).reach(replace(target, is_listening=True))
                urls.append(browser_url(url))
            except Unreachable as err:
                if container.uptime_s > URL_TIMEOUT_S:
                    warn(f"service {service.name} is not reachable from this shell: {err}")
        return urls

    @cached_property
    def _has_proxy(self) -> bool:
        """Whether the cluster has a proxy that can serve HTTPS names. Without a node, it has none."""
        return read_settings(self._context.layout).has_node

    def _name_container(self, service: EngineService) -> None:
        """Point the service's HTTPS hostnames at its first running container."""
        container = next((item for item in service.inspected if item.is_running), None)
        if container is None or not _has_address(container):
            return
        targets = published_targets(container.details)
        schemes = [SchemePort(port, target.scheme, target.is_http) for port, target in targets.items()]
        other_labels = self._labels - {object_name(service.name)}
        ports = label_ports(service.name, schemes, other_labels)
        if (ports and self._has_proxy) or service.name in self._aliases:
            self._aliases[service.name] = self._https.expect_container(service.name, host_of(container.name), ports)

    def _announce_https(self, service: EngineService) -> None:
        plain = self._plain_urls.get(service.name, ())
        alias = self._aliases.get(service.name)
        keys = [alias] if alias and plain else []
        self._https.poll(dict.fromkeys(keys, f"service {service.name}"))
        self._https.add_urls(service, plain, keys)
