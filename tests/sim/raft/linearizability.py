"""A linearizability checker for one register: the search of Wing and Gong, with Lowe's cache of visited states.

An operation takes effect at one instant between its invocation and its return. The checker searches for an order of all
operations that is consistent with those intervals and with a register. An operation with an unknown outcome may take
effect at any time after its invocation, or never.
"""

from dataclasses import dataclass
from typing import Any

NEVER = float("inf")


@dataclass(slots=True)
class Operation:
    """One operation on one key. Values that are written are unique in the history."""

    key: str
    kind: str
    """``put``, ``cas`` or ``get``."""
    written: Any = None
    expected: Any = None
    """The value that ``cas`` compares with."""
    invoked: float = 0
    returned: float = NEVER
    result: Any = None
    """``get``: the value; ``cas``: the value it found."""

    def apply(self, value: Any) -> tuple[bool, Any]:
        """Whether the register at ``value`` explains this operation, and its value afterwards."""
        known = self.returned != NEVER
        if self.kind == "put":
            return True, self.written
        if self.kind == "get":
            return self.result == value, value
        if known and self.result != value:
            return False, value
        return True, self.written if value == self.expected else value

    @property
    def is_read_only(self) -> bool:
        """Whether it certainly changed nothing, whenever it took effect."""
        return self.returned != NEVER and (self.kind == "get" or (self.kind == "cas" and self.result != self.expected))


def is_linearizable(operations: list[Operation], states_max: int = 50_000) -> bool | None:
    """Whether an order exists; None if the search exceeded ``states_max``."""
    operations = sorted(_relevant(operations), key=lambda op: op.invoked)
    required = sum(1 << at for at, op in enumerate(operations) if op.returned != NEVER)
    seen: set[tuple[int, Any]] = set()
    stack: list[tuple[int, Any]] = [(0, None)]
    while stack:
        done, value = stack.pop()
        if done & required == required:
            return True
        if (done, value) in seen:
            continue
        seen.add((done, value))
        if len(seen) > states_max:
            return None
        stack += _successors(operations, done, value)
    return False


def _successors(operations: list[Operation], done: int, value: Any) -> list[tuple[int, Any]]:
    """Return the state after each possible next operation: one invoked before any remaining one returned."""
    successors = []
    horizon = NEVER
    for at in range((~done & done + 1).bit_length() - 1, len(operations)):
        op = operations[at]
        if op.invoked > horizon:
            break
        if done >> at & 1:
            continue
        horizon = min(horizon, op.returned)
        fits, after = op.apply(value)
        if fits and op.is_read_only:
            return [(done | 1 << at, value)]  # if any order exists, one starts with this operation
        if fits:
            successors.append((op.returned, at, after))
    # Earlier returns are tried first (the stack reverses the list): in a valid history they usually succeed.
    successors.sort(key=lambda step: -step[0])
    return [(done | 1 << at, after) for _, at, after in successors]


def _relevant(operations: list[Operation]) -> list[Operation]:
    """Omit operations that prove nothing: reads without a result, and unacknowledged writes that no client saw."""
    observed = {op.result for op in operations if op.returned != NEVER and op.kind != "put"}
    observed |= {op.expected for op in operations if op.kind == "cas"}
    return [op for op in operations if op.returned != NEVER or (op.kind != "get" and op.written in observed)]
