"""Reads and writes the files on the host for ``ctl cp`` and ``ctl container cp``."""

import os
import posixpath
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import BinaryIO

from knarr.ctl.lib.container_paths import Found
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.storage import full_disk
from knarr.trees.entry import DIRECTORY, HARD_LINK, BadArchive, Entry
from knarr.trees.keep import Keep
from knarr.trees.tar_reader import read_archive
from knarr.trees.tree import Tree
from knarr.trees.unpack import Unpacker
from knarr.trees.walk import list_tree


def list_directories(source: Path, name: str, directory: str) -> list[str]:
    """Return the paths of all directories in a copy of ``source`` at ``directory/name``. Raises OSError."""
    if source.is_symlink() or not source.is_dir():
        return []
    top = posixpath.join(directory, name)
    inner = [posixpath.join(top, path) for path, status in list_tree(source) if stat.S_ISDIR(status.st_mode)]
    return [top, *inner] if name else inner


def without_existing(entries: Iterable[Entry], directory: str, found: Mapping[str, Found]) -> Iterator[Entry]:
    """Leave out the directories that already exist in the container, so that they keep their owner and mode.

    ``found`` describes the paths from ``list_directories``. Raises CtlError if a file or link is in the way.
    """
    for path, kind in found.items():
        if kind in (Found.FILE, Found.LINK):
            fail(f"cannot copy a directory to {path}, which is a {kind.value} in the container")
    return (entry for entry in entries if found.get(posixpath.join(directory, entry.name)) is not Found.DIRECTORY)


def save_archive(
    archive: BinaryIO, place: Callable[[Entry], Path], keep: Keep, changes_directories: bool = False
) -> None:
    """Unpack an archived file or directory to the path ``place(first_entry)``. Raises CtlError, OSError."""
    try:
        entries = read_archive(archive)
        top = next(entries, None) or fail("the container has sent an empty archive")
        target = place(top)
        if top.type == DIRECTORY:
            inside = (_relative_to(top.name, entry) for entry in chain([top], entries))
            skipped = _save_directory(inside, target, keep, changes_directories)
        else:
            with full_disk.writing_to(target):
                skipped = _save_file(replace(top, name=target.name), target, keep)
    except BadArchive as err:
        fail(str(err))
    for name in sorted(skipped):
        cli.echo(f"warning: skipping {name}, which is a named pipe or a device", err=True)


def _relative_to(top: str, entry: Entry) -> Entry:
    def strip(name: str) -> str:
        return posixpath.relpath(f"/{name}", f"/{top}")

    linkname = strip(entry.linkname) if entry.type == HARD_LINK else entry.linkname
    return replace(entry, name=strip(entry.name), linkname=linkname)


def _save_directory(entries: Iterable[Entry], target: Path, keep: Keep, changes_directories: bool) -> set[str]:
    is_new = not os.path.lexists(target)
    if is_new:
        target.mkdir(0o700, parents=True)
    with full_disk.writing_to(target), Tree(target) as tree:
        unpacker = Unpacker(tree, keep, changes_top=is_new, changes_directories=changes_directories)
        unpacker.unpack(entries)
    return unpacker.skipped


def _save_file(entry: Entry, target: Path, keep: Keep) -> set[str]:
    """Unpack one file, and replace ``target`` once it is complete. Return the names of skipped special files."""
    if not target.parent.is_dir():
        fail(f"{target}: there is no directory {target.parent}")
    if target.parent == Path("/dev"):  # /dev/null and /dev/stdout must not be replaced
        with target.open("wb") as device:
            device.writelines(entry.content)
        return set()
    with tempfile.TemporaryDirectory(dir=target.parent, prefix=".cp-") as scratch, Tree(Path(scratch)) as tree:
        unpacker = Unpacker(tree, keep)
        unpacker.unpack([entry])
        if not unpacker.skipped:
            Path(scratch, entry.name).replace(target)
    return unpacker.skipped
