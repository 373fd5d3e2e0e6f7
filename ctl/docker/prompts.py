"""Helpers for list and prune commands: filters, the confirmation prompt, and the summary."""

from collections.abc import Collection

from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.lib.parsing.durations import parse_since
lazy from knarr.formats.units import human_size


def parse_filters(texts: Collection[str], keys: Collection[str]) -> dict[str, list[str]]:
    """Group ``KEY=VALUE`` filters by key, where ``label!=x`` has the key ``label!``. Unknown keys raise DaemonError."""
    filters: dict[str, list[str]] = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals:
            raise DaemonError(f"invalid filter '{text}': expected KEY=VALUE, where KEY is one of {', '.join(keys)}")
        if key not in keys:
            raise DaemonError(f"invalid filter '{key}': must be one of {', '.join(keys)}")
        filters.setdefault(key, []).append(parse_time(value) if key == "until" else value)
    return filters


def parse_time(text: str) -> str:
    """Convert a timestamp or a relative duration such as ``10m`` to seconds since the epoch. Raises CtlError."""
    if not text:
        return ""
    return f"{parse_since(text):.9f}"


def confirm(warning: str) -> bool:
    """Ask the user to confirm a warning. The default is no."""
    cli.inform(f"WARNING! {warning}\nAre you sure you want to continue? [y/N] ", nl=False)
    try:
        return input().strip().lower() in ("y", "yes")
    except EOFError:
        cli.echo()
        return False


def print_deleted(heading: str, names: Collection[str] | None) -> None:
    """Print what was removed, if anything."""
    if names:
        cli.echo(f"{heading}:\n" + "\n".join(names) + "\n")


def print_prune_summary(heading: str, names: Collection[str] | None, size_bytes: int) -> None:
    """Print what was removed, and how much space that freed."""
    print_deleted(heading, names)
    cli.echo(f"Total reclaimed space: {human_size(size_bytes, 4)}")
