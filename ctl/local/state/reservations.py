"""Records which cluster on this host uses which network, even while the cluster is stopped.

A reservation is a symlink from a bridge name to the cluster's settings file, and lasts until the next reboot. The
directory is kept even when empty, because another cluster may be adding a link, and lab machines have mounts on it.
"""

import json
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib.defaults import RUN_DIR

TABLE = Path(f"{RUN_DIR}-networks")


def reserve(bridge: str, settings: Path) -> None:
    """Reserve ``bridge`` for the cluster with these settings. Raises OSError."""
    TABLE.mkdir(mode=0o755, parents=True, exist_ok=True)
    fresh = TABLE / f"{bridge}.new"
    fresh.unlink(missing_ok=True)
    fresh.symlink_to(settings.absolute())
    fresh.replace(TABLE / bridge)


def is_reserved(bridge: str) -> bool:
    """Whether ``bridge`` belongs to a cluster that still exists."""
    return (TABLE / bridge).exists()


def reserving_clusters() -> list[Path]:
    """The state directories of all clusters with a reservation."""
    directories = []
    for link in TABLE.glob("*"):
        with suppress(OSError):
            directories.append(link.readlink().parent)
    return directories


def offsets(exclude: Path | None = None) -> set[int]:
    """The port offsets of all clusters with a reservation, except the one whose settings are in ``exclude``."""
    offsets = set()
    for link in TABLE.glob("*"):
        with suppress(OSError, ValueError, TypeError):
            if exclude is None or link.readlink() != exclude.absolute():
                offsets.add(int(json.loads(link.read_text()).get("port_offset", 0)))
    return offsets


def release(settings: Path) -> None:
    """Remove the reservations of a deleted cluster."""
    for link in list(TABLE.glob("*")):
        with suppress(FileNotFoundError):
            if link.readlink() == settings.absolute():
                link.unlink()
    if TABLE.parent == settings.absolute().parent:  # without root and XDG_RUNTIME_DIR, it is in the state directory
        with suppress(OSError):  # other clusters have reservations
            TABLE.rmdir()
