"""Renders the ``-o`` formats that take a template: JSONPath, Go templates, and custom columns.

This module is pure (it does no I/O).
"""

lazy import json

from knarr.ctl.lib.errors import CtlError
lazy from knarr.control.api.formats import jsonpath
lazy from knarr.ctl.lib.printing.go_format import sprint
lazy from knarr.ctl.lib.printing.go_template import render
lazy from knarr.ctl.lib.printing.go_values import Fields, Int64
lazy from knarr.ctl.lib.printing.table import GAP, KUBECTL
lazy from knarr.ctl.lib.printing.tabwriter import layout

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def fill(form: str, template: str, document: dict[str, Any], headers: bool) -> str:
    """Render a template of this format for a document, which is an object or a List."""
    if form == "custom-columns":
        return _columns(template, document["items"] if document["kind"] == "List" else [document], headers)
    if form == "jsonpath":
        return jsonpath.render(template, document)
    if form == "jsonpath-as-json":
        return "".join(f"{jsonpath.to_json(values, indent=4)}\n" for values in jsonpath.evaluate(template, document))
    return render(template, json.loads(json.dumps(document), object_hook=Fields, parse_int=Int64))


def _columns(specification: str, items: list[dict[str, Any]], headers: bool) -> str:
    columns = [_column(part) for part in specification.split(",")]
    rows = [[_cell(path, item) for _, path in columns] for item in items]
    if headers:
        rows.insert(0, [name for name, _ in columns])
    # kubectl shows only the first line of a value in its other tables, but prints all lines in custom columns.
    lines = [line for row in rows for line in "\t".join(row).split("\n")]
    return layout(lines, GAP, KUBECTL)


def _column(part: str) -> tuple[str, str]:
    name, colon, path = part.partition(":")
    if not colon:
        raise CtlError(f'"{part}" is not a column: write NAME:.path.to.field')
    jsonpath.parse_expression(path)  # a syntax error must not look like a missing field
    return name, path


def _cell(path: str, item: dict[str, Any]) -> str:
    try:
        values = jsonpath.find(path, item)
    except jsonpath.JSONPathError:  # such as a list that is too short in this object
        values = []
    return ",".join(map(sprint, values)) if values else "<none>"
