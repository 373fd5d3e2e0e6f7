"""Assigns owners to the files in volumes and writable layers that were written on a node with a single user ID.

Each file gets the owner that was stored for it (see ``knarr/linux/owner_records.py``). If no owner was stored,
``id_emulation/lost_owners.py`` chooses one. ``volume_owners.py`` then changes the owners on disk in a way that survives
a crash. The functions block, and may raise OSError.
"""

import os
import shlex
import stat
from collections.abc import Iterator, Sequence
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
from knarr.linux.privileges import PRIVILEGES
from knarr.trees.walk import list_tree


def adopt_volume(volume: SharedVolume, user: Ids, lower: Sequence[Path], mapping: Ids) -> list[str]:
    """Set the owners in a volume that was written with a single user ID. Return any warnings.

    ``lower`` holds the layers of the container's image, and ``mapping`` is its keep-id mapping. Files without a stored
    owner go to the user who probably wrote them. If no file has a stored owner, and that user cannot be inferred from
    this container, the decision is left to a later container.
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


def is_adopted(upper: Path) -> bool:
    """Return whether :func:`adopt_layer` has set the owners in a writable layer, and finish that if it has begun."""
    return volume_owners.read(upper) is not None


def adopt_layer(upper: Path, user: Ids) -> None:
    """Set the file owners in a stopped container's writable layer, unless that has already been done."""
    if is_adopted(upper):
        return
    owners = {}
    for path, record in _records_in(upper).items():
        # With knarr 0.8, the container's user could change the files of any owner, and must keep the changed ones.
        is_changed = record.is_open and user[0] and not stat.S_ISDIR((upper / path).lstat().st_mode)
        owners[path] = user if is_changed else record.owner
    _apply(upper, UNMAPPED, owners, owner_records.ROOT)


def _apply(top: Path, mapping: Ids, owners: dict[str, Ids], default: Ids) -> None:
    """Change the owner of each file that belongs to root on disk as ``owners`` says, and remove its stored owner."""

    def choose(path: str, info: os.stat_result) -> Ids:
        if info.st_uid or stat.S_ISCHR(info.st_mode):  # in a layer, a device marks a deleted file
            return info.st_uid, info.st_gid
        return IdSwap(*mapping)(*PRIVILEGES.owner(*owners.get(path, default)))

    volume_owners.change_owners(top, mapping, choose)
    for _, fd in _files_in(top):
        owner_records.remove(fd_path(fd), os.fstat(fd))


def _records_in(top: Path) -> dict[str, owner_records.Record]:
    records = {path: owner_records.read(fd_path(fd), os.fstat(fd)) for path, fd in _files_in(top)}
    return {path: record for path, record in records.items() if record}


def _files_in(top: Path) -> Iterator[tuple[str, int]]:
    """Yield the relative path and a descriptor of each file.

    The top directory comes last, because its stored owner shows that the other files still need to be converted.
    """
    for path in (*(path for path, _ in list_tree(top)), "."):
        if (fd := open_in_layer(str(top), path)) is not None:
            with Held(fd):
                yield path, fd
