"""Add missing /etc/passwd and /etc/group entries for containers that use ``--userns=keep-id``.

The entries go in a small extra layer above the image, so they do not appear in ``docker diff`` or ``docker commit``.

Source: podman-run(1), ``--passwd``.
"""

import grp
import os
import pwd
import stat
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePath

from knarr.cri_runtime.pod.keep_id.choice import Ids
from knarr.cri_runtime.pod.keep_id.needs import Tables, host_ids
from knarr.cri_runtime.pod.users import open_entry, open_in_layers
from knarr.linux.paths import Held

LAYER = "accounts"
"""The subdirectory of a container's directory that holds the layer with the added accounts."""


@dataclass(frozen=True)
class HostUser:
    """The host account that runs the node. String fields are empty if the account has no passwd or group entry."""

    ids: Ids
    name: str = ""
    group: str = ""
    comment: str = ""
    home: str = ""


def complete(tables: Tables, users: Sequence[Ids], working_dir: str, mount_points: Sequence[str]) -> Tables:
    """Return the contents of /etc/passwd and /etc/group, with entries added for any missing ``users``."""
    passwd, groups = tables
    host = _look_up(host_ids())
    for ids in users:
        passwd = add_user(passwd, ids, host, working_dir, mount_points)
        groups = add_group(groups, ids, host)
    return passwd, groups


def _look_up(ids: Ids) -> HostUser:
    group = ""
    with suppress(KeyError):
        group = grp.getgrgid(ids[1]).gr_name
    try:
        entry = pwd.getpwuid(ids[0])
    except KeyError:
        return HostUser(ids, group=group)
    return HostUser(ids, entry.pw_name, group, entry.pw_gecos, entry.pw_dir)


def add_user(passwd: str, ids: Ids, host: HostUser, working_dir: str, mount_points: Sequence[str]) -> str:
    """Return the /etc/passwd content with an entry added for the UID, unless it already has an entry.

    The host user keeps their name, and keeps their home directory if it is mounted. Otherwise, the name is the numeric
    UID and the home directory is ``working_dir``.
    """
    uid, gid = ids
    if _has(passwd, 2, str(uid)):
        return passwd
    name = str(uid)
    comment = "container user"
    home = working_dir
    if uid == host.ids[0] and host.name and not _has(passwd, 0, host.name):
        name = host.name
        comment = host.comment
        if any(PurePath(host.home).is_relative_to(point) for point in mount_points):
            home = host.home
    if ":" in home or "\n" in home:  # the format cannot express it
        home = "/"
    return _append(passwd, f"{name}:*:{uid}:{gid}:{comment}:{home}:/bin/sh")


def add_group(groups: str, ids: Ids, host: HostUser) -> str:
    """Return the /etc/group content with an entry added for the GID, unless it already has an entry."""
    uid, gid = ids
    if _has(groups, 2, str(gid)):
        return groups
    if gid == host.ids[1] and host.group and not _has(groups, 0, host.group):
        return _append(groups, f"{host.group}:x:{gid}:{host.name}")
    return _append(groups, f"{gid}:x:{gid}:{uid}")


def _has(table: str, column: int, value: str) -> bool:
    rows = (line.split(":") for line in table.splitlines())
    return any(len(row) > column and row[column] == value for row in rows)


def _append(table: str, line: str) -> str:
    separator = "\n" if table and not table.endswith("\n") else ""
    return f"{table}{separator}{line}\n"


def write_layer(layer: Path, lower: Sequence[Path], tables: Tables) -> list[Path]:
    """Create a layer with new /etc/passwd and /etc/group files, and return it prepended to ``lower``.

    No layer is added if the image's /etc is not a directory, because the layer would hide it. Raises OSError.
    """
    root = lower[0].stat()
    etc = _stat(open_entry(lower, "etc"))
    if etc is not None and not stat.S_ISDIR(etc.st_mode):
        return list(lower)
    (layer / "etc").mkdir(parents=True)
    _copy_attributes(layer, root, root, 0o755)
    _copy_attributes(layer / "etc", etc, root, 0o755)
    for name, text in zip(("passwd", "group"), tables, strict=True):
        path = layer / "etc" / name
        path.write_bytes(text.encode(errors="surrogateescape"))
        _copy_attributes(path, _stat(open_in_layers(lower, f"etc/{name}")), root, 0o644)
    return [layer, *lower]


def _stat(fd: int) -> os.stat_result | None:
    if fd < 0:
        return None
    with Held(fd):
        return os.fstat(fd)


def _copy_attributes(path: Path, original: os.stat_result | None, root: os.stat_result, default_mode: int) -> None:
    owner = original or root
    os.chown(path, owner.st_uid, owner.st_gid)
    path.chmod(original.st_mode & 0o777 if original else default_mode)
