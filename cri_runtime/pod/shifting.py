"""Copies layers for a pod with a user namespace, where the kernel refuses id-mapped mounts: on a node without root.

The copy's files belong to the pod's ids. Layers do not change, so paths are safe here.
"""

import os
import shutil
import stat
from collections.abc import Sequence
from pathlib import Path

from cri_runtime.shim.spec import UserNamespace


def shifted(layers: Sequence[Path], target: Path, ids: UserNamespace) -> list[Path]:
    """Copy ``layers`` into the new directory ``target``, and return the copies. Blocks. Raises OSError."""
    target.mkdir()
    copies = [target / str(number) for number in range(len(layers))]
    for layer, copy in zip(layers, copies, strict=True):
        _copy(layer, copy, ids, {})
    return copies


def _copy(source: Path, target: Path, ids: UserNamespace, linked: dict[int, Path]) -> None:
    """Copy a file or a tree. ``linked`` has the first copy of each inode that has several names."""
    about = source.lstat()
    if stat.S_ISDIR(about.st_mode):
        target.mkdir()
        for child in source.iterdir():
            _copy(child, target / child.name, ids, linked)
    elif about.st_nlink > 1 and linked.setdefault(about.st_ino, target) != target:
        return os.link(linked[about.st_ino], target, follow_symlinks=False)
    elif stat.S_ISREG(about.st_mode) or stat.S_ISLNK(about.st_mode):
        shutil.copyfile(source, target, follow_symlinks=False)
    else:
        os.mknod(target, about.st_mode, about.st_rdev)
    uid, gid = min(about.st_uid, ids["uids"] - 1), min(about.st_gid, ids["gids"] - 1)
    os.lchown(target, ids["uid"] + uid, ids["gid"] + gid)
    shutil.copystat(source, target, follow_symlinks=False)  # after chown, which clears setuid bits and capabilities
