"""Values that are replicated to all nodes. All objects with the same name share one value, in every process.

Reads are linearizable and work on every node. Writes are atomic: if two nodes or tasks append at the same time, both
items are added. Returned values are copies; modifying them does not change the replicated value.
"""

from collections.abc import Hashable, ItemsView, Iterable, KeysView, Mapping, ValuesView
from copy import deepcopy
from typing import Any, ClassVar

from knarr.raftstore.replicated.registry import active_replica
from knarr.raftstore.replicated.state_machine import Command

_UNSET = "REPLICATED_DEFAULT"
_REQUIRED = object()


class Replicated:
    """A replicated value that is read and written as a whole."""

    DEFAULT_VALUE: ClassVar[Any] = None
    """The value before the first write, if the constructor got no ``default``."""

    def __init__(self, name: str, default: object = _UNSET) -> None:
        """Refer to the replicated value ``name``. Reads return ``default`` until something is written."""
        self.name = name
        self._default = self.DEFAULT_VALUE if isinstance(default, str) and default == _UNSET else default

    async def get(self) -> Any:
        """Read the value. Raises OutcomeUnknown if no majority responds."""
        try:
            return await (await active_replica()).read(self.name)
        except KeyError:
            return deepcopy(self._default)

    async def set(self, value: object) -> None:
        """Replace the value. Returns when it is durable on a majority.

        Raises NotALeaderException on a follower, OutcomeUnknown, and the serializer's errors.
        """
        await self._write("set", value)

    async def _write(self, operation: str, argument: object) -> Any:
        replica = await active_replica()
        return await replica.write(Command(operation, self.name, argument, self._default))


class ReplicatedContainer(Replicated):
    """Base class of dictionaries and lists. Read an item with ``await data["key"]``."""

    async def __getitem__(self, key: Hashable) -> Any:
        return (await self.get())[key]

    async def length(self) -> int:
        """The number of items."""
        return len(await self.get())


class ReplicatedDict(ReplicatedContainer):
    """A replicated dictionary."""

    DEFAULT_VALUE: ClassVar[Any] = {}

    async def update(self, kwargs: Mapping[Any, Any]) -> None:
        """Set some keys and keep the others."""
        await self._write("update", dict(kwargs))

    async def keys(self) -> KeysView[Any]:
        """All keys."""
        content: dict[Any, Any] = await self.get()
        return content.keys()

    async def values(self) -> ValuesView[Any]:
        """All values."""
        content: dict[Any, Any] = await self.get()
        return content.values()

    async def items(self) -> ItemsView[Any, Any]:
        """All key-value pairs."""
        content: dict[Any, Any] = await self.get()
        return content.items()

    async def pop(self, key: Hashable, default: Any = _REQUIRED) -> Any:
        """Remove a key and return its value. For a missing key, return ``default`` if given, or else raise KeyError."""
        try:
            return await self._write("pop", key)
        except KeyError:
            if default is _REQUIRED:
                raise
            return default

    async def delete(self, key: Hashable) -> None:
        """Remove a key. Raises KeyError if it is missing."""
        await self._write("pop", key)


class ReplicatedList(ReplicatedContainer):
    """A replicated list."""

    DEFAULT_VALUE: ClassVar[Any] = []

    async def append(self, kwargs: object) -> None:
        """Append one item."""
        await self._write("append", kwargs)

    async def extend(self, lst: Iterable[Any]) -> None:
        """Append several items."""
        await self._write("extend", list(lst))
