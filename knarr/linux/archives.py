"""Packs and unpacks tar archives inside a root directory, such as a running container's file system.

Paths are resolved with openat2(2), and attributes are set through file descriptors. So no symlink can escape the root,
even one that is created concurrently. Image layers use separate code (``cri_runtime/images/layers``), because they are
streamed and involve whiteouts and lower layers.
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

from knarr.formats.tar_headers import encode_header
from knarr.linux.bulk_sync import sync_paths
from knarr.linux.constants import O_PATH
from knarr.linux.id_swap import NO_SWAP, IdSwap
from knarr.linux.paths import Held, ensure, openat2
from knarr.linux.trees import remove_tree

CHUNK_BYTES = 256 << 10
KERNEL_DIRS = ("dev", "proc", "sys")
"""The kernel file systems in the root of a running container. They are archived as empty directories."""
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
_PATH_FLAGS = O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC

Owner = tuple[int, int]


class BadArchive(ValueError):
    """An archive cannot be read, or one of its entries is refused."""


def pack(
    root: int, path: str, name: str, owner: Owner | None = None, swap: IdSwap = NO_SWAP
) -> Generator[bytes, None, None]:
    """Yield the chunks of a tar archive of ``path``, which is resolved inside ``root``. Raises OSError.

    ``name`` is the name of the top entry. If it is empty, only the directory's contents are archived. A final symlink
    in ``path`` is followed only if ``path`` ends in a slash. ``owner`` overrides the owner of all entries. Without it,
    ``swap`` translates each file's user and group ID.
    """
    chunk = bytearray()
    linked: dict[tuple[int, int], str] = {}
    for fd, entry_name in _walk(root, path, name):
        if not entry_name:
            continue
        for piece in _entry_chunks(fd, entry_name, owner, swap, linked):
            chunk += piece
            if len(chunk) >= CHUNK_BYTES:
                yield bytes(chunk)
                chunk.clear()
    yield bytes(chunk) + bytes(2 * tarfile.BLOCKSIZE)


def _walk(root: int, path: str, name: str) -> Iterator[tuple[int, str]]:
    """Yield (descriptor, name in the archive) for each file, parents first. Skips files deleted during the walk."""
    levels: list[tuple[int, str, Iterator[str]]] = []

    def enter(fd: int, name: str, skip_contents: bool = False) -> Iterator[tuple[int, str]]:
        levels.append((fd, name, iter(())))
        yield fd, name
        if stat.S_ISDIR(os.fstat(fd).st_mode) and not skip_contents:
            levels[-1] = (fd, name, iter(sorted(os.listdir(_proc_fd_path(fd)))))

    try:
        yield from enter(openat2(root, path, _PATH_FLAGS), name)
        is_root = os.path.sameopenfile(root, levels[0][0])
        while levels:
            parent, parent_name, names = levels[-1]
            if (child := next(names, None)) is None:
                os.close(levels.pop()[0])
                continue
            with suppress(FileNotFoundError):
                fd = os.open(child, _PATH_FLAGS, dir_fd=parent)
                is_kernel_dir = is_root and len(levels) == 1 and child in KERNEL_DIRS
                skip_contents = is_kernel_dir and os.fstat(fd).st_dev != os.fstat(root).st_dev
                yield from enter(fd, posixpath.join(parent_name, child), skip_contents)
    finally:
        for fd, _, _ in levels:
            os.close(fd)


def _entry_chunks(
    fd: int, name: str, owner: Owner | None, swap: IdSwap, linked: dict[tuple[int, int], str]
) -> Iterator[bytes]:
    """Yield the header and content of one entry. ``linked`` maps each hard-linked file to its first name."""
    info = os.fstat(fd)
    if stat.S_ISSOCK(info.st_mode):  # a socket is useless without its listener
        return
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode = _TYPES[stat.S_IFMT(info.st_mode)], stat.S_IMODE(info.st_mode)
    entry.uid, entry.gid = owner or swap(info.st_uid, info.st_gid)
    entry.mtime = int(info.st_mtime)  # a fraction would need an extra header
    entry.devmajor, entry.devminor = os.major(info.st_rdev), os.minor(info.st_rdev)
    if entry.issym():
        entry.linkname = os.readlink("", dir_fd=fd)
    elif entry.isreg() and info.st_nlink > 1 and (first := linked.setdefault((info.st_dev, info.st_ino), name)) != name:
        entry.type = tarfile.LNKTYPE
        entry.linkname = first
    if not entry.isreg():
        yield encode_header(entry)
        return
    with Path(_proc_fd_path(fd)).open("rb", 0) as file:
        entry.size = remaining = info.st_size
        with suppress(OSError):
            entry.pax_headers = {
                _PAX_CAPABILITY: os.getxattr(file.fileno(), CAPABILITY).decode(errors="surrogateescape")
            }
        yield encode_header(entry)
        while remaining:
            size = min(remaining, CHUNK_BYTES)
            piece = file.read(size) or bytes(size)  # pad a file that has shrunk
            remaining -= len(piece)
            yield piece
    yield bytes(-entry.size % tarfile.BLOCKSIZE)


def _proc_fd_path(fd: int) -> str:
    """Return a path to the file that ``fd`` refers to, for calls that reject an O_PATH descriptor."""
    return f"/proc/self/fd/{fd}"


def unpack(
    root: int,
    directory: str,
    archive: BinaryIO,
    owner: Owner | None = None,
    replace: bool = False,
    durable: bool = False,
    devices: bool = True,
    swap: IdSwap = NO_SWAP,
) -> None:
    """Unpack ``archive``, which is seekable and may be compressed, into ``directory`` beneath ``root``.

    An entry replaces an existing file of the same name, and directories are merged. Only with ``replace`` may a
    directory replace another kind of file, or the reverse. ``owner`` overrides the owner of all entries. Raises
    OSError, BadArchive. Nothing is written if the archive is incomplete or has a name that escapes ``directory``. With
    ``durable``, the files survive a power failure. Without ``devices``, device nodes and pipes are skipped.
    ``swap`` translates the owners in the archive.
    """
    archive.seek(0)
    if not archive.read(1):
        return
    archive.seek(0)
    try:
        with tarfile.open(fileobj=archive) as tar:
            entries = [(entry, _entry_path(directory, entry.name)) for entry in tar if devices or not entry.isdev()]
            for entry in filter(tarfile.TarInfo.islnk, tar):
                entry.linkname = _entry_path(directory, entry.linkname)
            entries = [(entry, path) for entry, path in entries if path != _entry_path(directory, ".")]
            for entry, path in entries:
                entry.uid, entry.gid = swap(entry.uid, entry.gid)
                _extract_entry(root, path, entry, tar, owner, replace)
            # Directories come last, because their mode may forbid new entries, and new entries change their mtime.
            for entry, path in reversed(entries):
                if entry.isdir():
                    with suppress(NotADirectoryError, FileNotFoundError):  # a later entry has replaced it
                        _set_attributes(openat2(root, path, _PATH_FLAGS | os.O_DIRECTORY), entry, owner)
            if durable:
                directories = {str(parent) for _, path in entries for parent in PurePosixPath(path).parents}
                sync_paths(root, [*directories.union(path for entry, path in entries if not entry.issym())])
    except (tarfile.TarError, EOFError, zlib.error, OverflowError) as err:
        raise BadArchive(f"cannot read the archive: {str(err).splitlines()[0].rstrip(':')}") from err


def unpack_into(
    directory: Path, archive: BinaryIO, owner: Owner | None = None, replace: bool = False, devices: bool = True
) -> None:
    """Unpack an archive into ``directory``, which no entry or link can escape. ``directory`` must not be a symlink."""
    with Held(os.open(directory, _PATH_FLAGS | os.O_DIRECTORY)) as root:
        unpack(root, "/", archive, owner, replace, devices=devices)


def _entry_path(directory: str, name: str) -> str:
    """Return an archive entry's destination path. Raises BadArchive if it would escape ``directory``."""
    normalized = posixpath.normpath(name.lstrip("/"))
    if normalized.partition("/")[0] == ".." or "\0" in normalized:
        raise BadArchive(f"archive entry {name} escapes the destination directory")
    return posixpath.join("/", directory, normalized)


