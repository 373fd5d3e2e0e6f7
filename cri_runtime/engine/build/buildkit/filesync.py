"""Directory transfer to and from a client with the fsutil protocol. The engine stores directories as tar archives."""

import asyncio
import os
import posixpath
import shutil
import tarfile
from collections.abc import Callable, Iterable
from contextlib import closing
from io import BytesIO
from itertools import islice
from typing import IO, BinaryIO, cast

import grpc

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.parser import BYTES_MAX
from knarr.cri_runtime.engine.build.buildkit.incoming_archive import IncomingArchive, NoContent
from knarr.cri_runtime.engine.build.buildkit.listing import encode_entry, files_of
from knarr.cri_runtime.engine.build.buildkit.session import Session
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.rpc.http2.channel import Stream
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import CHUNK_BYTES, DEVICE_TYPES, DIRECTORY, FILE, HARD_LINK, SYMLINK, BadArchive, Entry
from knarr.trees.keep import is_user_xattr
from knarr.trees.tar_reader import chunks_of, read_tar
lazy from knarr.cri_runtime.build import archives
lazy from knarr.cri_runtime.images.layers.layer import LayerReader

# The bits of Go's fs.FileMode.
_DIRECTORY = 1 << 31
_SYMLINK = 1 << 27
_PIPE = 1 << 25
_SPECIAL = 1 << 26 | _PIPE | 1 << 24 | 1 << 21 | 1 << 19
"""The Go file mode bits for devices, pipes, sockets and irregular files, which build contexts omit."""
_TYPE_BITS = {DIRECTORY: _DIRECTORY, SYMLINK: _SYMLINK, tarfile.FIFOTYPE: _PIPE}
_FLAGS = {0o4000: 1 << 23, 0o2000: 1 << 22, 0o1000: 1 << 20}
_TYPE_TAG = bk.Packet.TYPE_FIELD_NUMBER << 3
_REPORT_PACKETS = 500
"""How many packets are received between two progress reports."""
_REQUESTS_MAX = 256
"""How many files are requested at a time."""
_ATTEMPTS_MAX = 5
"""The maximum number of transfer attempts. A transfer is retried if a file disappears after the client listed it."""

Select = Callable[[bytes], Iterable[tuple[int, bk.File]]]
"""A callback that takes the client's listing, and returns the entries to fetch with their indexes. It may block."""


class _Encoded:
    """A gRPC message type that keeps received packets as raw bytes, because most packets are only compared."""

    SerializeToString = bk.Packet.SerializeToString
    FromString = bytes


async def receive(
    session: Session,
    directory: str,
    spool: IO[bytes],
    report: Callable[..., None],
    only: Iterable[str] = (),
    without: Iterable[str] = (),
    select: Select | None = None,
) -> None:
    """Fetch a directory from the client, and write it to ``spool`` as a tar archive.

    ``only`` and ``without`` are include and exclude patterns for the client. ``report`` is called with the number of
    bytes received so far. Raises BuildError, AioRpcError, OSError.
    """
    options = {"dir_name": [directory], "followpaths": only, "exclude_patterns": without}
    previous = None
    for attempt in range(1, _ATTEMPTS_MAX + 1):
        with session.stream("/moby.filesync.v1.FileSync/DiffCopy", _Encoded, **options) as stream:
            packets = _CountingReader(stream, report)
            listing = await _read_listing(packets)
            selected = await in_thread(select, listing) if select else enumerate(files_of(listing))
            try:
                await _fetch(stream, packets, selected, spool)
                break
            except NoContent:
                # An editor's temporary file is gone from the next listing, whereas an unreadable file is still there.
                if listing == previous or attempt == _ATTEMPTS_MAX:
                    raise
                previous = listing
    report(packets.received_bytes, is_done=True)


class _CountingReader:
    """Reads packets, and reports their total size. As in BuildKit, that includes the file list."""

    def __init__(self, stream: Stream, report: Callable[[int], None]) -> None:
        self._stream = stream
        self._report = report
        self._packets = 0
        self.received_bytes = 0

    async def read(self) -> bytes:
        """Return the next encoded packet. Raises BuildError at the end of the stream."""
        encoded: bytes = await self._stream.read()
        if encoded is grpc.aio.EOF:
            raise BuildError(0, "the client has stopped sending its files")
        self.received_bytes += len(encoded)
        self._packets += 1
        if self._packets % _REPORT_PACKETS == 0:
            self._report(self.received_bytes)
        return encoded


async def _read_listing(packets: _CountingReader) -> bytes:
    """Read the client's file list, up to the empty packet that ends it."""
    listing = BytesIO()
    while (encoded := await packets.read()) != b"":
        # Only packets other than STAT start with the type field. Decoding them raises the right error.
        if encoded[0] == _TYPE_TAG:
            _decode(encoded, bk.Packet.STAT)
        listing.write(encode_entry(encoded))
    return listing.getvalue()


def _decode(encoded: bytes, expected: int) -> bk.Packet:
    """Decode a packet. Raises BuildError unless it has the ``expected`` type."""
    packet = bk.Packet.FromString(encoded)
    if packet.type != expected:
        raise BuildError(0, f"the client cannot send its files: {packet.data.decode(errors='replace')}")
    return packet


def is_directory(file: bk.File) -> bool:
    """Whether an entry is a directory."""
    return bool(file.mode & _DIRECTORY)


def is_special(file: bk.File) -> bool:
    """Return whether an entry is a special file, such as a device or socket, which build contexts omit."""
    return bool(file.mode & _SPECIAL)


