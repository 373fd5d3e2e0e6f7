"""The temporary directories of runs. They are in memory if possible, and their names end with the ID of a process."""

import os
import shutil
import tempfile
import time
from contextlib import suppress
from pathlib import Path

PARENT = Path("/dev/shm" if os.access("/dev/shm", os.W_OK) else tempfile.gettempdir())
PREFIX = "knarr-sim-"
ABANDONED_S = 600
"""A newer directory is never removed, because its process may be running in another PID namespace."""


def create() -> tempfile.TemporaryDirectory[str]:
    """Create the directory for a run in this process."""
    return tempfile.TemporaryDirectory(f"-{os.getpid()}", PREFIX, PARENT)


def remove_abandoned() -> None:
    """Remove the directories that killed runs have left. This needs the real clock."""
    for directory in PARENT.glob(f"{PREFIX}*"):
        pid = directory.name.rpartition("-")[2]
        with suppress(OSError):  # it belongs to another user, or has just been removed
            is_old = time.time() - directory.stat().st_mtime > ABANDONED_S
            if is_old and pid.isdigit() and not Path("/proc", pid).exists():
                shutil.rmtree(directory)
