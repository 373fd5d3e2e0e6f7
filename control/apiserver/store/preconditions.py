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
    """An additional object to write in the same transaction, or to delete if ``obj`` is None.

    The transaction fails unless ``key`` is still at ``revision``. ``lease`` is an optional etcd lease ID.
    """

    kind: Kind
    key: str
    obj: Any | None
    revision: int
    lease: int = 0


@dataclass(frozen=True)
class Basis:
    """The preconditions and additional operations of the transaction that stores an object.

    A "table" is an empty marker key that guards shared state, such as the set of allocated node ports. Every write that
    changes the state also rewrites the marker.

    Attributes:
        tables: the tables that must not have been written after the given revisions.
        written: the tables to mark as changed.
        unchanged: the keys that must still be at the given revisions.
        companions: other objects to write or delete.
        ended: the tables to delete.
    """

    tables: Mapping[str, int] = field(default_factory=dict)
    written: tuple[str, ...] = ()
    unchanged: Mapping[str, int] = field(default_factory=dict)
    companions: tuple[Companion, ...] = ()
    ended: tuple[str, ...] = ()

    def __or__(self, other: Basis) -> Basis:
        """Merge the preconditions and operations of two instances."""
        return Basis(
            {**self.tables, **other.tables},
            self.written + other.written,
            {**self.unchanged, **other.unchanged},
            self.companions + other.companions,
            self.ended + other.ended,
        )


NOTHING = Basis()
