"""API Priority and Fairness, which limits the concurrent requests of each priority level.

A running request occupies a slot, called a seat. The request's first authorization check calls ``Fairness.enter`` to
take a seat, which costs a microsecond or two. If no seat is free, ``Busy`` is raised, and the request waits and then
restarts. Watches and streams need no seat.
"""

import asyncio
import math
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING

from knarr.control.api.errors import Details, TooManyRequests
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.requests.fair_queuing import Full, Level
from knarr.control.apiserver.requests.flow_matching import flow_of, matches, matches_path, sort_by_precedence
from knarr.control.apiserver.requests.metrics import STREAMS
from knarr.processes.metrics import Text

if TYPE_CHECKING:
    from knarr.control.apiserver.identity import User
    from knarr.control.apiserver.requests.request import Attributes
    from knarr.control.apiserver.store.feed import Feed
    from knarr.protos.k8s import flowcontrol_v1_pb2 as flowcontrol

SCHEMAS = by_name("flowschemas")
LEVELS = by_name("prioritylevelconfigurations")
SEATS = 100
"""The default maximum number of concurrent requests.

kube-apiserver allows 600, but uses all CPUs. knarr uses one CPU, so a higher limit would not increase throughput.
"""
FLOW_CACHE_MAX = 4096


@dataclass(eq=False, slots=True)
class Flow:
    """A classified flow of requests. ``uid`` is the UID of its FlowSchema. Long-running requests need no seat."""

    level: Level
    schema: str
    uid: str
    name: str
    is_long_running: bool
    seen: int = 0
    """The number of requests that have not yet been added to the metrics."""


class Seat:
    """A request's concurrency slot.

    ``is_taken`` is true while the request counts against its priority level's limit.
    """

    __slots__ = ("flow", "is_taken")

    def __init__(self, flow: Flow, is_taken: bool) -> None:
        self.flow = flow
        self.is_taken = is_taken

    def leave(self) -> None:
        """Release the concurrency slot, so that the next request can run."""
        if self.is_taken:
            self.is_taken = False
            self.flow.level.leave()


class Busy(Exception):
    """Raised when a priority level is at its concurrency limit. Await ``wait_for_seat`` and then retry the request."""

    def __init__(self, seat: Seat) -> None:
        super().__init__("too many requests")
        self.seat = seat

    async def wait_for_seat(self) -> None:
        """Wait for a free concurrency slot. Raises TooManyRequests."""
        try:
            await self.seat.flow.level.wait(self.seat.flow.name)
        except Full as err:
            message = "too many requests, please try again later"
            raise TooManyRequests(message, Details(retry_after_seconds=1)) from err
        self.seat.is_taken = True


