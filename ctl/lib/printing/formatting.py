"""Formats and prints tables, ages, sizes and JSON as crictl does."""

import json
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

lazy import yaml
lazy from google.protobuf.json_format import MessageToDict

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import CRICTL
from knarr.ctl.lib.printing.table import render as render_table
from knarr.formats.units import human_duration
lazy from knarr.ctl.lib.printing.go_template import render

TYPE_CHECKING = False
if TYPE_CHECKING:
    from google.protobuf.message import Message

ID_LENGTH = 13


def table(rows: Sequence[Sequence[str]]) -> str:
    """Format rows as a table in crictl's style."""
    return render_table((), rows, CRICTL)


def short_id(text: str) -> str:
    """The short form of an id or a digest."""
    return text.rpartition(":")[2][:ID_LENGTH]


def ago(created_ns: int) -> str:
    """Format a time as Docker does, for example ``5 minutes ago``."""
    return human_duration(time.time() - created_ns / 1e9) + " ago"


def timestamp(nanoseconds: int) -> str:
    """Format a time as RFC 3339 in the local time zone. The value 0 becomes Go's zero time."""
    if nanoseconds == 0:
        return "0001-01-01T00:00:00Z"
    seconds, fraction = divmod(nanoseconds, 1_000_000_000)
    iso = datetime.fromtimestamp(seconds).astimezone().isoformat()  # 2026-01-31T12:00:00+01:00
    digits = f".{fraction:09d}".rstrip("0").rstrip(".")
    return f"{iso[:19]}{digits}{iso[19:]}".replace("+00:00", "Z")


def go_time(nanoseconds: int) -> str:
    """A time as Go prints it: ``2026-11-24 21:54:11.961137976 +0000 UTC``."""
    seconds, fraction = divmod(nanoseconds, 1_000_000_000)
    when = datetime.fromtimestamp(seconds).astimezone()
    digits = f".{fraction:09d}".rstrip("0").rstrip(".")
    return f"{when:%Y-%m-%d %H:%M:%S}{digits} {when:%z %Z}"


def to_dict(message: Message) -> dict[str, Any]:
    """A message as protobuf JSON, including default values."""
    return MessageToDict(message, always_print_fields_with_no_presence=True)


def fields_set(message: Message) -> dict[str, Any]:
    """Convert a protobuf message to a dict, keeping the .proto field names and omitting unset fields."""
    return MessageToDict(message, preserving_proto_field_name=True)


def info_of(info: Mapping[str, str]) -> dict[str, Any]:
    """Parse a verbose response's ``info`` map: each value is JSON, or plain text."""
    return {key: _parse_value(value) for key, value in info.items()}


def _parse_value(value: str) -> object:
    try:
        return json.loads(value)
    except ValueError:
        return value.strip('"')


def print_data(data: object, form: str, sort: bool = False) -> None:
    """Print a document as ``json``, ``yaml`` or ``go-template=TEXT``. Raises CtlError for another form."""
    if form == "json":
        cli.echo(json.dumps(data, indent=2, sort_keys=sort, ensure_ascii=False))
    elif form == "yaml":
        cli.echo(yaml.safe_dump(data, sort_keys=True, allow_unicode=True), nl=False)
    elif form.startswith("go-template="):
        cli.echo(render(form.removeprefix("go-template="), data), raw=True)
    else:
        raise CtlError(f'unsupported output format "{form}": use json, yaml or table')


def print_statuses(statuses: Sequence[dict[str, Any]], form: str) -> None:
    """Print the results of an inspect command, wrapped in a list unless there is exactly one result."""
    print_data(statuses[0] if len(statuses) == 1 else list(statuses), form, sort=True)


def print_fields(pairs: Iterable[tuple[str, object]]) -> None:
    """Print ``Key: value`` lines. Mappings are printed as sorted ``key -> value`` lines, or skipped if empty."""
    for key, value in pairs:
        if isinstance(value, Mapping) and not value:
            continue
        if isinstance(value, Mapping):
            cli.echo(f"{key}:")
            for name in sorted(value):
                cli.echo(f"\t{name} -> {value[name]}")
        else:
            cli.echo(f"{key}: {value}")
