"""Writes the files of a configMap, secret, downwardAPI or projected volume, in Kubernetes' layout.

The files are in a directory that is named after the time, ``..data`` links to it, and each visible name links into
``..data``. An update writes a new directory and renames the link, so that readers see either all old or all new files.
Programs that reload their configuration watch for that rename.
"""

import os
import shutil
import stat
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from knarr.control.kubelet.storage.projection import File
from knarr.linux import owner_records
from knarr.linux.layer_formats import layer_format

DATA = "..data"


@dataclass(frozen=True)
class Ownership:
    """The ownership of a volume's files.

    ``group`` is the pod's fsGroup, and ``shift`` is the ID offset of its user namespace.
    """

    group: int | None = None
    shift: int = 0

    def ids(self, user: int = -1) -> tuple[int, int]:
        """Return the host UID and GID for a file that ``user`` owns. As in chown(2), -1 leaves an ID unchanged."""
        group = -1 if self.group is None else self.group
        if self.shift:
            user = max(user, 0) + self.shift
            group = max(group, 0) + self.shift
        return user, group

    def directory_mode(self, mode: int) -> int:
        """Return ``mode``, adding the setgid bit if the pod has an fsGroup."""
        return mode if self.group is None else mode | stat.S_ISGID

    def file_mode(self, mode: int) -> int:
        """Return ``mode``, adding read access if the pod has an fsGroup."""
        return mode if self.group is None else mode | 0o440

    def apply(self, path: Path, mode: int, user: int = -1) -> None:
        """Set the owner and the mode of a file."""
        path.chmod(mode)  # first, because a node without namespaces moves some modes into the owner record
        layer_format().chown(path, *self.ids(user))


def write_files(path: Path, files: Iterable[File], ownership: Ownership) -> None:
    """Atomically replace the files in a volume, unless their contents are unchanged.

    The pod's fsGroup always gets read access. If two files have the same path, the later file wins.
    """
    desired = {file.path: file for file in files}
    data = path / DATA
    if not (data.is_symlink() and _has_content(data, desired)):
        fresh = path / _directory_name(time.time_ns())
        _write_directory(fresh, desired.values(), ownership)
        link = path / "..data_tmp"
        link.unlink(missing_ok=True)
        link.symlink_to(fresh.name)
        link.rename(data)
    # This also completes an update that was interrupted.
    _link_names(path, {name.split("/")[0] for name in desired})
    current = data.readlink().name
    for entry in path.glob("..[0-9]*"):
        if entry.name != current:
            shutil.rmtree(entry, ignore_errors=True)


def _directory_name(time_ns: int) -> str:
    seconds, nanoseconds = divmod(time_ns, 10**9)
    return time.strftime("..%Y_%m_%d_%H_%M_%S.", time.gmtime(seconds)) + f"{nanoseconds:09}"


def _write_directory(directory: Path, files: Iterable[File], ownership: Ownership) -> None:
    directory.mkdir()
    ownership.apply(directory, ownership.directory_mode(0o755))
    for file in files:
        target = directory / file.path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(file.content)
        ownership.apply(target, ownership.file_mode(file.mode), file.owner)


def _has_content(data: Path, files: dict[str, File]) -> bool:
    existing = {str(entry.relative_to(data)): entry for entry in data.rglob("*") if entry.is_file()}
    if existing.keys() != files.keys():
        return False
    if not layer_format().emulates_owners and owner_records.is_volume(data):
        return False  # the node has written the files with emulated owners and modes, which it now ignores
    return all(existing[name].read_bytes() == file.content for name, file in files.items())


def _link_names(path: Path, names: set[str]) -> None:
    """Create the top-level symlinks into ``..data``, and remove obsolete symlinks.

    Kubernetes gives the link to a token to the pod's user. Here it stays root's, because a volume in memory has the
    sticky bit. With ``fs.protected_symlinks``, the kubelet could not follow another user's link to open a subPath.
    """
    for name in names:
        if not os.path.lexists(path / name):
            (path / name).symlink_to(f"{DATA}/{name}")
    for entry in path.iterdir():
        if entry.is_symlink() and entry.name != DATA and entry.name not in names:
            entry.unlink()
