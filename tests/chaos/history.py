"""The clients' operations and results, with the times of one clock (``time.monotonic`` of the test's process)."""

from dataclasses import dataclass, field
from typing import Any

UNKNOWN = float("inf")


@dataclass(slots=True)
class Op:
    """One call of a client on a key ``c/…``. Values written are unique in a run."""

    client: int
    kind: str
    """``put``, ``delete``, ``cas``, ``get``, or ``local`` (a serializable read, which may be stale)."""
    key: str
    invoked: float
    written: str | None = None
    expected: str | None = None
    member: int = -1
    returned: float = UNKNOWN
    """UNKNOWN if the call failed: it may have taken effect, may still do so, or may never."""
    revision: int = 0
    """The revision in the response header, at which the call took effect."""
    result: str | None = None
    """The value that ``get`` and ``local`` read, or that ``cas`` found."""
    effective: bool = True
    """Whether a write created a revision. Deleting a missing key and a failed ``cas`` do not."""

    @property
    def is_write(self) -> bool:
        return self.kind in ("put", "delete", "cas")


@dataclass(frozen=True, slots=True)
class Event:
    """One change as reported by a watch. A ``value`` of None is a deletion."""

    revision: int
    key: str
    value: str | None


@dataclass(slots=True)
class Segment:
    """A watcher's continuous view, resumed as often as needed. No event from ``start`` on may be missing."""

    start: int
    responses: list[list[Event]] = field(default_factory=list)
    promises: list[tuple[int, int]] = field(default_factory=list)
    """(number of preceding responses, revision) of each progress notification: all events up to it were delivered."""

    @property
    def events(self) -> list[Event]:
        return [event for response in self.responses for event in response]

    @property
    def next_revision(self) -> int:
        return self.responses[-1][-1].revision + 1 if self.responses else self.start


@dataclass(slots=True)
class LeaseLife:
    """A lease with one key. It must not expire before ``until``."""

    key: str
    ttl: int
    until: float
    """The time just before the last acknowledged renewal was sent, plus the TTL."""
    ended: float = UNKNOWN
    """When a client first observed that the lease had expired."""


@dataclass
class History:
    """Everything recorded in one run."""

    ops: list[Op] = field(default_factory=list)
    watchers: dict[str, list[Segment]] = field(default_factory=dict)
    leases: dict[str, LeaseLife] = field(default_factory=dict)
    """By key."""
    hashes: dict[str, tuple[int, int, int]] = field(default_factory=dict)
    """member -> (hash, compact revision, revision hashed), after the run."""
    final: dict[str, dict[str, Any]] = field(default_factory=dict)
    """member -> {key: (value, mod_revision)}, read locally after the run."""
    revision: int = 1
    """The last revision, after the run."""
