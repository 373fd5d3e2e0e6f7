"""Assigns owners to the files in volumes and writable layers that were written on a node with a single user ID.

The records of ``id_emulation`` give the owners, or else its ``lost_owners.py`` chooses them. ``volume_owners.py``
applies them in a way that survives a crash. The functions block, and may raise OSError.
"""

import os
import shlex
import stat
from collections.abc import Sequence
from pathlib import Path, PurePath

from knarr.containers.id_sharing import SharedVolume
from knarr.cri_runtime.id_emulation import lost_owners
from knarr.cri_runtime.id_emulation.image_owners import ROOT
from knarr.cri_runtime.id_emulation.owners import ContainerOwners
from knarr.cri_runtime.pod.keep_id import volume_owners
from knarr.cri_runtime.pod.keep_id.choice import UNMAPPED, Ids
from knarr.cri_runtime.pod.keep_id.volume_owners import Record
from knarr.cri_runtime.pod.users import open_entry, open_in_layers, owner_of
from knarr.linux.id_swap import IdSwap
from knarr.linux.privileges import PRIVILEGES


def adopt_volume(volume: SharedVolume, user: Ids, lower: Sequence[Path], mapping: Ids) -> list[str]:
    """Chown a volume that was written with a single user ID to the user who probably wrote it. Return any warnings.

    ``lower`` holds the layers of the container's image, and ``mapping`` is its keep-id mapping. If the owner cannot be
    inferred from this container, the decision is left to a later container.
    """
    path = Path(volume.path)
    mount_point = owner_of(open_in_layers(lower, volume.target.strip("/"))) if volume.target else None
    owner = lost_owners.of_volume(user, mount_point, volume.is_readonly)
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


def adopt_layer(upper: Path, user: Ids, lower: Sequence[Path]) -> None:
    """Set the file owners in a stopped container's writable layer, unless that has already been done."""
    if volume_owners.read(upper) is not None:
        return
    user = PRIVILEGES.owner(*user)
    owners = {".": ROOT}
    recorded = ContainerOwners(str(upper), [str(layer) for layer in lower], user)
    # Another user keeps the image's files that it has changed, which only a single ID has allowed.
    is_complete = recorded.records.cover_all_writes() and user == ROOT

    def choose(path: str, info: os.stat_result) -> Ids:
        owner = info.st_uid, info.st_gid
        if owner == ROOT and path != "." and not stat.S_ISCHR(info.st_mode):  # a device here marks a deleted file
            file = recorded.find(path)
            if file and (file.record or is_complete):
                owner = PRIVILEGES.owner(*recorded.owner_of_written(path, file))
            else:
                in_image = owner_of(open_entry(lower, path))
                parent = owners[str(PurePath(path).parent)]
                owner = lost_owners.of_layer_entry(user, in_image, parent, stat.S_ISDIR(info.st_mode))
        owners[path] = owner
        return owner

    volume_owners.change_owners(upper, UNMAPPED, choose)
