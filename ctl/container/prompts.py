"""The steps that the commands that remove many objects share: filters, the question whether to continue, and the
summary."""

from collections.abc import Collection

from ctl.container.errors import DaemonError
from ctl.parsing import cli


def parse_filters(texts: Collection[str], keys: Collection[str]) -> dict[str, list[str]]:
    """Pure: the values of each key; ``label!=x`` is the key ``label!``. Raises DaemonError for an unknown key."""
    filters: dict[str, list[str]] = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals:
            raise DaemonError(f"invalid filter '{text}': KEY=VALUE is expected, KEY one of {', '.join(keys)}")
        if key not in keys:
            raise DaemonError(f"invalid filter '{key}': it is one of {', '.join(keys)}")
        filters.setdefault(key, []).append(value)
    return filters


def agreed(warning: str) -> bool:
    """Whether the user confirms a warning. No answer means no."""
    cli.echo(f"WARNING! {warning}\nAre you sure you want to continue? [y/N] ", nl=False)
    try:
        return input().strip().lower() in ("y", "yes")
    except EOFError:
        cli.echo()
        return False


def tell_removed(heading: str, names: Collection[str], size_bytes: int) -> None:
    """Print what was removed, and how much space that freed."""
    from ctl.cri.show import human_size

    if names:
        cli.echo(f"{heading}:\n" + "\n".join(names) + "\n")
    cli.echo(f"Total reclaimed space: {human_size(size_bytes, 4)}")
