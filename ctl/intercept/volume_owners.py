"""Uses ID-mapped mounts to give a sudo user the same access to volumes as the container has.

A capability such as CAP_DAC_OVERRIDE is not used, because it would apply to all of the host's files.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.linux.user_namespace import create_user_namespace
from knarr.ctl.intercept.rules import Owner, owner_in_volume
from knarr.ctl.lib.parsing import cli
from knarr.linux import procfs
from knarr.linux.constants import MOUNT_ATTR_IDMAP, MOUNT_ATTR_NODEV, MOUNT_ATTR_NOSUID
from knarr.linux.id_swap import swapped_map
from knarr.linux.mount import mount_setattr
from knarr.linux.paths import Held


def map_owner(tree: int, stand_in_pid: int, user: Owner) -> None:
    """ID-map a detached mount, if supported, so that ``user`` owns the container's files. Raises OSError."""
    status = procfs.status(stand_in_pid)
    container = Owner(int(status["Uid"].split()[0]), int(status["Gid"].split()[0]))
    groups = [int(group) for group in status["Groups"].split()]
    top = os.fstat(tree)
    owner = owner_in_volume(user, Owner(top.st_uid, top.st_gid), container, groups)
    if owner == user:
        return
    maps = {
        "uid": swapped_map(procfs.read("self", "uid_map"), user.uid, owner.uid),
        "gid": swapped_map(procfs.read("self", "gid_map"), user.gid, owner.gid),
    }
    # It depends on the kernel and the file system. ``find_inaccessible`` reports the consequences.
    with suppress(OSError), Held(create_user_namespace(maps)) as namespace:
        mount_setattr(tree, MOUNT_ATTR_IDMAP | MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV, userns=namespace)


def warn_of_other_owner(volumes: Iterable[Path], stand_in_pid: int) -> None:
    """Warn if files that the program creates in volumes will not belong to the container's user. Raises OSError."""
    uid = int(procfs.status(stand_in_pid)["Uid"].split()[0])
    writable = [str(volume) for volume in volumes if _is_writable_directory(volume)]
    if uid != os.geteuid() and writable:
        cli.echo(
            f"Warning: new files in {', '.join(writable)} belong to you, and not to the container's user. If the "
            "container must change them later, run: sh -c 'umask 0; exec COMMAND'",
            err=True,
        )


def _is_writable_directory(volume: Path) -> bool:
    return volume.is_dir() and not os.statvfs(volume).f_flag & os.ST_RDONLY


def find_inaccessible(volumes: Iterable[Path]) -> Iterator[Path]:
    """Yield at most one top-level path per volume for which this process lacks permissions."""
    for volume in volumes:
        try:
            entries = sorted(volume.iterdir()) if volume.is_dir() else [volume]
            denied = [entry for entry in entries if entry.exists() and not os.access(entry, os.R_OK)]
            if _is_writable_directory(volume) and not os.access(volume, os.W_OK):
                denied = [volume]
        except PermissionError:
            denied = [volume]
        yield from denied[:1]
