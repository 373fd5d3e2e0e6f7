"""Converts the file owners in a writable layer that knarr 0.8 or earlier wrote on a node with a single ID.

Those releases derived the owners of most files from these rules:

1. A file from the image keeps the owner that it has in the image, even after overlayfs has copied the file to the
   writable layer.
2. Any other file belongs to the container's user. If the file's directory has the setgid bit, the file gets the
   directory's group.
3. As an exception to rule 2, a file belongs to the owner of its directory if there is a marker file
   ``unobserved-UID:GID`` for that owner. The markers are in the directory ``owners`` beside the layer.

An owner was stored only if it differed from the result of these rules. For a regular file or a directory, the stored
owner is in an extended attribute that overlayfs hides. For other files, the owner is the target of a symbolic link in
the directory ``owners``, and the link is named after the file's handle (see name_to_handle_at(2)).

The conversion stores an owner for every file, in the current format. The old releases did not enforce file modes, so
the conversion also sets the flag ``is_open`` on regular files and directories. That flag gives every user the owner's
permissions. The functions block, and raise OSError.
"""

import ctypes
import os
import stat
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from knarr.containers import single_id
from knarr.cri_runtime.id_emulation.image_owners import ImageOwners, open_in_layer, record_owners
from knarr.linux import owner_records
from knarr.linux.constants import AT_EMPTY_PATH
from knarr.linux.layer_formats import layer_format
from knarr.linux.libc import syscall
from knarr.linux.owner_records import ROOT, Owner, fd_path
from knarr.linux.paths import Held
from knarr.trees.walk import list_tree

XATTR = "user.overlay.knarr.owner"
_HANDLE_BYTES_MAX = 128


def is_old(upper: Path) -> bool:
    """Return whether a writable layer needs :func:`convert`.

    This is the case if the layer was written on a node with a single ID, and the layer's root directory has no stored
    owner in the current format.
    """
    had_one_id = layer_format().emulates_owners or (upper.parent / single_id.MARKER).exists()
    return had_one_id and owner_records.recorded_owner(upper) is None


def prepare_export(upper: Path, lower: Sequence[Path], user: Owner) -> None:
    """Store the owner of each file in a container's layers in the current format, so that the files can be exported.

    The container may still be running.
    """
    record_owners(lower)
    if is_old(upper):
        convert(upper, lower, user)


def convert(upper: Path, lower: Sequence[Path], user: Owner) -> None:
    """Store the owner of each file of an old writable layer in the current format.

    ``user`` is the container's user. It is safe to convert the same layer more than once.
    """
    layer = _OldLayer(upper, lower, user)
    for path, fd, st in _files_of(upper):
        recorded = layer.recorded_owner(fd, st)
        present = owner_records.read(fd_path(fd), st)
        owner = recorded or (present.owner if present else layer.derive_owner(path, fd, st))
        layer.directories[path] = owner, st.st_mode
        owner_records.write(fd_path(fd), st, owner, is_open=True)


def _files_of(upper: Path) -> Iterator[tuple[str, int, os.stat_result]]:
    for path, st in list_tree(upper):
        if not stat.S_ISCHR(st.st_mode) and (fd := open_in_layer(str(upper), path)) is not None:  # skip whiteouts
            with Held(fd):
                yield path, fd, os.fstat(fd)


class _OldLayer:
    def __init__(self, upper: Path, lower: Sequence[Path], user: Owner) -> None:
        self._image = ImageOwners([*map(str, lower)])
        self._user = user
        self._notes = upper.with_name("owners")
        self._has_records = self._notes.is_dir() and not (self._notes / "unrecorded-past").exists()
        unobserved = (_parse(note.name.removeprefix("unobserved-")) for note in self._notes.glob("unobserved-*"))
        self._unobserved = {owner[0]: owner for owner in unobserved}
        self.directories: dict[str, tuple[Owner, int]] = {"": (ROOT, 0)}
        """The owner and the mode of the files that have been converted, by their paths."""

    def recorded_owner(self, fd: int, st: os.stat_result) -> Owner | None:
        with suppress(OSError):  # the file has no stored owner
            if stat.S_ISREG(st.st_mode) or stat.S_ISDIR(st.st_mode):
                return _parse(os.getxattr(fd_path(fd), XATTR).decode())
            handle = ctypes.create_string_buffer(struct.pack("=Ii", _HANDLE_BYTES_MAX, 0), 8 + _HANDLE_BYTES_MAX)
            syscall("name_to_handle_at", fd, b"", handle, ctypes.byref(ctypes.c_int()), AT_EMPTY_PATH)
            (size,) = struct.unpack_from("=I", handle)
            return _parse(os.readlink(self._notes / handle.raw[8 : 8 + size].hex()))
        return None

    def derive_owner(self, path: str, fd: int, st: os.stat_result) -> Owner:
        before = self._image.topmost(path)
        # overlayfs sets this attribute when it copies a file to the writable layer, unless the file has hard links.
        has_origin = f"{layer_format().overlay_marks}origin" in os.listxattr(fd_path(fd))
        if before and stat.S_IFMT(before.st.st_mode) == stat.S_IFMT(st.st_mode):
            # overlayfs sets no origin attribute when it copies a symbolic link, a pipe or a file with hard links.
            is_copy = before.st.st_mtime_ns == st.st_mtime_ns or (stat.S_ISREG(st.st_mode) and before.st.st_nlink > 1)
            if has_origin or is_copy or (self._user == ROOT and not self._has_records):
                return before.owner
        if has_origin:  # this is a file of the image that the container has renamed or linked
            return self._by_size_and_time.get((st.st_size, st.st_mtime_ns), ROOT)
        (uid, gid), mode = self.directories.get(os.path.dirname(path), (ROOT, 0))
        creator = self._unobserved.get(uid, self._user)
        # If the container started as root, assume that its entrypoint switched to the user who owns the directory.
        if not self._has_records and self._user == ROOT:
            creator = uid, gid
        return creator[0], gid if mode & stat.S_ISGID else creator[1]

    @cached_property
    def _by_size_and_time(self) -> dict[tuple[int, int], Owner]:
        files = filter(None, map(self._image.topmost, self._image.paths()))
        return {(file.st.st_size, file.st.st_mtime_ns): file.owner for file in files}


def _parse(text: str) -> Owner:
    uid, _, gid = text.removesuffix("?").partition(":")
    return int(uid), int(gid)
