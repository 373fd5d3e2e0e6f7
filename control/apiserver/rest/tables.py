"""Objects as meta.k8s.io/v1 Tables: what ``kubectl get`` prints, one row per object.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from knarr.concurrency.cpu_budget import check_size
from knarr.control.api.codec import to_json
from knarr.control.api.kind import Kind
from knarr.control.api.printers import printer_of
from knarr.control.api.printers.custom import cells_of, columns_of
from knarr.control.api.serialization.encode import encode
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceColumnDefinition

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

META = {"apiVersion": "meta.k8s.io/v1"}


def table(
    kind: Kind,
    objects: Sequence[Any],
    now_s: float,
    include: str,
    metadata: dict[str, Any] | None = None,
    columns: bool = True,
) -> dict[str, Any]:
    """Build a Table with one row per object.

    ``include`` selects what each row embeds, and is "Metadata", "Object" or "None". Pass ``columns=False`` to omit the
    column definitions, as watches do after their first event.
    """
    return {
        "kind": "Table",
        **META,
        "metadata": metadata or {},
        "columnDefinitions": _columns(kind) if columns else None,
        "rows": [row_of(kind, obj, now_s, include) for obj in objects],
    }


def _columns(kind: Kind) -> list[dict[str, Any]]:
    if kind.custom:
        name = {"name": "Name", "type": "string", "format": "name", "description": "", "priority": 0}
        return [name, *map(_custom_column, columns_of(kind))]
    printer = printer_of(kind)
    return [
        {
            "name": name.title(),
            "type": "string",
            "format": "name" if index == 0 else "",
            "description": "",
            "priority": 0 if index in printer.narrow else 1,
        }
        for index, name in enumerate(printer.names)
    ]


def _custom_column(column: CustomResourceColumnDefinition) -> dict[str, Any]:
    description = column.description or f"Custom resource definition column (in JSONPath format): {column.jsonPath}"
    return {name: getattr(column, name) for name in ("name", "type", "format", "priority")} | {
        "description": description
    }


def row_of(kind: Kind, obj: Any, now_s: float, include: str, default: str = "") -> dict[str, Any]:
    """Build the Table row for an object. ``default`` is the result of ``default_in`` for its list."""
    check_size(obj)
    cells = cells_of(kind, obj, now_s) if kind.custom else list(printer_of(kind).cells(obj, now_s))
    if default and default == obj.metadata.name:
        cells[0] = f"{default} (default)"
    row: dict[str, Any] = {"cells": cells}
    if kind.native == "Pod" and obj.status.phase in ("Succeeded", "Failed"):
        row["conditions"] = [{"type": "Completed", "status": "True", "reason": obj.status.phase}]
    if include == "Object":
        row["object"] = to_json(obj)
    elif include != "None":
        row["object"] = partial(obj)
    return row


def partial(obj: ApiObject) -> dict[str, Any]:
    """An object's metadata alone, as PartialObjectMetadata."""
    return {"kind": "PartialObjectMetadata", **META, "metadata": encode(obj.metadata)}
