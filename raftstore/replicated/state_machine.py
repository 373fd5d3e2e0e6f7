"""The replicated named values, and the deterministic commands that change them.

A command contains an operation, such as "append 3", instead of the resulting value, so that concurrent writers do not
overwrite each other's changes.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from knarr.raftstore.replicated.serializers import Serializer

_ID_BYTES = 8


class Command(NamedTuple):
    """An operation, such as ``set`` or ``append``, on a named replicated value."""

    operation: str
    name: str
    argument: Any
    default: Any = None
    """The initial value to use if the replicated value has not been set yet."""


def encode(id: int, command: Command, serializer: Serializer) -> bytes:
    """Encode a command as a log entry, prefixed with the ``id`` by which its proposer recognizes it.

    Raises TypeError or ValueError if the command cannot be serialized.
    """
    return id.to_bytes(_ID_BYTES, "big") + serializer.pack(list(command))


def id_of(data: bytes) -> int:
    """The id of an encoded command."""
    return int.from_bytes(data[:_ID_BYTES], "big")


class StateMachine:
    """Holds the replicated values by name, and applies commands to them."""

    def __init__(self, serializer: Serializer) -> None:
        self._serializer = serializer
        self._values: dict[str, Any] = {}

    def apply(self, data: bytes) -> object:
        """Apply an encoded command, and return its result. A KeyError or TypeError is returned instead of raised."""
        command = Command(*self._serializer.unpack(data[_ID_BYTES:]))
        operation = _OPERATIONS.get(command.operation)
        if operation is None:
            return TypeError(f"{command.operation} is not known: update this node")
        try:
            return operation(self._values, command)
        except (KeyError, TypeError) as err:
            return err

    def get(self, name: str) -> object:
        """A copy of the value. Raises KeyError."""
        return self._serializer.unpack(self._serializer.pack(self._values[name]))

    def save(self) -> bytes:
        """Serialize all values."""
        return self._serializer.pack(self._values)

    def load(self, data: bytes) -> None:
        """Replace all values by those that ``save`` serialized."""
        self._values = self._serializer.unpack(data)


def _container(values: dict[str, Any], command: Command, kind: type) -> Any:
    value = values.get(command.name, command.default)
    if not isinstance(value, kind):
        raise TypeError(f"{command.name} is a {type(value).__name__}, {command.operation} needs a {kind.__name__}")
    return value


def _set(values: dict[str, Any], command: Command) -> None:
    values[command.name] = command.argument


def _update(values: dict[str, Any], command: Command) -> None:
    values[command.name] = {**_container(values, command, dict), **command.argument}


def _pop(values: dict[str, Any], command: Command) -> object:
    items = dict(_container(values, command, dict))
    result = items.pop(command.argument)
    values[command.name] = items
    return result


def _append(values: dict[str, Any], command: Command) -> None:
    values[command.name] = [*_container(values, command, list), command.argument]


def _extend(values: dict[str, Any], command: Command) -> None:
    values[command.name] = [*_container(values, command, list), *command.argument]


_OPERATIONS: dict[str, Callable[[dict[str, Any], Command], Any]] = {
    "set": _set,
    "update": _update,
    "pop": _pop,
    "append": _append,
    "extend": _extend,
}
