"""Converts emulated file owners to real ones, in volumes and writable layers that were written with a single user ID.

A node with a single user ID stores each file's owner as metadata (see ``knarr/linux/owner_records.py``). This module
makes that stored owner the file's real owner. If a file has no stored owner, ``id_emulation/lost_owners.py`` chooses
one. ``volume_owners.py`` makes the changes on disk in a way that survives a crash. The functions block, and may raise
OSError.
"""

import os
import shlex
import stat
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.containers.id_sharing import SharedVolume
from knarr.cri_runtime.id_emulation import lost_owners
from knarr.cri_runtime.id_emulation.image_owners import open_in_layer
from knarr.cri_runtime.pod.keep_id import volume_owners
from knarr.cri_runtime.pod.keep_id.choice import UNMAPPED, Ids
from knarr.cri_runtime.pod.keep_id.volume_owners import Record
from knarr.cri_runtime.pod.users import open_in_layers, owner_of
from knarr.linux import owner_records
from knarr.linux.id_swap import IdSwap
from knarr.linux.owner_records import fd_path
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES, read_privileges
from knarr.trees.bulk_sync import sync_tree
from knarr.trees.read import read_xattrs
from knarr.trees.walk import list_tree


def adopt_volume(volume: SharedVolume, user: Ids, lower: Sequence[Path], mapping: Ids) -> list[str]:
    """Set the real file owners in a volume that was written with a single user ID. Return any warnings.

    ``lower`` lists the layers of the container's image, and ``mapping`` is the container's ``--userns=keep-id``
    mapping.

    For a file without a stored owner, the owner is guessed from the container's ``user`` and image. If no file has a
    stored owner and no guess is possible, the volume is left unchanged. It is converted when a later container allows a
    guess.
    """
    path = Path(volume.path)
    mount_point = owner_of(open_in_layers(lower, volume.target.strip("/"))) if volume.target else None
    owner = lost_owners.of_volume(user, mount_point, volume.is_readonly)
    if records := _records_in(path):
        default = owner if owner and volume.target else owner_records.ROOT
        recorded = {name: record.owner for name, record in records.items()}
        _apply(path, mapping, recorded, default)
        return []
    owner_records.remove(volume.path, path.stat())
    if owner is None and not user[0] and mapping == UNMAPPED:
        return []
    if volume_owners.has_owners(path):  # the user or an entrypoint has already run chown
        volume_owners.write(path, Record(UNMAPPED))
        return []
    cause = f"Volume {volume.name} was written before you had subordinate IDs"
    command = f"ctl enter chown -R UID:GID {shlex.quote(volume.path)}"
    # Other subpaths may belong to other users. An ID that the node lacks is reported when the container starts.
    if owner is None or not volume.target or PRIVILEGES.owner(*owner) != owner:
        if mapping == UNMAPPED:
            return [f"{cause}, so its files belong to root. To change that, run: {command}"]
        owner = mapping  # under keep-id, the files already appear to belong to this user
    on_node = IdSwap(*mapping)(*owner)
    volume_owners.change_owners(path, mapping, lambda *_: on_node)
    return [f"{cause}. Its files now belong to {owner[0]}:{owner[1]}. If that is wrong, run: {command}"]


