"""Print custom objects as table rows. The CRD defines the columns as JSONPaths; the default column is the age.

Source: apiextensions-apiserver, registry/customresource/tableconvertor.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.control.api.codec import to_json
from knarr.control.api.formats import jsonpath, times
from knarr.control.api.kind import Kind
from knarr.control.api.printers.model import Printer
from knarr.control.api.serialization.scalars import JSON
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceColumnDefinition as Column

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

AGE = Column(name="Age", type="date", jsonPath=".metadata.creationTimestamp")
TYPES: dict[str, tuple[type, ...]] = {"integer": (int, float), "number": (int, float), "boolean": (bool,)}


def columns_of(kind: Kind) -> Sequence[Column]:
    """Return a custom kind's additionalPrinterColumns, or just an Age column if the CRD defines no columns."""
    assert kind.custom is not None
    return kind.custom.version.additionalPrinterColumns or (AGE,)


def cells_of(kind: Kind, obj: ApiObject, now_s: float) -> list[JSON]:
    """Return a custom object's name, followed by one typed value per column. Missing values are None."""
    data = to_json(obj)
    return [obj.metadata.name, *(_cell(column, data, now_s) for column in columns_of(kind))]


def _cell(column: Column, data: JSON, now_s: float) -> JSON:
    try:
        matches = jsonpath.find(column.jsonPath, data)
    except jsonpath.JSONPathError:
        return None
    if not matches or matches[0] is None:
        return None
    if column.type == "string":
        return jsonpath.show(matches[0])
    if column.type == "date":
        return _age(matches[0], now_s)
    fits = isinstance(matches[0], TYPES[column.type]) and isinstance(matches[0], bool) is (column.type == "boolean")
    if not fits:
        return None
    return int(matches[0]) if column.type == "integer" else matches[0]


def _age(value: JSON, now_s: float) -> str:
    try:
        return times.human_duration(now_s - times.parse_rfc3339(str(value))[0])
    except ValueError:
        return "<invalid>"


class CustomPrinter(Printer):
    """Prints the columns of a custom kind as text."""

    def __init__(self, kind: Kind) -> None:
        columns = columns_of(kind)
        self.names = ["NAME", *(column.name.upper() for column in columns)]
        self.narrow = [0, *(index for index, column in enumerate(columns, 1) if not column.priority)]
        self._kind = kind

    def cells(self, obj: ApiObject, now_s: float) -> list[str]:
        """Return the text of every column, including the columns for ``-o wide``."""
        return [jsonpath.show(cell) for cell in cells_of(self._kind, obj, now_s)]
