"""The preconditions of a write, and the additional operations of the transaction that stores it.

Several apiservers share one store, and each decides from its own caches: which address is free, whether a quota is
exhausted. The transaction therefore checks in the store what the decision relied on. If another server has changed
that, nothing is written and the write is retried.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from knarr.control.api.kind import Kind


class Outdated(Exception):
    """A precondition of a write has changed. Retry once the caches have reached ``revision``."""

    def __init__(self, revision: int) -> None:
        super().__init__(f"decided on a state before revision {revision}")
        self.revision = revision


@dataclass(frozen=True)
class Companion:
    """Another object that the transaction writes, or deletes if ``obj`` is None. Its key must be at ``revision``.

    The store deletes it when its ``lease`` expires.
    """

    kind: Kind
    key: str
    obj: Any | None
    revision: int
    lease: int = 0


@dataclass(frozen=True)
class Basis:
    """The conditions of a write's transaction, and its operations beside writing the object.

    Attributes:
        tables: names and revisions. A table represents what its writers share, such as the node ports of all services.
            It must not have been written after the revision.
        written: tables that this write changes.
        unchanged: keys, and the revisions at which they must still be.
        companions: objects that are written or deleted together with this one.
        ended: tables that are no longer needed.
    """

    tables: Mapping[str, int] = field(default_factory=dict)
    written: tuple[str, ...] = ()
    unchanged: Mapping[str, int] = field(default_factory=dict)
    companions: tuple[Companion, ...] = ()
    ended: tuple[str, ...] = ()

    def __or__(self, other: "Basis") -> "Basis":
        """Combine both."""
        return Basis(
            {**self.tables, **other.tables},
            self.written + other.written,
            {**self.unchanged, **other.unchanged},
            self.companions + other.companions,
            self.ended + other.ended,
        )


NOTHING = Basis()
