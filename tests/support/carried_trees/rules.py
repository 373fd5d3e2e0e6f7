"""Compares the result of a copy with what docs/reference/files.md promises."""

import stat
from collections.abc import Iterator
from typing import NamedTuple

from support.carried_trees.files import Node, Tree

SET_ID = stat.S_ISUID | stat.S_ISGID


class Promise(NamedTuple):
    """What one way of copying keeps."""

    owner: str = ""
    """Who owns the copies. If it is empty, the owners are kept."""
    mode_bits: int = 0o7777
    """The bits that must arrive. The others may be lost, but never gained."""
    kinds: tuple[str, ...] = ("file", "directory", "symlink", "pipe")
    times: bool = True
    hard_links: bool = True
    link_owners: bool = True
    """Whether symbolic links get their owner too, which BusyBox does not set."""
    xattrs: bool = False
    updates_directories: bool = False
    """Whether a directory that exists already may get the mode and owner of the source."""
    sets_owners: bool = True
    """If this is false, such a directory gets only the mode."""
    limits_set_id: bool = True
    """Whether the setuid and setgid bits are dropped if the owner changes."""


def find_faults(source: Tree, before: Tree, after: Tree, promise: Promise, is_complete: bool = True) -> list[str]:
    """Compare a destination before and after a copy. If the copy reported an error, ``is_complete`` is false."""
    faults = []
    sent = {name: node for name, node in source.items() if node.kind in promise.kinds}
    for name in sorted(sent | before | after):
        original, old, new = sent.get(name), before.get(name), after.get(name)
        is_unchanged = _essence(old) == _essence(new)
        is_merged = original and old and original.kind == old.kind == "directory"
        if not original or (is_merged and (is_unchanged or not promise.updates_directories)):
            problems = [] if is_unchanged else ["was not to be changed"]
        elif not is_complete:
            problems = [] if is_unchanged or not new else [*_gains(original, new, promise)]
        elif not new:
            problems = ["is missing"]
        else:
            expected = promise._replace(owner=old.owner) if is_merged and not promise.sets_owners else promise
            problems = [*_gains(original, new, promise), *_losses(original, new, expected)]
        faults += [f"{name} {text}: sent {_show(original)}, had {_show(old)}, has {_show(new)}" for text in problems]
    if is_complete and promise.hard_links and not faults:
        pairs = {(node.inode, after[name].inode) for name, node in sent.items() if node.kind == "file"}
        if not len(pairs) == len(dict(pairs)) == len({inode for _, inode in pairs}):
            faults.append(f"{min(sent)} has other hard links")
    return [fault.replace("é" * 60, "é") for fault in faults]


def _gains(original: Node, new: Node, promise: Promise) -> Iterator[str]:
    harmless = stat.S_IRWXU if new.kind == "directory" else 0  # an owner can always grant these to itself
    if new.mode & ~original.mode & ~harmless:
        yield "gained permissions"
    if original.mode & ~new.mode & stat.S_ISVTX and new.mode & 0o022:
        yield "lets others delete files"
    if promise.limits_set_id and new.kind == "file" and new.mode & SET_ID and new.owner != original.owner:
        yield "runs as another user"


def _losses(original: Node, new: Node, promise: Promise) -> Iterator[str]:
    if (new.kind, new.content) != (original.kind, original.content):
        yield "has other content"
    if original.mode & promise.mode_bits & ~new.mode:
        yield "lost permissions"
    if new.owner != (promise.owner or original.owner) and (promise.link_owners or new.kind != "symlink"):
        yield "has the wrong owner"
    if promise.times and new.mtime != original.mtime:
        yield "lost its time"
    if promise.xattrs and new.xattr != original.xattr:
        yield "lost an extended attribute"


def _essence(node: Node | None) -> Node | None:
    """Leave out what changes when a directory gets a new file, or a container is replaced."""
    return node and node._replace(inode=0, mtime=0 if node.kind == "directory" else node.mtime)


def _show(node: Node | None) -> str:
    return f"{node.kind} {node.mode:o} {node.owner} {node.content[:16]!r}" if node else "nothing"
