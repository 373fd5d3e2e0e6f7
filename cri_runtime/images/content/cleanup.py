"""Remove temporary files, such as those of a killed process, in the background."""

import secrets
import threading
from pathlib import Path

from knarr.linux.directories import make_top, remove_tree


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
        remove_in_background(renamed)


def remove_in_background(tree: Path) -> None:
    """Start to remove a tree. The process may exit meanwhile, so the tree must be one that :func:`clear` will find."""
    threading.Thread(target=remove_tree, args=(tree,), name="leftovers", daemon=True).start()
