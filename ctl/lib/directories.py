"""Helpers that locate the user's cache, and that create, remove and set aside directories."""

import os
import subprocess
from pathlib import Path

from knarr.ctl.lib.defaults import rootless_user
from knarr.storage.files import make_directory


def user_cache() -> Path:
    """knarr's directory in the user's cache. It may not exist yet."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "knarr"


def make_user_directory(path: Path) -> None:
    """Create a directory and its missing parents, with mode 0700 (or 0755 for root). Raises OSError."""
    mode = 0o700 if rootless_user() else 0o755
    make_directory(path, mode, mode)


def remove_tree(top: Path) -> None:
    """Remove a file or directory tree with rm(1), staying on one file system. Raises OSError on failure."""
    # knarr.linux.directories.remove_tree is unsuitable here, because it renames directories and only logs failures.
    # The user must learn which path could not be removed, and find it under that name.
    argv = ["rm", "-rf", "--one-file-system", "--", str(top)]
    # It has a session of its own, because the caller may outlive its terminal.
    result = subprocess.run(argv, capture_output=True, text=True, check=False, start_new_session=True)
    if result.returncode:
        raise OSError(result.stderr.strip())


def set_aside(top: Path) -> None:
    """Rename the directory ``top``, if it exists, to NAME.before, replacing any earlier backup. Raises OSError."""
    if top.exists():
        remove_tree(before := top.with_suffix(".before"))
        top.rename(before)