def adopt_as_root(top: Path) -> None:
    """Set the real file owners in a volume that a node of root has used without namespaces.

    The volume may also have files from a time with namespaces. Those have no stored owner, and keep their real one.
    However, knarr 0.10 stored no owner for a new file in a directory that really belongs to another user. That user
    could use such a file as its own, so a file of root in such a directory is given to the directory's owner.
    """
    records = _records_in(top)
    ids = read_privileges()
    # Root may be confined to a user namespace. If that lacks a file's IDs, the file keeps its record.
    kept = {path for path, record in records.items() if ids.owner(*record.owner) != record.owner}
    if "." in kept:  # this record also marks the volume, so containers must go on emulating its owners
        return
    heirs: dict[str, Ids] = {}

    def choose(path: str, info: os.stat_result) -> Ids:
        owner = info.st_uid, info.st_gid
        if path in records:
            return owner if path in kept or records[path].owner == owner_records.ROOT else records[path].owner
        is_privileged = stat.S_ISREG(info.st_mode) and info.st_mode & (stat.S_ISUID | stat.S_ISGID)
        if not (info.st_uid or is_privileged):
            owner = heirs.get(path.rpartition("/")[0] or ".", owner)
        if owner[0] and stat.S_ISDIR(info.st_mode):
            heirs[path] = owner
        return owner

    # Once some records have been removed, the owners must not be chosen again. The mark says that this step is done.
    if read_xattrs(f"{top}/.", owner_records.XATTR.__eq__).get(owner_records.XATTR) != owner_records.CONVERTED:
        volume_owners.change_owners(top, UNMAPPED, choose)
        _restore_modes(top, records)
        sync_tree(top)
        with suppress(OSError):  # the file system has no extended attributes
            os.setxattr(top, owner_records.XATTR, owner_records.CONVERTED)
    _remove_records(top, kept)


def _restore_modes(top: Path, records: dict[str, owner_records.Record]) -> None:
    for path, record in records.items():
        if record.mode is not None and (fd := open_in_layer(str(top), path)) is not None:
            with Held(fd):
                Path(fd_path(fd)).chmod(stat.S_IMODE(record.mode_of(os.fstat(fd).st_mode)))


def is_adopted(upper: Path) -> bool:
    """Return whether :func:`adopt_layer` has already converted the file owners in the writable layer ``upper``.

    If a conversion was interrupted, this function completes it first.
    """
    return volume_owners.read(upper) is not None


def adopt_layer(upper: Path, user: Ids) -> None:
    """Set the file owners in a stopped container's writable layer, unless that has already been done."""
    if is_adopted(upper):
        return
    owners = {}
    for path, record in _records_in(upper).items():
        # knarr 0.8 let the container's user modify any file, regardless of its owner. Files from that time are
        # assigned to this user, so that they stay writable.
        is_changed = record.is_open and user[0] and not stat.S_ISDIR((upper / path).lstat().st_mode)
        owners[path] = user if is_changed else record.owner
    _apply(upper, UNMAPPED, owners, owner_records.ROOT)


def _apply(top: Path, mapping: Ids, owners: dict[str, Ids], default: Ids) -> None:
    """Give each root-owned file below ``top`` a new real owner, and then remove the emulated owners of all files.

    ``owners`` maps paths to their new owners. A file that is not in ``owners`` gets the owner ``default``.
    """

    def choose(path: str, info: os.stat_result) -> Ids:
        if info.st_uid or stat.S_ISCHR(info.st_mode):  # in a layer, a character device is a whiteout
            return info.st_uid, info.st_gid
        return IdSwap(*mapping)(*PRIVILEGES.owner(*owners.get(path, default)))

    volume_owners.change_owners(top, mapping, choose)
    _remove_records(top)


def _remove_records(top: Path, kept: Container[str] = ()) -> None:
    for path, fd in _files_in(top):
        if path not in kept:
            owner_records.remove(fd_path(fd), os.fstat(fd))


def _records_in(top: Path) -> dict[str, owner_records.Record]:
    records = {path: owner_records.read(fd_path(fd), os.fstat(fd)) for path, fd in _files_in(top)}
    return {path: record for path, record in records.items() if record}


def _files_in(top: Path) -> Iterator[tuple[str, int]]:
    """Yield the relative path and a file descriptor of each file below ``top``, and finally of ``top`` itself.

    The order matters when stored owners are being removed. As long as ``top`` has a stored owner, the tree counts as
    unconverted, so that owner must be removed last.
    """
    for path in (*(path for path, _ in list_tree(top)), "."):
        if (fd := open_in_layer(str(top), path)) is not None:
            with Held(fd):
                yield path, fd
