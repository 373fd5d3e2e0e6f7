"""Remove the unfinished files of a killed process in the background."""

import secrets
import threading
from pathlib import Path

from knarr.linux.trees import make_top, remove_tree


def clear(directory: Path) -> None:
    """Create ``directory``, or empty it if it exists.

    An interrupted build may have left a million files. So that the caller need not wait for their removal, one rename
    moves them aside and a thread removes them. If the process is killed first, the next call resumes the removal.
    """
    aside = f"{directory.name}.gone-"
    if directory.exists() and any(directory.iterdir()):
        directory.rename(directory.with_name(aside + secrets.token_hex(8)))
    make_top(directory)
    for renamed in directory.parent.glob(f"{aside}*"):
        threading.Thread(target=remove_tree, args=(renamed,), name="leftovers", daemon=True).start()
