"""Convert the file owners in a volume when a container with a different user ID mapping is about to use it.

A record next to the volume stores the volume's current mapping. A conversion swaps IDs, so it cannot simply be repeated
after a crash. Instead, the list of new owners is first saved in the record. Applying the list is idempotent, and
:func:`read` finishes any list that it finds.

The mapping is unknown if the volume comes from an older release, or was used with two mappings at once. The user's
files may then have either ID, so the user becomes the owner of both kinds (see :func:`plan_owner`).

The I/O functions block and may raise OSError. A volume must not be in use while its mapping changes.
"""

import errno
import json
import os
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from knarr.containers.id_sharing import record_path
from knarr.cri_runtime.pod.keep_id.choice import UNMAPPED, Ids
from knarr.linux.constants import O_PATH, RESOLVE_BENEATH, RESOLVE_NO_SYMLINKS, RESOLVE_NO_XDEV
from knarr.linux.id_swap import IdSwap
from knarr.linux.libc import syscall
from knarr.linux.paths import Held, openat2
from knarr.storage.files import replace_file
from knarr.storage.stored_records import NewerFormat, check_version
from knarr.trees.walk import list_tree

VERSION = 1
CAPABILITIES = "security.capability"
OUT_OF_REACH = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EXDEV)
"""The errors for a path that is gone, or that leads through a link or into another mount."""


@dataclass(frozen=True)
class Record:
    """The user ID mapping under which a volume's files have the correct owners."""

    ids: Ids
    is_mixed: bool = False
    """Whether a container with a different ID mapping may also have written to the volume."""
    lacks_owners: bool = False
    """Whether the volume was written on a node with a single user ID (see ``adoption.py``)."""


class Change(NamedTuple):
    """A file's new owner, with the mode and capabilities that must be restored after chown(2) clears them."""

    path: str
    uid: int
    gid: int
    mode: int
    capabilities: str


def plan_owner(owner: Ids, source: Ids | None, target: Ids) -> Ids:
    """Return a file's new owner on the node when its volume changes from the ID mapping ``source`` to ``target``.

    If ``source`` is None (unknown), files that would appear to belong to root are given to the mapped user. No file is
    given to root in that case, so a wrong guess cannot create a setuid-root program.
    """
    if source is None:
        uid, gid = owner
        new_uid = 0 if uid == target[0] else uid
        new_gid = 0 if gid == target[1] else gid
        return new_uid, new_gid
    in_container = IdSwap(*source)(*owner)
    return IdSwap(*target)(*in_container)


def read(volume: Path) -> Record | None:
    """Return a volume's recorded ID mapping, or None if the record is missing or damaged.

    An interrupted change of file owners is completed first.
    """
    path = record_path(volume)
    try:
        row = json.loads(path.read_bytes())
        check_version(row, VERSION, path)
        record = Record((int(row["uid"]), int(row["gid"])), bool(row.get("is_mixed")), bool(row.get("lacks_owners")))
        changes = [Change(*change) for change in row.get("changes", ())]
    except NewerFormat as err:
        raise OSError(errno.ENOTSUP, str(err)) from None
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return None
    if changes:
        _apply(volume, changes)
        write(volume, record)
    return record


def write(volume: Path, record: Record, changes: Sequence[Change] = (), is_durable: bool = True) -> None:
    """Save a volume's ID mapping, along with any pending changes of file owners."""
    uid, gid = record.ids
    row = {
        "version": VERSION,
        "uid": uid,
        "gid": gid,
        "is_mixed": record.is_mixed,
        "lacks_owners": record.lacks_owners,
        "changes": changes,
    }
    parent = volume.parent.stat()
    replace_file(record_path(volume), json.dumps(row), 0o600, durable=is_durable)
    # The engine reports this time as that of the volume's creation.
    os.utime(volume.parent, ns=(parent.st_atime_ns, parent.st_mtime_ns))


def is_new(volume: Path) -> bool:
    """Return whether a volume is still empty and owned by the node's root user."""
    with os.scandir(volume) as entries:
        return not any(entries) and volume.stat().st_uid == 0


def convert(volume: Path, source: Ids | None, target: Ids) -> int:
    """Change a volume's file owners to match the ID mapping ``target``, and return the number of files changed."""
    if source is None and target == UNMAPPED:
        return 0  # the mapping stays unknown
    return change_owners(volume, target, lambda _, info: plan_owner((info.st_uid, info.st_gid), source, target))


def has_owners(volume: Path) -> bool:
    """Return whether any file in a volume belongs to a user other than the node's root."""
    return bool(volume.stat().st_uid) or any(info.st_uid for _, info in list_tree(volume))


def change_owners(volume: Path, target: Ids, choose: Callable[[str, os.stat_result], Ids]) -> int:
    """Give each file the owner that ``choose`` returns, record the mapping ``target``, and return the number changed.

    ``choose`` gets the relative path and the status of each file. It sees a directory before that directory's entries.
    """
    changes = []
    for path, info in [(".", volume.stat()), *list_tree(volume)]:
        new_owner = choose(path, info)
        if new_owner != (info.st_uid, info.st_gid):
            changes.append(Change(path, *new_owner, info.st_mode, _read_capabilities(volume / path)))
    if changes:
        write(volume, Record(target), changes)
        _apply(volume, changes)
    write(volume, Record(target))
    return len(changes)


def _read_capabilities(path: Path) -> str:
    with suppress(OSError):  # most files have none
        return os.getxattr(path, CAPABILITIES, follow_symlinks=False).hex()
    return ""


def _apply(volume: Path, changes: Sequence[Change]) -> None:
    with Held(os.open(volume, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as root:
        for change in changes:
            try:
                _change_owner(root, change)
            except OSError as err:
                if err.errno not in OUT_OF_REACH:
                    raise OSError(err.errno, f"cannot change the owner: {err.strerror}", volume / change.path) from err
        syscall("syncfs", root, subject=str(volume))


def _change_owner(root: int, change: Change) -> None:
    resolve = RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS | RESOLVE_NO_XDEV
    with Held(openat2(root, change.path, O_PATH | os.O_NOFOLLOW, resolve=resolve)) as fd:
        file = Path(f"/proc/self/fd/{fd}")  # for a link, this is the link itself
        os.chown(file, change.uid, change.gid)
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            return
        if change.mode & (stat.S_ISUID | stat.S_ISGID):
            file.chmod(stat.S_IMODE(change.mode))
        if change.capabilities:
            os.setxattr(file, CAPABILITIES, bytes.fromhex(change.capabilities))
