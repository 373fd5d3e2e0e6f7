"""Defines the status of a service, as shown in the terminal and the web UI.

The deployment target observes the containers, and changes the status with these methods:

- ``reset`` sets ``STARTING``, and forgets which messages were printed.
- ``wait`` sets ``STARTING``, and records the reason.
- ``linger`` is like ``wait``, for a server that is slow to open its port.
- ``settle`` sets ``READY`` or ``COMPLETED``.
- ``unsettle`` goes back from ``READY``, ``COMPLETED`` or ``STOPPED`` to ``STARTING``.
- ``stop`` sets ``STOPPED``.
- ``fail`` sets ``FAILED``, and records the problem.

``unsettle`` does not clear ``FAILED``, so a crash-looping service stays failed between crashes. ``with_builds`` adds
the state of the builds, and is the only source of ``BUILDING``. This module is pure (it does no I/O).
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from knarr.ctl.dev.project.documents import Key
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.watch.builder import Build
from knarr.ctl.projects.watch.loop import Delay

STARTUP_S = 30.0
"""How long a service may take to become ready before the delay is treated as a problem.

While Kubernetes reports a pod as unready, the initial delay of the pod's probes is added to this time.
"""
STABLE_S = 5.0
"""How long a container must run after a restart to count as ready."""
EXPOSED_S = 15.0
"""How long to wait for a port that is exposed but not published. A database may need this long to initialize."""
CHECK_S = 2.0
URL_TIMEOUT_S = 15.0

_COUNTS_AND_TIMES = re.compile(r"\d+\w*( restarts?)?")


class State(StrEnum):
    """The state of a service, as shown in the terminal and the web UI."""

    BUILDING = "building"
    STARTING = "starting"
    READY = "ready"
    COMPLETED = "completed"
    STOPPED = "stopped"
    FAILED = "failed"
    LOCAL = "local"
    """A display-only state for a service that runs as a host program through ``--local``."""


@dataclass
class ServiceStatus:
    """The status of a workload, a Compose service, or a built image that nothing runs directly."""

    name: str
    state: State = State.STARTING
    images: Sequence[str] = ()
    """The names of the project's services that provide the images for this workload."""
    error: str = ""
    """The reason why the service has failed or is waiting."""
    urls: Sequence[str] = ()
    untrusted_urls: Sequence[str] = ()
    """The URLs whose certificates a browser would reject."""
    pods: Sequence[str] = ()
    build: Build = field(default_factory=Build)
    has_build: bool = False
    workload: Key | None = None
    containers: Sequence[Mapping[str, str]] = ()
    """The ``id`` and ``name`` of each container, if the service runs on the Compose engine."""
    caveat: str = ""
    """A note to print after "is ready", for example that no readiness check was possible."""
    announced: State | None = None
    """The ready or completed state that was last printed, or None if the state has changed since then."""
    reported: frozenset[str] = frozenset()
    """The problems printed since the service was last ready, with numbers removed to detect repeats."""
    brief: str = ""
    """A one-line version of ``error``, or an empty string if there is none."""

    @property
    def url(self) -> str:
        """The best URL to show, preferring HTTP(S), trusted certificates, and hostnames over IP addresses."""

        def rank(url: str) -> tuple[bool, ...]:
            is_for_browser = url.startswith("http")
            is_untrusted = url in self.untrusted_urls
            has_ip_address = bool(re.search(r"//[\d[]", url))
            return not is_for_browser, is_untrusted, has_ip_address

        return min(self.urls, key=rank, default="")

    @property
    def is_settled(self) -> bool:
        """Whether the service is ready, has completed, or runs on the host."""
        return self.state in (State.READY, State.COMPLETED, State.LOCAL)

    @property
    def is_lingering(self) -> bool:
        """Whether the service is still starting, and the user has been told that its port is not open yet."""
        return self.state is State.STARTING and self.error in self.reported

    def reset(self) -> None:
        """Return to the starting state, and forget which messages were printed."""
        self.state = State.STARTING
        self.error = ""
        self.announced = None
        self.reported = frozenset()

    def wait(self, reason: str) -> None:
        """Record that the service is waiting, and why."""
        self.state = State.STARTING
        self.error = reason

    def linger(self, ports: Iterable[int], open_ports: Collection[int]) -> str:
        """Record that a running server does not listen on ``ports`` yet. Return a message, or "" if already shown."""
        self.wait(f"nothing listens on port {format_ports(ports)} yet")
        if self.error in self.reported:
            return ""
        self.reported |= {self.error}
        advice = "If that does not change, look for the cause in its log."
        if open_ports:
            advice = f"It listens on port {format_ports(open_ports)}. If that is its server, publish that port."
        return f"is still starting: {self.error}.\n  {advice}"

    def settle(self, state: State, caveat: str = "") -> None:
        """Record that the service is ready or has completed."""
        self.state = state
        self.caveat = caveat
        self.error = ""
        self.reported = frozenset()

    def unsettle(self) -> None:
        """Move a ready, completed or stopped service back to the starting state."""
        if self.is_settled or self.state is State.STOPPED:
            self.state = State.STARTING
            self.announced = None

    def stop(self) -> bool:
        """Record that another command has stopped the service, and return whether that is new."""
        is_new = self.state is not State.STOPPED
        self.state = State.STOPPED
        self.error = ""
        self.announced = None
        return is_new

    def fail(self, problem: str, identity: str = "", brief: str = "") -> bool:
        """Record a failure, and return whether it has not been reported before.

        If ``identity`` is given, it is used instead of ``problem`` to detect repeats.
        """
        identity = _COUNTS_AND_TIMES.sub("", identity or problem)
        is_new = identity not in self.reported
        self.state = State.FAILED
        self.error = problem
        self.brief = brief
        self.announced = None
        self.reported |= {identity}
        return is_new

    def announce(self) -> str:
        """Return "is ready" or "has completed" once after each such state change, and an empty string otherwise."""
        if not self.is_settled or self.announced is self.state:
            return ""
        self.announced = self.state
        return f"is ready{self.caveat}" if self.state is State.READY else "has completed"