class Fairness:
    """Assigns requests to priority levels according to the FlowSchemas, and enforces the concurrency limits."""

    def __init__(self, feed: Feed, seats: int = SEATS) -> None:
        self._seats = seats
        self.changed = asyncio.Event()
        """Set when a request detects that a flow schema or a priority level has changed."""
        self._schema_cache = feed.cache(SCHEMAS)
        self._level_cache = feed.cache(LEVELS)
        self._seen = -1
        """The number of cache changes that have been loaded."""
        self._levels: dict[str, Level] = {}
        self._schemas: list[flowcontrol.FlowSchema] = []
        self._flows: dict[tuple[str, tuple[str, ...], str, str, str, str], Flow | None] = {}
        self._dispatched: Counter[tuple[str, str]] = Counter()

    def enter(self, user: User, attributes: Attributes) -> Seat | None:
        """Take a concurrency slot for a request, or return None if no FlowSchema matches.

        Raises Busy if the request must wait.
        """
        if self._seen != self._schema_cache.changes + self._level_cache.changes:
            self._read()
        key = user.name, user.groups, attributes.verb, attributes.group, attributes.resource, attributes.namespace
        try:
            flow = self._flows[key]
        except KeyError:
            flow = self._find(user, attributes)
            if len(self._flows) >= FLOW_CACHE_MAX:
                self._forget()
            self._flows[key] = flow
        if flow is None:
            return None
        flow.seen += 1
        if flow.is_long_running:
            return Seat(flow, False)
        if flow.level.enter():
            return Seat(flow, True)
        raise Busy(Seat(flow, False))

    def classify(self, user: User, verb: str, path: str) -> Seat | None:
        """Like ``enter``, for a non-resource URL such as discovery. Such a request never waits."""
        if self._seen != self._schema_cache.changes + self._level_cache.changes:
            self._read()
        for schema in self._schemas:
            level = self._levels.get(schema.spec.priorityLevelConfiguration.name)
            if level is not None and matches_path(schema, user, verb, path):
                return Seat(Flow(level, schema.metadata.name, schema.metadata.uid, "", is_long_running=True), False)
        return None

    def _find(self, user: User, attributes: Attributes) -> Flow | None:
        for schema in self._schemas:
            level = self._levels.get(schema.spec.priorityLevelConfiguration.name)
            if level is not None and matches(schema, user, attributes):
                is_long_running = attributes.verb == "watch" or attributes.resource.partition("/")[2] in STREAMS
                return Flow(
                    level, schema.metadata.name, schema.metadata.uid, flow_of(schema, user, attributes), is_long_running
                )
        return None

    def _forget(self) -> None:
        """Clear the cached request flows, but keep their request counts."""
        self._count()
        self._flows.clear()

    def _count(self) -> None:
        for flow in filter(None, self._flows.values()):
            self._dispatched[flow.schema, flow.level.name] += flow.seen
            flow.seen = 0

    def _read(self) -> None:
        """Reload the FlowSchemas and priority levels. Running and queued requests keep their current level."""
        schemas = self._schema_cache
        levels = self._level_cache
        self._seen = schemas.changes + levels.changes
        self.changed.set()
        self._forget()
        self._schemas = sort_by_precedence(item.obj for item in schemas.items(SCHEMAS.registry_prefix))
        specs = {item.obj.metadata.name: item.obj for item in levels.items(LEVELS.registry_prefix)}
        shares = sum(_share(spec).nominalConcurrencyShares for spec in specs.values()) or 1
        self._levels = {name: _level(spec, shares, self._seats, self._levels.get(name)) for name, spec in specs.items()}
        limited = [level for level in self._levels.values() if level.seats is not None]
        for level in limited:
            level.others = limited
        for level in self._levels.values():
            level.dispatch()

    def write(self, text: Text) -> None:
        """Write the metrics, under Kubernetes' names."""
        prefix = "apiserver_flowcontrol_"
        self._count()
        for (schema, level), count in sorted(self._dispatched.items()):
            labels = {"flow_schema": schema, "priority_level": level}
            text.counter(f"{prefix}dispatched_requests_total", "Requests, by flow schema.", count, **labels)
        for name, state in sorted(self._levels.items()):
            text.gauge(
                f"{prefix}current_executing_requests", "Requests in flight.", state.executing, priority_level=name
            )
            text.gauge(f"{prefix}current_inqueue_requests", "Queued requests.", state.waiting, priority_level=name)
            if state.seats is not None:
                text.gauge(f"{prefix}nominal_limit_seats", "Seats.", state.seats, priority_level=name)
            for reason, count in sorted(state.refused.items()):
                labels = {"priority_level": name, "reason": reason}
                text.counter(f"{prefix}rejected_requests_total", "Rejected requests.", count, **labels)


def _share(
    level: flowcontrol.PriorityLevelConfiguration,
) -> flowcontrol.LimitedPriorityLevelConfiguration | flowcontrol.ExemptPriorityLevelConfiguration:
    return level.spec.limited if level.spec.type == "Limited" else level.spec.exempt


def _level(spec: flowcontrol.PriorityLevelConfiguration, shares: int, seats: int, old: Level | None) -> Level:
    """Build a Level from a PriorityLevelConfiguration. If ``old`` is given, update and return it instead."""
    level = old if old is not None else Level(spec.metadata.name)
    level.uid = spec.metadata.uid
    if spec.spec.type != "Limited":
        level.seats = None
        return level
    limited = spec.spec.limited
    level.seats = math.ceil(seats * limited.nominalConcurrencyShares / shares)
    level.lendable = round(level.seats * limited.lendablePercent / 100)
    percent = limited.borrowingLimitPercent if limited.HasField("borrowingLimitPercent") else math.inf
    level.borrowable = level.seats * percent / 100 if level.seats else 0
    queuing = limited.limitResponse.queuing
    is_queued = limited.limitResponse.type == "Queue"
    level.queues, level.hand_size = (queuing.queues, queuing.handSize) if is_queued else (0, 1)
    level.length_max = queuing.queueLengthLimit
    return level
