"""Build the table for ``ctl get``, including the extra columns that flags such as ``--show-labels`` add.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from knarr.control.api.kind import Kind, label_of
from knarr.control.api.printers import printer_of
from knarr.control.api.printers.common import labels

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject


@dataclass(frozen=True)
class Columns:
    """Builds the rows of a table for ``kind``."""

    kind: Kind
    wide: bool = False
    with_namespace: bool = False
    """Whether the table starts with a NAMESPACE column."""
    show_kind: bool = False
    """Whether names are prefixed with the resource type."""
    label_columns: Sequence[str] = ()
    show_labels: bool = False

    def header(self) -> list[str]:
        """The names of the columns."""
        names = (["NAMESPACE"] if self.with_namespace else []) + printer_of(self.kind).header(self.wide)
        names += [key.rpartition("/")[2].upper() for key in self.label_columns]
        return names + (["LABELS"] if self.show_labels else [])

    def row(self, obj: ApiObject, now_s: float, default: str = "") -> list[str]:
        """Return the table row for one object. ``default`` is the result of ``default_in`` for its list."""
        printer = printer_of(self.kind)
        cells = printer.row(obj, now_s, self.wide)
        if default and default == obj.metadata.name:
            cells[0] += " (default)"
        if self.show_kind and printer.names[0] == "NAME":
            cells[0] = f"{label_of(self.kind)}/{cells[0]}"
        cells = ([obj.metadata.namespace] if self.with_namespace else []) + cells
        cells += [obj.metadata.labels.get(key, "") for key in self.label_columns]
        return cells + ([labels(obj.metadata.labels)] if self.show_labels else [])
