"""What happened in a run: the clients' requests, and the processes that the runtime really started."""

import json
import math
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from sim.runtime.processes import Process
from sim.world.timeline import START_S


@dataclass
class Request:
    """One HTTP request. ``target`` is the key of a container, the name of a volume or network, or empty."""

    verb: str
    target: str = ""
    options: dict[str, Any] = field(default_factory=dict)
    sent_at: float = math.inf
    accepted_at: float = math.inf
    """The time at which the response's headers arrived."""
    ended_at: float = math.inf
    """The time at which the response ended. For a request without a result, this is the end of its round."""
    status: int = 0
    body: bytes = b""
    is_open: bool = True
    has_result: bool = False
    """Whether the client knows the outcome. If not, the engine may have done any first part of the work."""
    is_doubtful: bool = False
    """Whether the engine died soon afterwards, so that the response may show a change that was never saved."""

    @cached_property
    def document(self) -> Any:
        return json.loads(self.body)

    @property
    def error(self) -> str:
        return self.document["message"] if self.status >= 400 and self.body else ""

    @property
    def has_succeeded(self) -> bool:
        return self.has_result and self.status < 300

    def overlaps(self, other: Request) -> bool:
        return other is not self and self.sent_at <= other.ended_at and other.sent_at <= self.ended_at

    def __str__(self) -> str:
        options = (f"{name}={value}" for name, value in self.options.items())
        return " ".join(filter(None, [self.verb, self.target, *options]))

    def describe(self) -> str:
        """Return the request with its times and its outcome."""
        outcome = f"{self.status} {self.error}" if self.has_result else "no result"
        return f"{self.sent_at - START_S:.4f} to {self.ended_at - START_S:.4f}: {self}: {outcome}"


@dataclass
class Run:
    """One run of a container's program."""

    process: Process
    started_at: float
    exited_at: float = math.inf
    stop_signals: list[float] = field(default_factory=list)
    """The times at which the process got SIGTERM."""
    stopped_at: float | None = None
    """When the process first got SIGTERM or SIGKILL at a client's request."""


@dataclass
class Container:
    """A container that a client has tried to create. ``key`` is unique, and is stored in a label."""

    key: str
    name: str
    policy: str
    network: str
    volume: str
    features: set[str]
    id: str = ""
    """The container's ID, once a client has learned it."""
    is_gone: bool = False
    """Whether a client has learned that the container no longer exists."""
    runs: list[Run] = field(default_factory=list)

    @property
    def process(self) -> Process | None:
        """The process that is running now."""
        return next((run.process for run in self.runs if run.exited_at == math.inf), None)


@dataclass
class History:
    """The record that clients and the runtime's observer write, and that the checks read."""

    containers: dict[str, Container] = field(default_factory=dict)
    requests: list[Request] = field(default_factory=list)
    unconfirmed_starts: set[str] = field(default_factory=set)
    """The CRI containers whose start the engine has requested without getting a reply. It may undo those starts."""
    active_at: float = 0.0
    """The latest time at which something changed in the runtime."""

    def requests_for(self, target: str, *verbs: str) -> list[Request]:
        """Return the requests with these verbs that name ``target``, or that name nothing, as a prune does."""
        return [request for request in self.requests if request.target in (target, "") and request.verb in verbs]

    def end_round(self, now: float) -> None:
        """Record that the engine is no longer working on the requests that have ended without a result."""
        for request in self.requests:
            if not request.is_open:
                request.ended_at = min(request.ended_at, now)
