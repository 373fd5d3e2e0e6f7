"""The types of Go that a template can tell apart, but that Python's own types cannot express.

``None`` is a missing value. A plain ``dict`` is a map in which a missing key is an error, as with Go's option
``missingkey=error``.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from typing import Any


class Fields(dict[str, "Any"]):
    """A Go map in which missing keys are allowed. The ``index`` function returns ``zero`` for a missing key."""

    zero: object = None
    key_type: type = str


class Port(str):
    """docker's type for a key such as ``80/tcp``. ``index`` does not accept a plain string in its place."""

    @property
    def methods(self) -> dict[str, object]:
        number, _, protocol = self.partition("/")
        return {"Port": number, "Proto": protocol or "tcp"}


class NilMap(Fields):
    """An empty map that is ``null`` in JSON."""


class NilList(list["Any"]):
    """An empty list that is ``null`` in JSON."""


class NilPointer:
    """An unset pointer. It is false, and reading a field of it is an error."""

    def __bool__(self) -> bool:
        return False


class Struct:
    """A Go struct, with its fields under their Go names and their JSON names. Callable fields act as methods."""

    def __init__(self, fields: Mapping[str, Any], json_fields: Mapping[str, Any], is_pointer: bool = False) -> None:
        self.fields = fields
        self.json_fields = json_fields
        self.is_pointer = is_pointer
        self.aliases: Mapping[str, Any] = {}
        """Fields that a template can read, but that are not printed with the struct."""
        self.text = ""
        """The result of the struct's ``String`` method if it has one, which is printed instead of the fields."""


class Int64(int):
    """Go's ``int64``, which is distinct from ``int`` because ``printf`` can show a value's type."""


class Byte(int):
    """Go's ``uint8``, the result of indexing a string."""


class Duration(int):
    """A number of nanoseconds, which is printed like ``1m30s``."""


class Number(str):
    """A ``json.Number``: a string for all purposes, except that its JSON has no quotes."""


class Time(str):
    """A time as Go prints it. ``json_text`` is the same time in the format of RFC 3339."""

    json_text: str


TYPE_NAMES: dict[type, str] = {
    type(None): "<nil>",
    bool: "bool",
    Int64: "int64",
    Byte: "uint8",
    Duration: "time.Duration",
    int: "int",
    float: "float64",
    Number: "json.Number",
    str: "string",
    dict: "map[string]interface {}",
    Struct: "struct",
    NilPointer: "nil pointer",
}
"""Go's name for each type. A subclass comes before its base class."""


def type_of(value: object) -> str:
    """Return the name of the value's type in Go."""
    return next((name for kind, name in TYPE_NAMES.items() if isinstance(value, kind)), "[]interface {}")


def is_nil(value: object) -> bool:
    return value is None or isinstance(value, (NilMap, NilList, NilPointer))


def to_json_data(value: object) -> object:
    """Convert a value for ``json.dumps``. ``Fields`` are sorted by their keys, like any map in Go."""
    if is_nil(value):
        return None
    if isinstance(value, Struct):
        return {name: to_json_data(item) for name, item in value.json_fields.items()}
    if isinstance(value, Mapping):
        items = sorted(value.items()) if isinstance(value, Fields) else value.items()
        return {name: to_json_data(item) for name, item in items}
    if isinstance(value, (list, tuple)):
        return [to_json_data(item) for item in value]
    if isinstance(value, Number) or (isinstance(value, float) and value.is_integer()):
        return int(value)
    return value.json_text if isinstance(value, Time) else value
