"""Build table rows from a kind's column declaration, such as ``NAME|READY|+IP=status.podIP or <none>``.

- ``+`` marks a column that appears only with ``-o wide``.
- ``=PATH`` selects the field to show, and ``or TEXT`` is shown if that field is empty.
- ``a[].b`` shows the field ``b`` of each item in the list ``a``, and ``len(a)`` counts the items.

The kind's ``cells`` function computes the columns that have no path.
"""

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from knarr.control.api.printers.common import age, labels, selector

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

Computed = Callable[[Any, float], Mapping[str, str]]
"""A function that takes an object and the current time, and returns cell text keyed by column name."""

PATHS = {
    "NAME": "metadata.name",
    "AGE": "metadata.creationTimestamp",
    "CONTAINERS": "spec.template.spec.containers[].name",
    "IMAGES": "spec.template.spec.containers[].image",
    "SELECTOR": "spec.selector",
}
"""The default field paths for common columns."""


class Printer:
    """Formats one kind's objects as table rows.

    ``convert`` converts an object to the API version that the columns use.
    """

    def __init__(self, columns: str, computed: Computed, convert: Callable[[Any], Any] = lambda obj: obj) -> None:
        declared = [column.partition("=") for column in columns.split("|")]
        self.names = [name.removeprefix("+") for name, _, _ in declared]
        self.narrow = [index for index, (name, _, _) in enumerate(declared) if not name.startswith("+")]
        paths = PATHS | {name.removeprefix("+"): path for name, _, path in declared if path}
        self._readers = {name: _reader(path) for name, path in paths.items()}
        self._computed = computed
        self._convert = convert

    def header(self, wide: bool) -> list[str]:
        """The column names that are shown."""
        return self._select(self.names, wide)

    def row(self, obj: ApiObject, now_s: float, wide: bool) -> list[str]:
        """Return an object's table row. The ``-o wide`` columns are included only if ``wide`` is true."""
        return self._select(self.cells(obj, now_s), wide)

    def cells(self, obj: ApiObject, now_s: float) -> list[str]:
        """Return the text of every column, including the ``-o wide`` columns. ``now_s`` is the current Unix time."""
        obj = self._convert(obj)
        computed = self._computed(obj, now_s)
        return [computed[name] if name in computed else self._readers[name](obj, now_s) for name in self.names]

    def _select(self, cells: Sequence[str], wide: bool) -> list[str]:
        return list(cells) if wide else [cells[index] for index in self.narrow]


def _reader(declared: str) -> Callable[[Any, float], str]:
    """Return a function that reads a cell from an object, given a declaration such as ``status.podIP or <none>``."""
    path, _, if_empty = declared.partition(" or ")
    outer, _, of_items = path.removeprefix("len(").removesuffix(")").partition("[].")
    get = attrgetter(outer)
    if path.startswith("len("):
        return lambda obj, now_s: str(len(get(obj)))
    if of_items:
        return lambda obj, now_s: ",".join(getattr(item, of_items) for item in get(obj)) or if_empty
    return lambda obj, now_s: _text(get(obj), now_s) or if_empty


def _text(value: Any, now_s: float) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, int):
        return str(value).lower()  # a bool is true or false
    if hasattr(value, "DESCRIPTOR"):
        return age(value, now_s) if value.DESCRIPTOR.name == "Time" else selector(value)
    return labels(value) if isinstance(value, Mapping) else ",".join(value)
