"""Copies a claim's directory into an empty Docker volume, in a way that survives a crash.

The copy is made beside the volume's directory. Once it is on disk, a marker file records its source, and a rename puts
the copy in place. That rename fails if the volume is not empty. If the marker exists and the unfinished copy does not,
the volume therefore got its files from that source.
"""

import errno
import os
from contextlib import suppress
from pathlib import Path

from knarr.containers.id_sharing import record_path
from knarr.linux.directories import remove_tree
from knarr.storage.files import remove_durably, replace_file, sync_directory
from knarr.trees.bulk_sync import sync_tree
from knarr.trees.copy import copy_tree
from knarr.trees.keep import Keep

UNFINISHED = "copy"
MARKER = "copied-from"


def has_files(directory: Path) -> bool:
    """Return whether a directory has any entry. Raises OSError."""
    with os.scandir(directory) as entries:
        return any(entries)


def copy(source: Path, target: Path, keep: Keep) -> None:
    """Replace the empty directory ``target`` with a copy of ``source``. Raises OSError."""
    unfinished = target.with_name(UNFINISHED)
    forget(target)
    remove_tree(unfinished)
    copy_tree(source, unfinished, keep)
    sync_tree(unfinished)
    if has_files(target):  # before its record is replaced
        raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), str(target))
    # The record says under which ID mapping the files have their owners.
    if record_path(source).exists():
        replace_file(record_path(target), record_path(source).read_bytes(), 0o600)
    else:
        record_path(target).unlink(missing_ok=True)
    replace_file(target.with_name(MARKER), source.name)
    unfinished.rename(target)
    sync_directory(target.parent)


def is_copy(source: Path, target: Path) -> bool:
    """Return whether :func:`copy` has completed for these directories, and :func:`forget` has not been called."""
    with suppress(FileNotFoundError):
        return target.with_name(MARKER).read_text() == source.name and not target.with_name(UNFINISHED).exists()
    return False


def forget(target: Path) -> None:
    """Remove the marker of a copy, if there is one."""
    with suppress(FileNotFoundError):
        remove_durably(target.with_name(MARKER))
