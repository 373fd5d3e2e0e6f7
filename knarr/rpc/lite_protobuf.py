"""Protocol buffer messages without google.protobuf, which takes longer to load than a short command runs.

:func:`load_protos` creates them from tables, which ``protos/plain.py`` generates from a .proto file with the other
code. Supported are strings, bytes, booleans, int64, enumerations, messages of the same file, lists of anything but
numbers, maps and oneofs.

Messages are used like generated ones, with one difference: the default of an unset field is only for reading. To fill
an unset list or message, assign it as a whole.

Source: protobuf.dev, "Language Guide (proto 3)" and "Encoding".
"""

from __future__ import annotations

from types import SimpleNamespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, ClassVar, Self

NUMBER, FIXED_64, SIZED, FIXED_32 = 0, 1, 2, 5
"""Wire types: how a value is encoded."""
_SIGN = 1 << 63
_BITS = (1 << 64) - 1


class Kind:
    """A field type: functions that create its default, encode a value as a number or bytes, and decode it."""

    def __init__(
        self, default: Callable[[], Any], write: Callable[[Any], int | bytes], read: Callable[[Any], Any]
    ) -> None:
        self.default = default
        self.write = write
        self.read = read


_INTEGER = Kind(int, lambda value: value & _BITS, lambda number: number - ((number & _SIGN) << 1))
_SCALARS = {
    "string": Kind(str, str.encode, bytes.decode),
    "bytes": Kind(bytes, bytes, bytes),
    "bool": Kind(bool, int, bool),
    "int64": _INTEGER,
}


class Field:
    """One field of a message. ``shape`` is ``repeated``, ``map`` (``kind`` is the type of an entry), ``oneof`` or
    ""."""

    def __init__(self, name: str, kind: str, shape: str) -> None:
        self.name = name
        self.kind = kind
        self.shape = shape


class Message:
    """The base class of all messages. Fields are attributes."""

    fields: ClassVar[dict[int, Field]]
    """The fields by number."""
    kinds: ClassVar[dict[str, Kind]]
    """All types of the .proto file by name; an enumeration is an int64."""

    def __init__(self, **values: object) -> None:
        """Fields by name; None leaves one unset. Raises AttributeError when there is no such field."""
        for name, value in values.items():
            getattr(self, name)
            if value is not None:
                setattr(self, name, value)

    def __getattr__(self, name: str) -> Any:
        """The default of a field that is not set. Raises AttributeError when there is no such field."""
        for field in self.fields.values():
            if field.name == name:
                return {"repeated": tuple, "map": dict}.get(field.shape, self.kinds[field.kind].default)()
        raise AttributeError(f"{type(self).__name__} has no field {name}")

    def SerializeToString(self) -> bytes:
        """Encode the message."""
        out = bytearray()
        for number, field in self.fields.items():
            for value in self._values(field):
                data = self.kinds[field.kind].write(value)
                if isinstance(data, int):
                    out += _number(number << 3 | NUMBER) + _number(data)
                else:
                    out += _number(number << 3 | SIZED) + _number(len(data)) + data
        return bytes(out)

    def _values(self, field: Field) -> Iterable[Any]:
        """Return the values of a field to encode: all of a list; a default only in a oneof, where it has a meaning."""
        value = self.__dict__.get(field.name)
        if field.shape == "map":
            entry: Any = self.kinds[field.kind].default
            return [entry(key=key, value=item) for key, item in (value or {}).items()]
        if field.shape == "repeated":
            return value or ()
        return (value,) if value or (field.shape == "oneof" and value is not None) else ()

    @classmethod
    def FromString(cls, data: bytes) -> Self:
        """Decode a message; unknown fields are skipped. Raises IndexError for a truncated number."""
        message = cls()
        for number, value in _read(data):
            if number in cls.fields:
                field = cls.fields[number]
                value = cls.kinds[field.kind].read(value)
                if field.shape == "repeated":
                    message.__dict__.setdefault(field.name, []).append(value)
                elif field.shape == "map":
                    message.__dict__.setdefault(field.name, {})[value.key] = value.value
                else:
                    message.__dict__[field.name] = value
        return message


def _number(value: int) -> bytes:
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _read(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the number of each field and its encoded value."""
    offset = 0
    while offset < len(data):
        key, offset = _read_number(data, offset)
        value, offset = (
            _read_number(data, offset) if key & 7 in (NUMBER, SIZED) else ({FIXED_64: 8, FIXED_32: 4}[key & 7], offset)
        )
        if key & 7 == NUMBER:
            yield key >> 3, value
        else:
            yield key >> 3, data[offset : offset + value]
            offset += value


def _read_number(data: bytes, offset: int) -> tuple[int, int]:
    """Decode a number; return it and the offset after it."""
    value = shift = 0
    while True:
        value |= (data[offset] & 0x7F) << shift
        offset = offset + 1
        shift = shift + 7
        if data[offset - 1] < 0x80:
            return value, offset


class Method:
    """One method of a service. ``path`` is ``/package.Service/Method``; ``parse`` decodes a response message."""

    def __init__(self, path: str, parse: Callable[[bytes], Any], takes_stream: bool) -> None:
        self.path = path
        self.parse = parse
        self.takes_stream = takes_stream


def load_protos(tables: Any) -> Any:
    """Create the messages and methods of a .proto file from ``tables``, its module ``NAME_plain_pb2``.

    The result has the message classes as attributes, and in ``services`` the methods of each service, by name.
    """
    kinds = dict(_SCALARS)
    messages: dict[str, Any] = {}
    for name, rows in tables.MESSAGES.items():
        fields = {number: Field(*row) for number, row in rows.items()}
        message_class: Any = type(
            name, (Message,), {"fields": fields, "kinds": kinds, **tables.CONSTANTS.get(name, {})}
        )
        messages[name] = message_class
        kinds[name] = Kind(message_class, message_class.SerializeToString, message_class.FromString)
    services = {
        service: {
            name: Method(path, kinds[response].read, streams) for name, (path, response, streams) in methods.items()
        }
        for service, methods in tables.SERVICES.items()
    }
    return SimpleNamespace(services=services, **messages)
