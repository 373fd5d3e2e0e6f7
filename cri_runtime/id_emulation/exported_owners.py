"""Gives files their owners when they leave a container in a layer or an archive, and tells whether any may be lost.

``owners.py`` knows the owner of nearly every file. Two things can still happen unobserved, in programs that
``programs.py`` does not list:

- A program renames a file of the image. Such a file is recognized by its size and its exact modification time.
- A program copies a file and its owner, which it takes for root. This can only be suspected, and gets a warning.
"""

import os
import stat
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property, lru_cache

from knarr.cri_runtime.id_emulation.image_owners import ROOT, ImageFile, Owner
from knarr.cri_runtime.id_emulation.owners import ContainerOwners, WrittenFile
from knarr.cri_runtime.id_emulation.records import Records
from knarr.cri_runtime.id_emulation.settings import STAT_VARIABLE
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES

_BLIND_COPY = (
    '"/{}" may have lost its owner, because a program has copied it without seeing who owns the original; '
    f"to show the owners to all programs, which is slower, add --build-arg {STAT_VARIABLE}=1"
)
_UNRECOGNIZED = (
    '"/{}" may have lost its owner, because this node has no subordinate IDs, and cannot tell which file of the image '
    "it is; set its owner with chown"
)
_INCOMPLETE = (
    "some owners that this command has set may be lost, because this node has no subordinate IDs, and could not "
    "observe all of the command's processes; use COPY --chown or USER, or run 'ctl doctor' to get such IDs"
)