def _extract_entry(
    root: int, path: str, entry: tarfile.TarInfo, tar: tarfile.TarFile, owner: Owner | None, replace: bool
) -> None:
    parent_path, name = posixpath.split(path)
    try:
        with Held(ensure(root, parent_path)) as parent:
            _remove_conflict(parent, path, entry.isdir(), replace)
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
            _set_attributes(os.open(name, _PATH_FLAGS, dir_fd=parent), entry, owner)
    except OSError as err:
        raise OSError(err.errno, err.strerror, path) from err


def _remove_conflict(parent: int, path: str, for_directory: bool, replace: bool) -> None:
    """Remove an existing file that conflicts with an entry."""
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
        remove_tree(Path(_proc_fd_path(parent), name))


def _link(root: int, entry: tarfile.TarInfo, parent: int, name: str) -> None:
    parent_path, linked = posixpath.split(entry.linkname)
    try:
        with Held(openat2(root, parent_path, O_PATH)) as source:
            os.link(linked, name, src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False)
    except FileNotFoundError:
        raise BadArchive(f"archive entry {entry.name} links to {entry.linkname}, which does not precede it") from None


def _set_attributes(fd: int, entry: tarfile.TarInfo, owner: Owner | None) -> None:
    """Set a file's owner, mode, capabilities and mtime, and close ``fd``.

    The owner comes first, because chown(2) clears setuid bits and capabilities.
    """
    with Held(fd):
        path = _proc_fd_path(fd)
        try:
            os.chown(path, *(owner or (entry.uid, entry.gid)))
        except OSError as err:
            if err.errno not in (errno.EPERM, errno.EINVAL):  # without privileges, the user keeps ownership
                raise
        if not stat.S_ISLNK(os.fstat(fd).st_mode):
            Path(path).chmod(entry.mode & 0o7777)
        if capability := entry.pax_headers.get(_PAX_CAPABILITY):
            with suppress(OSError):
                os.setxattr(path, CAPABILITY, capability.encode(errors="surrogateescape"))
        os.utime(path, (entry.mtime, entry.mtime))
