"""Packs and unpacks tar archives beneath a root, which may be that of a running container.

Paths are resolved with openat2(2), and attributes are set by descriptor. So no link leads out of the root, not even one
that a process puts there meanwhile.
"""

import errno
import os
import posixpath
import shutil
import stat
import tarfile
import zlib
from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import BinaryIO

from knarr.linux.paths import Held, ensure, openat2
from knarr.linux.syncing import sync_paths
from knarr.linux.trees import remove_tree

CHUNK_BYTES = 256 << 10
KERNELS = ("dev", "proc", "sys")
"""The kernel's file systems in the root of a running container. An archive of the root has them empty."""
CAPABILITY = "security.capability"
_PAX_CAPABILITY = f"SCHILY.xattr.{CAPABILITY}"
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
    stat.S_IFCHR: tarfile.CHRTYPE,
    stat.S_IFBLK: tarfile.BLKTYPE,
}
_KINDS = {kind: mode for mode, kind in _TYPES.items()}
_ITSELF = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC

Owner = tuple[int, int]


class BadArchive(ValueError):
    """An archive cannot be read, or one of its entries is refused."""


def pack(root: int, path: str, name: str, owner: Owner | None = None) -> Generator[bytes, None, None]:
    """An archive of ``path`` beneath ``root``, in chunks. Raises OSError.

    ``name`` is the name of ``path`` in the archive; if it is empty, the archive has only the directory's contents. A
    link at the end of ``path`` is followed only if a slash comes after it. ``owner`` replaces that of all entries.
    """
    chunk = bytearray()
    linked: dict[tuple[int, int], str] = {}
    for fd, entry_name in _walk(root, path, name):
        for piece in _pieces(fd, entry_name, owner, linked) if entry_name else ():
            chunk += piece
            if len(chunk) >= CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
    yield bytes(chunk) + bytes(2 * tarfile.BLOCKSIZE)


def _walk(root: int, path: str, name: str) -> Iterator[tuple[int, str]]:
    """(descriptor, name in the archive) of each file, parents first. Files that vanish meanwhile are left out."""
    levels: list[tuple[int, str, Iterator[str]]] = []

    def enter(fd: int, name: str, hollow: bool = False) -> Iterator[tuple[int, str]]:
        levels.append((fd, name, iter(())))
        yield fd, name
        if stat.S_ISDIR(os.fstat(fd).st_mode) and not hollow:
            levels[-1] = (fd, name, iter(sorted(os.listdir(_reopened(fd)))))

    try:
        yield from enter(openat2(root, path, _ITSELF), name)
        is_root = os.path.sameopenfile(root, levels[0][0])
        while levels:
            parent, above, names = levels[-1]
            if (child := next(names, None)) is None:
                os.close(levels.pop()[0])
                continue
            with suppress(FileNotFoundError):
                fd = os.open(child, _ITSELF, dir_fd=parent)
                is_kernels = is_root and len(levels) == 1 and child in KERNELS
                hollow = is_kernels and os.fstat(fd).st_dev != os.fstat(root).st_dev
                yield from enter(fd, posixpath.join(above, child), hollow)
    finally:
        for fd, _, _ in levels:
            os.close(fd)


def _pieces(fd: int, name: str, owner: Owner | None, linked: dict[tuple[int, int], str]) -> Iterator[bytes]:
    """The header and content of one entry. ``linked`` has the first name of each file that has several."""
    info = os.fstat(fd)
    if stat.S_ISSOCK(info.st_mode):  # a socket is nothing without its listener
        return
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode = _TYPES[stat.S_IFMT(info.st_mode)], stat.S_IMODE(info.st_mode)
    entry.uid, entry.gid = owner or (info.st_uid, info.st_gid)
    entry.mtime = int(info.st_mtime)  # a fraction would need an extra header
    entry.devmajor, entry.devminor = os.major(info.st_rdev), os.minor(info.st_rdev)
    if entry.issym():
        entry.linkname = os.readlink("", dir_fd=fd)
    elif entry.isreg() and info.st_nlink > 1 and (first := linked.setdefault((info.st_dev, info.st_ino), name)) != name:
        entry.type, entry.linkname = tarfile.LNKTYPE, first
    if not entry.isreg():
        yield entry.tobuf()
        return
    with Path(_reopened(fd)).open("rb", 0) as file:
        entry.size = left = info.st_size
        with suppress(OSError):
            entry.pax_headers = {
                _PAX_CAPABILITY: os.getxattr(file.fileno(), CAPABILITY).decode(errors="surrogateescape")
            }
        yield entry.tobuf()
        while left:
            size = min(left, CHUNK_BYTES)
            piece = file.read(size) or bytes(size)  # a file that shrinks is filled up
            left -= len(piece)
            yield piece
    yield bytes(-entry.size % tarfile.BLOCKSIZE)


def _reopened(fd: int) -> str:
    """A path of the very file that ``fd`` refers to, for calls that refuse a descriptor with O_PATH."""
    return f"/proc/self/fd/{fd}"