class ExportedOwners:
    """The owners of a container's files, for one layer or archive. The methods block, and raise OSError."""

    def __init__(self, upper: str, lower: Sequence[str], user: Owner) -> None:
        records = Records(upper)
        self._is_recorded = records.cover_all_writes()
        # A node that has got subordinate IDs gives a layer's files their owners only when the container starts again.
        self._had_one_id = PRIVILEGES.has_one_id or records.exist()
        self._owners = ContainerOwners(upper, lower, user if self._had_one_id else ROOT)
        self._image = self._owners.image
        self._is_needed = self._had_one_id or (PRIVILEGES.is_confined and any(self._image.records))
        self._owner_of_new = lru_cache(maxsize=1)(self._owners.owner_of_new)  # consecutive files share a directory
        self._find_directory = lru_cache(maxsize=256)(self._owners.find)
        self._blind: list[tuple[str, os.stat_result]] = []
        self._originals: set[int] = set()
        """The traits of the files that were given to another owner than root."""
        self._warnings: list[str] = []

    def owner_of(self, path: str, on_disk: Owner, parent: int | None = None) -> Owner:
        """Return the owner of a file in the container's layers. That is ``on_disk`` if the node has those IDs.

        ``parent`` may be a descriptor of the file's directory in the writable layer, which saves looking it up.
        """
        if not self._is_needed:
            return on_disk
        file: WrittenFile | None
        if parent is None:
            file = self._owners.find(path)
        else:
            try:
                fd = os.open(os.path.basename(path), O_PATH | os.O_NOFOLLOW, dir_fd=parent)
            except FileNotFoundError:  # a container that is not paused has removed it
                return on_disk
            with Held(fd):
                file = self._owners.examine(fd)
        owner = self._owner_of(path, file) if file else self._image.owner_of(path)
        if file and file.record and owner != ROOT:
            self._originals.update(_traits_of_copies(path, file.st))
        stored = ROOT if self._had_one_id else PRIVILEGES.owner(*owner)
        return owner if on_disk == stored else on_disk

    def _owner_of(self, path: str, file: WrittenFile) -> Owner:
        is_plain = stat.S_ISREG(file.st.st_mode) and not (file.record or file.has_origin)
        if is_plain and not self._image.find(path) and self._owner_of_new(os.path.dirname(path)) == self._owners.user:
            return self._owners.user  # most files end here
        if file.record and file.record.is_blind:
            if before := self._image.find(path):  # the program has replaced the file, and meant to keep its owner
                self._warnings.append(_BLIND_COPY.format(path))
                return before.owner
            self._blind.append((path, file.st))
        may_be_old = file.record is None and not stat.S_ISDIR(file.st.st_mode)
        if may_be_old and (owner := self._renamed(path, file) or self._replaced(path, file)):
            return owner
        return self._owners.owner_of_written(path, file)

    def _renamed(self, path: str, file: WrittenFile) -> Owner | None:
        """Return the owner of the image's file that was renamed or linked to ``path``, or None if none was."""
        is_regular = stat.S_ISREG(file.st.st_mode)
        is_copy = file.has_origin or not is_regular  # links and pipes never get that mark
        before = self._image.topmost(path) if is_copy else self._image.find(path)
        if before and _identity(before.st) == _identity(file.st):
            return before.owner
        if not is_copy:
            # A file with several names may have been overwritten, or removed and created again.
            has_several_names = before and stat.S_ISREG(before.st.st_mode) and before.st.st_nlink > 1
            if before and has_several_names and not self._owners.starts_like(path, before):
                self._warnings.append(_UNRECOGNIZED.format(path))
            return None
        owners = self._touched.get(_identity(file.st), set())
        is_written = file.st.st_mtime_ns % 10**9 != 0  # the times in a layer are whole seconds
        is_lost = is_regular and is_written and not before and not owners and self._touched
        if is_lost or len(owners) > 1:
            self._warnings.append(_UNRECOGNIZED.format(path))
        return min(owners, default=None)

    def _replaced(self, path: str, file: WrittenFile) -> Owner | None:
        """Return the owner of the file that root has replaced, if chown(2) was not recorded. ``sed -i`` restores it."""
        if self._is_recorded or self._owners.user != ROOT or not stat.S_ISREG(file.st.st_mode):
            return None
        before = self._image.find(path)
        if before is None or not stat.S_ISREG(before.st.st_mode):
            return None
        directory = os.path.dirname(path)
        parent = self._owners.find(directory)
        return before.owner if parent and self._owners.is_from_image(directory, parent) else None

    def _foreign_files(self, paths: Iterable[str]) -> Iterator[tuple[str, ImageFile]]:
        """Yield those of the image's files that do not belong to root, without the directories."""
        for path in paths:
            if (file := self._image.find(path)) and not stat.S_ISDIR(file.st.st_mode):
                yield path, file

    @cached_property
    def _touched(self) -> dict[tuple[int, int], set[Owner]]:
        """The owners of the image's files that may have got another name, by their identity. Root is left out."""
        touched: dict[tuple[int, int], set[Owner]] = {}
        for _, file in self._foreign_files(filter(self._may_be_renamed, self._image.paths())):
            touched.setdefault(_identity(file.st), set()).add(file.owner)
        return touched

    def _may_be_renamed(self, path: str) -> bool:
        """Return whether the image's file at ``path`` was removed or replaced, or has got a hard link."""
        directory = os.path.dirname(path)
        if self._find_directory(directory) and (file := self._owners.find(path)):
            return not file.has_origin or file.st.st_nlink > 1
        while directory:
            if parent := self._find_directory(directory):
                return not (stat.S_ISDIR(parent.st.st_mode) and parent.has_origin)
            directory = os.path.dirname(directory)
        return False

    def warnings(self) -> list[str]:
        """Return at most one warning about lost owners. Call it after :meth:`owner_of` has seen all files."""
        if self._blind:
            for path, file in self._foreign_files(self._image.paths()):
                self._originals.update(_traits_of_copies(path, file.st))
        copies = [path for path, st in self._blind if self._originals.intersection(_traits_of_copies(path, st))]
        warnings = [*map(_BLIND_COPY.format, copies), *self._warnings]
        records = self._owners.records
        if PRIVILEGES.has_one_id and (not self._is_recorded or records.is_incomplete() or records.unobserved()):
            warnings.append(_INCOMPLETE)
        return warnings[:1]


def _identity(st: os.stat_result) -> tuple[int, int]:
    """Return the properties that a file keeps when it is renamed."""
    return st.st_size, st.st_mtime_ns


def _traits_of_copies(path: str, st: os.stat_result) -> list[int]:
    """Return hashes of the size with the name, and of the size with the time. A copy usually has one of them."""
    if stat.S_ISDIR(st.st_mode):
        return []
    return [hash((st.st_size, os.path.basename(path))), hash((st.st_size, int(st.st_mtime)))]
