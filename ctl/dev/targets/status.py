"""The record of one service, which the terminal, the web UI and the messages all read. Pure.

A target keeps one record for each service, observes its containers, and calls these transitions:

| transition | from | to |
| --- | --- | --- |
| ``reset`` | any state | ``STARTING``, and all that follows is reported again |
| ``wait`` | any state | ``STARTING``, with the reason |
| ``settle`` | any state | ``READY`` or ``COMPLETED`` |
| ``unsettle`` | ``READY`` or ``COMPLETED`` | ``STARTING`` |
| ``fail`` | any state | ``FAILED``, with the problem |

``unsettle`` does not leave ``FAILED``, so a crash loop is a failure also during its short runs. The
containers do not show whether they run the saved code: ``with_builds`` adds that, and only it gives
a service the state ``BUILDING``.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from knarr.ctl.dev.project.documents import Key
from knarr.ctl.projects.watch.builder import Build
from knarr.ctl.projects.watch.loop import Delay

STARTUP_S = 30.0
"""How long a service may stay unready without a failed container."""
STABLE_S = 5.0
"""How long a container must run after a restart to count as ready."""
CHECK_S = 2.0
URL_TIMEOUT_S = 15.0

_COUNTS_AND_TIMES = re.compile(r"\d+\w*( restarts?)?")


class State(StrEnum):
    """The values are shown to users, and stored for the web UI."""

    BUILDING = "building"
    STARTING = "starting"
    READY = "ready"
    COMPLETED = "completed"
    FAILED = "failed"
    LOCAL = "local"
    """Only shown, in place of ``READY`` or ``STARTING``: a program of the host serves it."""


@dataclass
class ServiceStatus:
    """A workload, a service on the engine, or an image that neither uses."""

    name: str
    state: State = State.STARTING
    images: Sequence[str] = ()
    """The services of the project that it is built from."""
    error: str = ""
    """Why it has failed, or what it waits for."""
    urls: Sequence[str] = ()
    untrusted_urls: Sequence[str] = ()
    """Those of ``urls`` whose certificates a browser would reject."""
    pods: Sequence[str] = ()
    build: Build = field(default_factory=Build)
    has_build: bool = False
    workload: Key | None = None
    containers: Sequence[Mapping[str, str]] = ()
    """On the engine: the ``id`` and ``name`` of each."""
    caveat: str = ""
    """What its readiness does not prove. It follows "is ready" in the printed line."""
    announced: State | None = None
    """The settled state that has been printed, unless the service has left it since."""
    reported: frozenset[str] = frozenset()
    """The problems that were printed since it was last settled, without their counts and times."""

    @property
    def url(self) -> str:
        """The URL that a user most likely wants: one for a browser, preferably with a hostname."""

        def rank(url: str) -> tuple[bool, ...]:
            is_for_browser = url.startswith("http")
            is_untrusted = url in self.untrusted_urls
            has_ip_address = bool(re.search(r"//[\d[]", url))
            return not is_for_browser, is_untrusted, has_ip_address

        return min(self.urls, key=rank, default="")

    @property
    def is_settled(self) -> bool:
        """Whether it needs nothing more."""
        return self.state in (State.READY, State.COMPLETED, State.LOCAL)

    def reset(self) -> None:
        """Start over, because its containers are being changed."""
        self.state = State.STARTING
        self.error = ""
        self.announced = None
        self.reported = frozenset()

    def wait(self, reason: str) -> None:
        """Record that it waits for something else, which is not a problem."""
        self.state = State.STARTING
        self.error = reason

    def settle(self, state: State, caveat: str = "") -> None:
        """Record that it is ready, or has completed."""
        self.state = state
        self.caveat = caveat
        self.error = ""
        self.reported = frozenset()

    def unsettle(self) -> None:
        """Record that it is not ready, for no known reason."""
        if self.is_settled:
            self.state = State.STARTING
            self.announced = None

    def fail(self, problem: str, identity: str = "") -> bool:
        """Record a problem, and return whether it is new.

        ``identity`` replaces it in that comparison.
        """
        identity = _COUNTS_AND_TIMES.sub("", identity or problem)
        is_new = identity not in self.reported
        self.state = State.FAILED
        self.error = problem
        self.announced = None
        self.reported |= {identity}
        return is_new

    def announce(self) -> str:
        """The words to print after the name of a settled service.

        The result is empty if they have been printed.
        """
        if not self.is_settled or self.announced is self.state:
            return ""
        self.announced = self.state
        return f"is ready{self.caveat}" if self.state is State.READY else "has completed"


def with_builds(
    workloads: Sequence[ServiceStatus], builds: Mapping[str, Build], delays: Mapping[str, Delay]
) -> list[ServiceStatus]:
    """Copies of the records, and one for each other image of ``builds``, sorted by name."""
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
    """A service that lacks a saved change is not ready."""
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
        return replace(status, state=state, error=delay.reason)
    return status


def _rank_build(build: Build) -> tuple[bool, bool, float]:
    """A running or failed build must not be hidden by another image that was built later."""
    return build.is_running, bool(build.error), build.finished_at