async def _fetch(
    stream: Stream, packets: _CountingReader, selected: Iterable[tuple[int, bk.File]], spool: IO[bytes]
) -> None:
    """Request the content of the ``selected`` files, write them to ``spool``, and end the call."""
    pending = ((number, _entry(file)) for number, file in selected if not is_special(file))
    with closing(IncomingArchive(spool)) as archive:
        while batch := list(islice(pending, _REQUESTS_MAX // 2)):
            for number, entry in batch:
                archive.add(number, entry)
                if entry.size:
                    await stream.write(bk.Packet(type=bk.Packet.REQUEST, id=number))
            await asyncio.sleep(0)  # entries without content would otherwise keep the event loop from other requests
            await _fill_until(_REQUESTS_MAX // 2, archive, packets)
        await _fill_until(0, archive, packets)
        archive.finish()
    await _finish(stream)


async def _fill_until(incomplete_max: int, archive: IncomingArchive, packets: _CountingReader) -> None:
    """Receive content until at most ``incomplete_max`` files are incomplete."""
    while archive.incomplete_files > incomplete_max:
        packet = _decode(await packets.read(), bk.Packet.DATA)
        if data := packet.data:
            archive.write(packet.id, data)
        else:
            await archive.complete(packet.id)


def _entry(file: bk.File) -> Entry:
    entry = Entry(os.fsdecode(file.path))
    mode = file.mode
    entry.mode = mode & 0o777 | sum(bit for bit, go_bit in _FLAGS.items() if mode & go_bit)
    entry.mtime_ns = file.mtime_ns
    entry.linkname = os.fsdecode(file.link)
    if xattrs := file.xattrs:
        entry.xattrs = {name: xattrs[name] for name in xattrs if is_user_xattr(name)}
    if mode & _DIRECTORY:
        entry.type = DIRECTORY
    elif file.link:
        entry.type = SYMLINK if mode & _SYMLINK else HARD_LINK
    else:
        entry.size = file.size
    return entry


async def send(stream: Stream, spool: IO[bytes]) -> None:
    """Send the files of a sorted tar archive, except devices. Raises BuildError, AioRpcError, OSError."""
    reader = ChunkReader(chunks_of(spool))
    entries = await in_thread(
        lambda: [(entry, reader.tell()) for entry in read_tar(reader) if entry.type not in DEVICE_TYPES]
    )
    for entry, _ in entries:
        await stream.write(bk.Packet(file=_file(entry)))
    await stream.write(bk.Packet())
    async for packet in stream:
        if packet.type == bk.Packet.FINISH:
            break
        if packet.type != bk.Packet.REQUEST:
            raise BuildError(0, f"the client cannot write the files: {packet.data.decode(errors='replace')}")
        entry, start = entries[packet.id]
        for at in range(0, entry.size, CHUNK_BYTES):
            data = os.pread(spool.fileno(), min(CHUNK_BYTES, entry.size - at), start + at)
            await stream.write(bk.Packet(type=bk.Packet.DATA, id=packet.id, data=data))
        await stream.write(bk.Packet(type=bk.Packet.DATA, id=packet.id))
    await _finish(stream)


def _file(entry: Entry) -> bk.File:
    mode = entry.mode & 0o777 | sum(go_bit for bit, go_bit in _FLAGS.items() if entry.mode & bit)
    return bk.File(
        path=os.fsencode(entry.name),
        mode=mode | _TYPE_BITS.get(entry.type, 0),
        size=entry.size,
        mtime_ns=entry.mtime_ns,
        link=os.fsencode(entry.linkname),
        xattrs=entry.xattrs,
    )


async def _finish(stream: Stream) -> None:
    await stream.write(bk.Packet(type=bk.Packet.FINISH))
    await end_call(stream)


async def end_call(stream: Stream) -> None:
    """Half-close the stream and wait for the client's status. Raises AioRpcError."""
    await stream.done_writing()
    async for _ in stream:
        pass


def decompress(archive: IO[bytes], target: IO[bytes]) -> None:
    """Decompress an archive to ``target``. Blocks. Raises ImageError, OSError."""
    archive.seek(0)
    with LayerReader(archives.decompress(cast(BinaryIO, archive))) as reader:
        shutil.copyfileobj(reader, target)


def read(spool: IO[bytes], *paths: str, links_max: int = 8) -> list[bytes | None]:
    """Read files from a tar archive, returning None for each missing file. Does blocking I/O. Raises BuildError."""
    names = [_normalize(path) for path in paths]
    found: dict[str, bytes | None] = {}
    targets: dict[str, str] = {}
    spool.seek(0)
    try:
        for entry in read_tar(ChunkReader(chunks_of(spool))):
            if (name := _normalize(entry.name)) in names:
                found[name] = ChunkReader(map(bytes, entry.content)).read(BYTES_MAX + 1) if entry.type == FILE else None
                targets.pop(name, None)
                if entry.type in (SYMLINK, HARD_LINK) and links_max:
                    base = posixpath.dirname(name) if entry.type == SYMLINK else "/"
                    targets[name] = posixpath.join(base, entry.linkname)
    except BadArchive as err:
        raise BuildError(0, f"the build context is not a tar archive: {err}") from err
    if targets:
        found.update(zip(targets, read(spool, *targets.values(), links_max=links_max - 1), strict=True))
    return [found.get(name) for name in names]


def _normalize(path: str) -> str:
    return posixpath.normpath("/" + path.lstrip("/"))
