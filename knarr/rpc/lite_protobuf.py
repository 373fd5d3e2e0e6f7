"""A minimal protobuf implementation for short commands, which run faster than google.protobuf can be imported.

:func:`load_protos` builds message classes from the tables that ``protos/plain.py`` generates. It supports strings,
bytes, booleans, int64, enums, messages from the same file, maps, oneofs, and repeated fields that are not numeric.

The classes work like generated ones, except that modifying an unset field's default value has no effect. To fill an
unset list or message, assign it as a whole.

Source: protobuf.dev, "Language Guide (proto 3)" and "Encoding".
"""

from types import SimpleNamespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, ClassVar, Self

NUMBER, FIXED_64, SIZED, FIXED_32 = 0, 1, 2, 5
"""The protobuf wire types: varint, 64-bit, length-delimited and 32-bit."""
_SIGN = 1 << 63
_BITS = (1 << 64) - 1


class Kind:
    """A protobuf field type, with the functions that create its default value and encode and decode its values."""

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
    """A protobuf field. ``shape`` is "repeated", "map", "oneof" or empty. For a map, ``kind`` is the entry type."""

    def __init__(self, name: str, kind: str, shape: str) -> None:
        self.name = name
        self.kind = kind
        self.shape = shape


class Message:
    """The base class of all messages. Fields are attributes."""

    fields: ClassVar[dict[int, Field]]
    """The fields by number."""
    kinds: ClassVar[dict[str, Kind]]
    """The field types available in the .proto file, by name. Enums are treated as int64."""

    def __init__(self, **values: object) -> None:
        """Set fields from keyword arguments, skipping None values. Raises AttributeError for an unknown field."""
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
                    out += write_number(number << 3 | NUMBER) + write_number(data)
                else:
                    out += write_number(number << 3 | SIZED) + write_number(len(data)) + data
        return bytes(out)

    def _values(self, field: Field) -> Iterable[Any]:
        """Return the values to encode for a field. A single default value is omitted unless it is in a oneof."""
        value = self.__dict__.get(field.name)
        if field.shape == "map":
            entry: Any = self.kinds[field.kind].default
            return [entry(key=key, value=item) for key, item in (value or {}).items()]
        if field.shape == "repeated":
            return value or ()
        return (value,) if value or (field.shape == "oneof" and value is not None) else ()

    @classmethod
    def FromString(cls, data: bytes) -> Self:
        """Decode a message, skipping unknown fields. Raises IndexError for a truncated varint."""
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


def write_number(value: int) -> bytes:
    """Encode a varint."""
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
        key, offset = read_number(data, offset)
        value, offset = (
            read_number(data, offset) if key & 7 in (NUMBER, SIZED) else ({FIXED_64: 8, FIXED_32: 4}[key & 7], offset)
        )
        if key & 7 == NUMBER:
            yield key >> 3, value
        else:
            yield key >> 3, data[offset : offset + value]
            offset += value


def read_number(data: bytes, offset: int) -> tuple[int, int]:
    """Decode a varint, and return its value and the offset after it."""
    value = 0
    for shift in range(0, 70, 7):
        value |= (data[offset] & 0x7F) << shift
        offset = offset + 1
        if data[offset - 1] < 0x80:
            return value, offset
    raise IndexError("a varint is longer than 10 bytes")


class Method:
    """An RPC method, with its request path and the function that decodes its responses."""

    def __init__(self, path: str, parse: Callable[[bytes], Any], takes_stream: bool) -> None:
        self.path = path
        self.parse = parse
        self.takes_stream = takes_stream


def load_protos(tables: Any) -> Any:
    """Build message classes and RPC methods from a generated ``NAME_plain_pb2`` module.

    Each message class is an attribute of the result. ``services`` maps each service name to its methods.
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
