"""Format objects as table rows, for ``ctl get`` and the REST API's Table responses.

Each kind declares its columns. ``model.py`` fills the columns that simply show a field, and the modules named after API
groups compute the rest. ``common.py`` holds shared formatting helpers.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable
from functools import cache

from knarr.control.api.kind import Kind, load
from knarr.control.api.kinds import stored_kind
from knarr.control.api.meta import ApiObject, newest_default
from knarr.control.api.printers.model import Printer
lazy from knarr.control.api.printers.custom import CustomPrinter
lazy from knarr.control.api.storage.claims import DEFAULT_CLASS_KEYS


def printer_of(kind: Kind) -> Printer:
    """Return the table printer for ``kind``."""
    if kind.custom:
        return CustomPrinter(kind)
    return _built_in(kind)


def default_in(kind: Kind, listed: Iterable[ApiObject]) -> str:
    """Return the name that a list's table marks with "(default)", which is the StorageClass that new claims get."""
    if kind.native != "StorageClass":
        return ""
    return newest_default(listed, DEFAULT_CLASS_KEYS)


@cache
def _built_in(kind: Kind) -> Printer:
    if kind.stored_as:
        return Printer(stored_kind(kind).columns, load(kind.cells), load(kind.to_stored))
    return Printer(kind.columns, load(kind.cells))
