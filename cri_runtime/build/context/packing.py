"""Pack a directory as a tar stream, without the files that .dockerignore excludes.

This is not ``knarr.linux.archives.pack``, which copies a tree as it is. A build context belongs to root, has no special
files or extended attributes, and must not change while it is sent.
"""

import os
import stat
import tarfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.errors import BuildError
from knarr.formats.tar_headers import encode_header

CHUNK_BYTES = 1 << 18
_TAR_MAGIC_AT = 257
_COMPRESSED = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh", b"\xfd7zXZ\0")
HEAD_BYTES = _TAR_MAGIC_AT + 5


def is_archive(head: bytes) -> bool:
    """Return whether ``head``, the first bytes of a file, looks like a plain or compressed tar archive."""
    return head[_TAR_MAGIC_AT:HEAD_BYTES] == b"ustar" or head.startswith(_COMPRESSED)


def tar_directory(context: Path, ignore: Ignore, on_denied: Callable[[str], None] | None = None) -> Iterator[bytes]:
    """Yield a tar archive of the directory in chunks. Entries are sorted and owned by root.

    Raises BuildError if a file cannot be read. However, if ``on_denied`` is given, it is called with the name of each
    file or directory that the user may not read. Unless it raises, the archive omits that file or the directory's
    contents.
    """

    @contextmanager
    def reading(name: str) -> Iterator[None]:
        try:
            yield
        except PermissionError:
            if not on_denied or not name:
                raise
            on_denied(name)

    pending = [""]
    links: dict[tuple[int, int], str] = {}
    try:
        while pending:
            prefix = pending.pop()
            entries = []
            with reading(prefix.removesuffix("/")), os.scandir(f"{context}/{prefix}") as listing:
                entries = sorted(listing, key=lambda entry: entry.name)
            inner = [entry for entry in entries if entry.is_dir(follow_symlinks=False)]
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False) and not ignore.excludes(prefix + entry.name):
                    with reading(prefix + entry.name):
                        yield from _entry(entry, prefix + entry.name, links)
            inner = [entry for entry in inner if not ignore.prunes(prefix + entry.name)]
            for entry in inner:
                if not ignore.excludes(prefix + entry.name):
                    with reading(prefix + entry.name):
                        yield from _entry(entry, prefix + entry.name, links)
            pending += [f"{prefix}{entry.name}/" for entry in reversed(inner)]
    except OSError as err:
        raise BuildError(0, f"cannot send the build context: {err}") from err
    yield b"\0" * tarfile.BLOCKSIZE * 2


def coalesce(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Join small chunks, so that each message has a reasonable size."""
    data = bytearray()
    for chunk in chunks:
        data += chunk
        if len(data) >= CHUNK_BYTES:
            yield bytes(data)
            data.clear()
    if data:
        yield bytes(data)


def _entry(dir_entry: "os.DirEntry[str]", name: str, links: dict[tuple[int, int], str]) -> Iterator[bytes]:
    """Yield the tar entry of a file, directory or symbolic link.

    ``links`` detects hard links, by mapping (device, inode) to the first name under which a file was sent.
    """
    st = dir_entry.stat(follow_symlinks=False)
    entry = tarfile.TarInfo(name)
    entry.mode = stat.S_IMODE(st.st_mode)
    entry.mtime = int(st.st_mtime)
    if stat.S_ISREG(st.st_mode):
        first = links.get((st.st_dev, st.st_ino))
        if first is None or st.st_nlink <= 1:
            yield from _file(dir_entry.path, entry)
            if st.st_nlink > 1:
                links[st.st_dev, st.st_ino] = name
            return
        entry.type = tarfile.LNKTYPE
        entry.linkname = first
        yield encode_header(entry)
        return
    if stat.S_ISDIR(st.st_mode):
        entry.type = tarfile.DIRTYPE
    elif stat.S_ISLNK(st.st_mode):
        entry.type = tarfile.SYMTYPE
        entry.linkname = str(Path(dir_entry.path).readlink())
    else:
        return  # skip sockets, fifos and devices
    yield encode_header(entry)


def _file(path: str, entry: tarfile.TarInfo) -> Iterator[bytes]:
    """Yield a regular file's tar header and content. Data that is appended during the read is left out."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        left = entry.size = os.fstat(fd).st_size
        piece = encode_header(entry)
        while left:
            try:
                chunk = os.read(fd, min(left, CHUNK_BYTES))
            except PermissionError as err:  # a file cannot be omitted once a part of it has been sent
                raise OSError(f"{path}: {err.strerror}") from err
            if not chunk:
                raise OSError(f"{path} became shorter while it was read")
            left -= len(chunk)
            piece += chunk
            if left:
                yield piece
                piece = b""
    finally:
        os.close(fd)
    yield piece + bytes(-entry.size % tarfile.BLOCKSIZE)
