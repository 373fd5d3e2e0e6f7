"""Records which cluster on this host uses which network, even while the cluster is stopped.

A reservation is a symlink from a bridge name to the cluster's settings file, and may be lost at a reboot. The
directory is kept even when empty, because another cluster may be adding a link, and lab machines have mounts on it.
"""

import json
import os
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib.defaults import RUN_DIR, STATE_DIR
from knarr.ctl.lib.directories import make_user_directory, user_cache

_HAS_HOME = os.path.expanduser("~") != "~"  # noqa: PTH111 - Path would raise
IS_IN_CACHE = _HAS_HOME and Path(RUN_DIR).parent == Path(STATE_DIR)
"""Whether the user has no runtime directory, so that the default cluster's sockets are in its state directory.

The table must not be there too, because every other cluster would create that directory, even after it was moved away.
"""
TABLE = user_cache() / "reserved-networks" if IS_IN_CACHE else Path(f"{RUN_DIR}-networks")


def reserve(bridge: str, settings: Path) -> None:
    """Reserve ``bridge`` for the cluster with these settings. Raises OSError."""
    fresh = TABLE / f"{bridge}.new"
    try:
        make_user_directory(TABLE)
        fresh.unlink(missing_ok=True)
        fresh.symlink_to(settings.absolute())
        fresh.replace(TABLE / bridge)
    except OSError:
        if not IS_IN_CACHE:  # a cluster without root has a network of its own, and needs no writable home
            raise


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
    if TABLE.parent == settings.absolute().parent:  # it would keep the state directory from being removed
        with suppress(OSError):  # other clusters have reservations
            TABLE.rmdir()
