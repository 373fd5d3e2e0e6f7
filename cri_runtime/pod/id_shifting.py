"""Copies layers for a pod with a user namespace on a rootless node, where the kernel refuses id-mapped mounts.

The copy's files belong to the pod's ids. Layers do not change, so paths are safe here.
"""

import os
import shutil
import stat
from collections.abc import Sequence
from pathlib import Path

from cri_runtime.shim.spec import UserNamespace


def copy_with_shifted_ids(layers: Sequence[Path], target: Path, ids: UserNamespace) -> list[Path]:
    """Copy ``layers`` into the new directory ``target``, and return the copies. Blocks. Raises OSError."""
    target.mkdir()
    copies = [target / str(number) for number in range(len(layers))]
    for layer, copy in zip(layers, copies, strict=True):
        _copy(layer, copy, ids, {})
    return copies


def _copy(source: Path, target: Path, ids: UserNamespace, linked: dict[int, Path]) -> None:
    """Copy a file or a tree. ``linked`` has the first copy of each inode that has several names."""
    info = source.lstat()
    if stat.S_ISDIR(info.st_mode):
        target.mkdir()
        for child in source.iterdir():
            _copy(child, target / child.name, ids, linked)
    elif info.st_nlink > 1 and linked.setdefault(info.st_ino, target) != target:
        return os.link(linked[info.st_ino], target, follow_symlinks=False)
    elif stat.S_ISREG(info.st_mode) or stat.S_ISLNK(info.st_mode):
        shutil.copyfile(source, target, follow_symlinks=False)
    else:
        os.mknod(target, info.st_mode, info.st_rdev)
    uid, gid = min(info.st_uid, ids["uids"] - 1), min(info.st_gid, ids["gids"] - 1)
    os.lchown(target, ids["uid"] + uid, ids["gid"] + gid)
    shutil.copystat(source, target, follow_symlinks=False)  # after chown, which clears setuid bits and capabilities
