"""Prints lists like docker: as a table, or in the format of ``--format``. Pure."""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

from knarr.ctl.lib.printing.go_template import render
from knarr.ctl.lib.printing.table import DOCKER
from knarr.ctl.lib.printing.table import render as render_table

HEADINGS: Mapping[str, str] = {
    "CreatedAt": "CREATED AT",
    "CreatedSince": "CREATED",
    "LocalVolumes": "LOCAL VOLUMES",
}
"""Headings of columns that only templates show, if the heading is not just the name in capitals."""


def table(rows: Sequence[Sequence[str]]) -> str:
    """A table like docker's."""
    return render_table((), rows, DOCKER)


def format_rows(rows: Sequence[Mapping[str, Any]], form: str, columns: Mapping[str, str]) -> str:
    """The rows in the format ``form``: JSON lines, a template rendered for each row, or a table. The columns of the
    table are those of its template, else ``columns`` (headings by name).

    Raises CtlError for an invalid template.
    """
    if form == "json":
        return "".join(
            json.dumps(row, ensure_ascii=False, sort_keys=True, separators=(",", ":")) + "\n" for row in rows
        )
    form = form.replace("\\t", "\t").replace("\\n", "\n")  # the shell passes them on as they were typed
    if form and not form.startswith("table"):
        return "".join(render(form, row) + "\n" for row in rows)
    text = form.removeprefix("table").strip() or "\t".join(f"{{{{.{name}}}}}" for name in columns)
    headings = {**HEADINGS, **columns}
    heading = re.sub(r"\{\{\s*\.(\w+)\s*\}\}", lambda match: headings.get(match[1], match[1].upper()), text)
    heading = re.sub(r"\{\{.*?\}\}", "", heading)
    return table([heading.split("\t"), *(render(text, row).split("\t") for row in rows)])