def unpack(
    root: int,
    directory: str,
    archive: BinaryIO,
    owner: Owner | None = None,
    replace: bool = False,
    durable: bool = False,
) -> None:
    """Unpack ``archive``, which is seekable and may be compressed, into ``directory`` beneath ``root``.

    An entry replaces what has its name, and directories are merged. Only with ``replace`` may a directory replace
    another kind of file, or the reverse. ``owner`` replaces that of all entries. Raises OSError, BadArchive. Nothing is
    written if the archive is incomplete or has a name that leads out of ``directory``. ``durable``: the files survive
    a power cut.
    """
    archive.seek(0)
    if not archive.read(1):
        return
    archive.seek(0)
    try:
        with tarfile.open(fileobj=archive) as tar:
            entries = [(entry, _place(directory, entry.name)) for entry in tar]
            for entry in filter(tarfile.TarInfo.islnk, tar):
                entry.linkname = _place(directory, entry.linkname)
            entries = [(entry, path) for entry, path in entries if path != _place(directory, ".")]
            for entry, path in entries:
                _make(root, path, entry, tar, owner, replace)
            for entry, path in reversed(entries):  # a directory's mode may forbid new entries, which change its time
                if entry.isdir():
                    with suppress(NotADirectoryError, FileNotFoundError):  # a later entry has replaced it
                        _finish(openat2(root, path, _ITSELF | os.O_DIRECTORY), entry, owner)
            if durable:
                directories = {str(parent) for _, path in entries for parent in PurePosixPath(path).parents}
                sync_paths(root, [*directories.union(path for entry, path in entries if not entry.issym())])
    except (tarfile.TarError, EOFError, zlib.error, OverflowError) as err:
        raise BadArchive(f"cannot read the archive: {str(err).splitlines()[0].rstrip(':')}") from err


def _place(directory: str, name: str) -> str:
    """Pure: the path of an entry from the root. Raises BadArchive."""
    plain = posixpath.normpath(name.lstrip("/"))
    if plain.partition("/")[0] == ".." or "\0" in plain:
        raise BadArchive(f"the archive's entry {name} leads out of the directory it is unpacked into")
    return posixpath.join("/", directory, plain)


def _make(
    root: int, path: str, entry: tarfile.TarInfo, tar: tarfile.TarFile, owner: Owner | None, replace: bool
) -> None:
    above, name = posixpath.split(path)
    try:
        with Held(ensure(root, above)) as parent:
            _clear(parent, path, entry.isdir(), replace)
            if entry.isdir():
                with suppress(FileExistsError):
                    os.mkdir(name, 0o700, dir_fd=parent)
                return
            if entry.islnk():
                _link(root, entry, parent, name)
                return
            if entry.issym():
                os.symlink(entry.linkname, name, dir_fd=parent)
            elif entry.isdev():
                device = os.makedev(entry.devmajor, entry.devminor)
                os.mknod(name, _KINDS[entry.type] | 0o600, device, dir_fd=parent)
            elif content := tar.extractfile(entry):
                fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=parent)
                with os.fdopen(fd, "wb") as file:
                    shutil.copyfileobj(content, file, CHUNK_BYTES)
            _finish(os.open(name, _ITSELF, dir_fd=parent), entry, owner)
    except OSError as err:
        raise OSError(err.errno, err.strerror, path) from err


def _clear(parent: int, path: str, for_directory: bool, replace: bool) -> None:
    """Remove what is in the way of an entry."""
    name = posixpath.basename(path)
    try:
        is_directory = stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode)
    except FileNotFoundError:
        return
    if is_directory != for_directory and not replace:
        old, new = ("directory", "non-directory") if is_directory else ("non-directory", "directory")
        raise BadArchive(f'cannot overwrite {old} "{path}" with {new}')
    if not is_directory:
        os.unlink(name, dir_fd=parent)
    elif not for_directory:
        remove_tree(Path(_reopened(parent), name))


def _link(root: int, entry: tarfile.TarInfo, parent: int, name: str) -> None:
    above, linked = posixpath.split(entry.linkname)
    try:
        with Held(openat2(root, above, os.O_PATH)) as source:
            os.link(linked, name, src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False)
    except FileNotFoundError:
        raise BadArchive(
            f"the archive's entry {entry.name} links to {entry.linkname}, which is not before it"
        ) from None


def _finish(fd: int, entry: tarfile.TarInfo, owner: Owner | None) -> None:
    """Set owner, mode, capabilities and time, in this order: no call resets an earlier one. Closes ``fd``."""
    with Held(fd):
        place = _reopened(fd)
        try:
            os.chown(place, *(owner or (entry.uid, entry.gid)))
        except OSError as err:
            if err.errno not in (errno.EPERM, errno.EINVAL):  # without root's rights the files stay the user's
                raise
        if not stat.S_ISLNK(os.fstat(fd).st_mode):
            Path(place).chmod(entry.mode & 0o7777)
        if capability := entry.pax_headers.get(_PAX_CAPABILITY):
            with suppress(OSError):
                os.setxattr(place, CAPABILITY, capability.encode(errors="surrogateescape"))
        os.utime(place, (entry.mtime, entry.mtime))
