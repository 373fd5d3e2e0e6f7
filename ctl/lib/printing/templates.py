"""Renders the ``-o`` formats that take a template: JSONPath, Go templates, and custom columns. Pure."""

from __future__ import annotations

from knarr.ctl.lib.errors import CtlError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def fill(form: str, template: str, document: dict[str, Any], headers: bool) -> str:
    """Render a template of this format for a document, which is an object or a List."""
    if form == "custom-columns":
        return _columns(template, document["items"] if document["kind"] == "List" else [document], headers)
    if form == "jsonpath":
        from knarr.control.api.formats import jsonpath

        return jsonpath.render(template, document)
    if form == "jsonpath-as-json":
        from knarr.control.api.formats import jsonpath
        from knarr.control.commands.output import json_text

        paths = [node for node in jsonpath.parse(template) if isinstance(node, jsonpath.Path)]
        return "".join(f"{json_text(path.find(document, document), indent=4)}\n" for path in paths)
    import json

    from knarr.ctl.lib.printing.go_template import Fields, render

    return render(template, json.loads(json.dumps(document), object_hook=Fields))


def _columns(specification: str, items: list[dict[str, Any]], headers: bool) -> str:
    from knarr.ctl.lib.printing.table import render

    columns = [_column(part) for part in specification.split(",")]
    rows = [[_cell(path, item) for _, path in columns] for item in items]
    return render([name for name, _ in columns] if headers else (), rows)


def _column(part: str) -> tuple[str, str]:
    name, colon, path = part.partition(":")
    if not colon or not name or not path:
        raise CtlError(f'"{part}" is not a column: write NAME:.path.to.field')
    return name, path


def _cell(path: str, item: dict[str, Any]) -> str:
    from knarr.control.api.formats import jsonpath
    from knarr.ctl.lib.printing.go_format import sprint

    try:
        values = jsonpath.find(path, item)
    except jsonpath.JSONPathError:
        values = []
    return ",".join(map(sprint, values)) if values else "<none>"
