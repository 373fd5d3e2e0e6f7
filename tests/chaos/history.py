"""The clients' operations and results, with the times of one clock (``time.monotonic`` of the test's process)."""

from dataclasses import dataclass, field
from typing import Any

UNKNOWN = float("inf")


@dataclass(slots=True)
class Op:
    """One call of a client on a key ``c/…``. Values written are unique in a run."""

    client: int
    kind: str
    """``put``, ``delete``, ``cas``, ``get``, or ``local`` (a serializable read: true once, maybe not now)."""
    key: str
    invoked: float
    written: str | None = None
    expected: str | None = None
    member: int = -1
    returned: float = UNKNOWN
    """UNKNOWN when the call failed: it may have taken effect, may yet, or never."""
    revision: int = 0
    """The header's: at which the call took effect."""
    result: str | None = None
    """The value that ``get`` and ``local`` read, or that ``cas`` found."""
    effective: bool = True
    """Whether a write made a revision: a delete of a missing key and a lost ``cas`` make none."""

    @property
    def is_write(self) -> bool:
        return self.kind in ("put", "delete", "cas")


@dataclass(frozen=True, slots=True)
class Event:
    """One change as a watch told it; ``value`` None is a deletion."""

    revision: int
    key: str
    value: str | None


@dataclass(slots=True)
class Segment:
    """One uninterrupted view of a watcher, resumed as often as needed: from ``start`` on nothing may be missing."""

    start: int
    responses: list[list[Event]] = field(default_factory=list)
    promises: list[tuple[int, int]] = field(default_factory=list)
    """(number of responses before it, revision) of each progress notification: all up to there was told."""

    @property
    def events(self) -> list[Event]:
        return [event for response in self.responses for event in response]

    @property
    def next_revision(self) -> int:
        return self.responses[-1][-1].revision + 1 if self.responses else self.start


@dataclass(slots=True)
class LeaseLife:
    """A lease with one key: it must not end before ``until``."""

    key: str
    ttl: int
    until: float
    """The last renewal that was acknowledged, counted from before it was sent, plus the TTL."""
    ended: float = UNKNOWN
    """When a client first knew of its end."""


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
    """The last one, after the run."""
