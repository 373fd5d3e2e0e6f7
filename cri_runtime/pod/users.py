"""Resolves a container's user and groups, given as names or numbers, with the image's /etc/passwd and /etc/group."""

import os
import posixpath
import stat
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.cri_runtime.pod.errors import InvalidConfig, UnknownUser
from knarr.formats.units import is_number
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held, openat2
from knarr.trees.tree import Tree, split

FILE_BYTES_MAX = 4 << 20
ID_MAX = 0xFFFFFFFF - 1


@dataclass(frozen=True)
class User:
    """A resolved user."""

    uid: int
    gid: int
    groups: tuple[int, ...]
    home: str


@dataclass(frozen=True)
class UserRequest:
    """The user and groups that a process should run as.

    ``user`` and ``group`` are names or IDs, and may be empty. ``groups`` lists supplemental GIDs. If ``merge`` is true,
    the user's groups from /etc/group are added.
    """

    user: str = ""
    group: str = ""
    groups: tuple[int, ...] = ()
    merge: bool = True


def resolve(requested: UserRequest, passwd: str, group: str) -> User:
    """Resolve a user and groups to IDs, given the contents of /etc/passwd and /etc/group.

    Raises InvalidConfig for an unknown name or an ID that is out of range.
    """
    name = requested.user or "0"
    row = _find(passwd, name, 7, ids=(2, 3))
    if row is None and not _is_id(name):
        raise UnknownUser(name)
    uid = int(row[2]) if row else int(name)
    if requested.group:
        gid = _group_id(requested.group, group)
    elif row:
        gid = int(row[3])
    else:
        gid = 0
    member = _memberships(group, row[0]) if row and requested.merge else []
    groups = dict.fromkeys([gid, *member, *requested.groups])
    return User(uid, gid, tuple(groups), row[5] if row and row[5] else "/")


def _find(table: str, key: str, columns: int, ids: tuple[int, ...] = (2,)) -> list[str] | None:
    """Find a passwd or group entry by name or ID, skipping entries with invalid IDs in the columns ``ids``.

    A numeric key is always treated as an ID. Otherwise, an image could name its root user "1000" and run as root when
    user 1000 was requested (CVE-2016-3697).
    """
    split = (line.split(":") for line in table.splitlines())
    rows = [row for row in split if len(row) >= columns and all(_is_id(row[column]) for column in ids)]
    column = 2 if _is_number(key) else 0
    return next((row for row in rows if row[column] == key), None)


def _is_id(text: str) -> bool:
    return is_number(text, ID_MAX)


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit()


def _group_id(key: str, table: str) -> int:
    row = _find(table, key, 3)
    if row is None and not _is_id(key):
        raise InvalidConfig("config.linux.security_context", f'the image has no group "{key}" in /etc/group')
    return int(row[2]) if row else int(key)


def _memberships(table: str, name: str) -> list[int]:
    rows = (line.split(":") for line in table.splitlines())
    return [int(row[2]) for row in rows if len(row) >= 4 and _is_id(row[2]) and name in row[3].split(",")]


def read_tables(lower: Sequence[Path]) -> tuple[str, str]:
    """The text of /etc/passwd and /etc/group in an image, given its layers topmost first."""
    return read_from_layers(lower, "etc/passwd"), read_from_layers(lower, "etc/group")


def user_in_layers(lower: Sequence[Path], text: str) -> User:
    """Resolve ``user[:group]`` in an image's layers (topmost first). Raises InvalidConfig."""
    user, _, group = text.partition(":")
    passwd, groups = (read_from_layers(lower, f"etc/{name}") for name in ("passwd", "group"))
    return resolve(UserRequest(user, group, merge=not group), passwd, groups)


def read_from_layers(lower: Sequence[Path], path: str) -> str:
    """Read a text file from an image's layers (topmost first), or return "" if there is no such file."""
    fd = open_in_layers(lower, path)
    if fd < 0:
        return ""
    with Held(fd):
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            return ""
        with open(f"/proc/self/fd/{fd}", "rb") as file:  # noqa: PTH123 -- by descriptor
            return file.read(FILE_BYTES_MAX).decode(errors="replace")


def exists_in_layers(lower: Sequence[Path], path: str) -> bool:
    """True if an image, given its layers topmost first, has ``path``."""
    fd = open_in_layers(lower, path)
    if fd >= 0:
        os.close(fd)
    return fd >= 0


def open_in_layers(lower: Sequence[Path], path: str) -> int:
    """Open a path in the merged view of image layers, and return an O_PATH descriptor, or -1 if it is missing.

    Symlinks are followed across layers, but cannot escape the image.
    """
    return open_entry(lower, path, follows_links=True)


def owner_of(fd: int) -> tuple[int, int] | None:
    """Close a file that was opened in an image's layers, and return its UID and GID. Return None if ``fd`` is -1."""
    if fd < 0:
        return None
    with Held(fd):
        info = os.fstat(fd)
    return info.st_uid, info.st_gid


def open_entry(lower: Sequence[Path], path: str, follows_links: bool = False) -> int:
    """Open ``path`` in the topmost layer that has it, or return -1. By default, no symlink is followed."""
    with ExitStack() as opened:
        stack = Stack([opened.enter_context(Tree(layer)) for layer in lower])
        with suppress(OSError, UnsafeLayer):  # a name is too long, or the links form a loop
            rel = (
                stack.resolve(split(path), follow_last=True) if follows_links else split(posixpath.normpath(f"/{path}"))
            )
            if found := stack.lookup(rel):
                return openat2(found.tree.fd, "/".join(rel) or ".", O_PATH | os.O_NOFOLLOW)
    return -1
