"""Prints lists like docker: as a table, or in the format of ``--format``. This module is pure (it does no I/O)."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.printing import go_template, tabwriter
from knarr.ctl.lib.printing.go_functions import FUNCTIONS, checked, show
from knarr.ctl.lib.printing.go_values import Fields, NilPointer, Struct
from knarr.ctl.lib.printing.table import DOCKER, GAP
from knarr.ctl.lib.printing.table import render as render_table

HEADINGS: Mapping[str, str] = {
    "CreatedAt": "CREATED AT",
    "CreatedSince": "CREATED",
    "LocalVolumes": "LOCAL VOLUMES",
    "SharedSize": "SHARED SIZE",
    "UniqueSize": "UNIQUE SIZE",
    "VirtualSize": "SIZE",
}
"""Headings of columns that only templates show, if the heading is not just the name in capitals."""
HEADING_FUNCTIONS = {
    **FUNCTIONS,
    **dict.fromkeys(("json", "title", "lower", "upper"), checked(str, str)),
    **dict.fromkeys(("split", "join", "truncate"), checked(lambda heading, _: heading, str, object)),
}
"""The template functions for a table's header row, where most of Docker's functions return their input unchanged."""


class LabelText(str):
    """A string of labels such as ``a=1,b=2`` that also keeps the original mapping, for ``{{.Label "a"}}``."""

    labels: Mapping[str, str]

    def __new__(cls, labels: Mapping[str, str] | None) -> LabelText:
        text = super().__new__(cls, ",".join(sorted(f"{key}={value}" for key, value in (labels or {}).items())))
        text.labels = labels or {}
        return text


def table(rows: Sequence[Sequence[str]]) -> str:
    """Format rows as a table in Docker's style."""
    return render_table((), rows, DOCKER)


def format_rows(rows: Sequence[Mapping[str, Any]], form: str, columns: Mapping[str, str]) -> str:
    """Format rows according to Docker's ``--format``, as a table, as JSON lines or with a Go template.

    ``columns`` maps the default table's field names to their headings. Raises CtlError for an invalid template.
    """
    if form.strip() in ("", "table"):
        return table([[*columns.values()], *([show(row[name]) for name in columns] for row in rows)])
    template = "{{json .}}" if form == "json" else form.removeprefix("table").strip(" ")
    template = template.replace("\\t", "\t").replace("\\n", "\n")  # the shell passes them on as they were typed
    go_template.parse(template)  # an invalid template is an error even if there are no rows
    lines = [go_template.render(template, _to_struct(row)) for row in rows]
    if not form.startswith("table"):
        return "".join(f"{line}\n" for line in lines)
    text = "\n".join([_render_headings(template, columns), *lines])
    return tabwriter.layout(text.split("\n"), GAP, DOCKER)


def _to_struct(row: Mapping[str, Any]) -> Struct:
    fields = {name: NilPointer() if value is None else value for name, value in sorted(row.items())}
    struct = Struct(fields, fields)
    if "Labels" in row:
        struct.aliases = {"Label": checked(lambda name: _labels(row["Labels"]).get(name, ""), str)}
    return struct


def _labels(cell: str | Mapping[str, str]) -> Mapping[str, str]:
    if isinstance(cell, LabelText):
        return cell.labels
    return dict(pair.partition("=")[::2] for pair in cell.split(",")) if isinstance(cell, str) else cell


def _render_headings(template: str, columns: Mapping[str, str]) -> str:
    headings = Fields({name: name.upper() for name in re.findall(r"\.(\w+)", template)})
    headings.update({**HEADINGS, **columns})
    headings["Label"] = checked(lambda name: re.sub("[-_]", " ", name.rpartition(".")[2]), str)
    output: list[str] = []
    with suppress(CtlError):  # like docker, keep the headings before the error
        go_template.execute(template, headings, output.append, HEADING_FUNCTIONS)
    return "".join(output)