def format_ports(ports: Iterable[int]) -> str:
    """Format the first few port numbers as alternatives, such as "80 or 443"."""
    return " or ".join(map(str, sorted(set(ports))[:3]))


def exposed_ports(service: Service, image_ports: Iterable[str]) -> set[int]:
    """Return the TCP ports in a service's ``expose`` and its image's EXPOSE. Only the first port of a range counts."""
    # A worker often reuses the web server's image with another command, so the image's ports do not apply to it.
    is_repurposed = "build" in service and (service.get("command") or service.get("entrypoint"))
    texts = [*service.get("expose", ()), *(() if is_repurposed else image_ports)]
    matches = (re.fullmatch(r"(\d+)(-\d+)?(/tcp)?", text.lower()) for text in texts)
    return {int(match[1]) for match in matches if match}


def with_builds(
    workloads: Sequence[ServiceStatus], builds: Mapping[str, Build], delays: Mapping[str, Delay]
) -> list[ServiceStatus]:
    """Return copies of the statuses with build information added, sorted by name.

    Each built image that no workload uses gets its own entry.
    """
    used: set[str] = set()
    for workload in workloads:
        used.add(workload.name)
        used.update(workload.images)
    # A base image has no workload to wait for.
    state = State.COMPLETED if workloads else State.STARTING
    images = [ServiceStatus(name, state, [name]) for name in builds if name not in used]
    statuses = sorted([*workloads, *images], key=lambda status: status.name)
    return [_with_build(status, builds, delays) for status in statuses]


def _with_build(status: ServiceStatus, builds: Mapping[str, Build], delays: Mapping[str, Delay]) -> ServiceStatus:
    """Return a copy of a status, with its state overridden by a running or failed build or a pending change."""
    own = [builds[name] for name in (*status.images, status.name) if name in builds]
    build = max(own, key=_rank_build, default=Build())
    delay = next((delays[name] for name in status.images if name in delays), None)
    status = replace(status, build=build, has_build=bool(own))
    if build.is_running:
        return replace(status, state=State.BUILDING, error="")
    if build.error:
        return replace(status, state=State.FAILED, error=build.error)
    if delay:
        state = State.FAILED if delay.is_failure else State.STARTING
        return replace(status, state=state, error=delay.reason, brief="")
    return status


def _rank_build(build: Build) -> tuple[bool, int, bool, float]:
    """Return a sort key that ranks the longest running build highest, then failed builds, and then the most recent."""
    return build.is_running, build.elapsed_s, bool(build.error), build.finished_at
