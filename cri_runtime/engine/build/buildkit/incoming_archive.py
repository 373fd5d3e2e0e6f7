"""Writes a tar archive of files whose chunks arrive interleaved, and whose sizes may differ from the listed sizes."""

import os
import tarfile
import tempfile
from dataclasses import dataclass
from typing import IO

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.errors import BuildError
from knarr.trees.entry import CHUNK_BYTES, HARD_LINK, Entry
from knarr.trees.pack import encode_header


class NoContent(BuildError):
    """The client sent no data for a file that it had listed as non-empty. The protocol does not report the reason."""


@dataclass
class _Gap:
    """The range of the archive that is reserved for the content of ``entry``."""

    entry: Entry
    start: int
    received_bytes: int = 0
    excess: IO[bytes] | None = None
    """A temporary file with the data that does not fit into the reserved range, if any."""


class IncomingArchive:
    """An archive that is being written to ``file``. The caller must close it. Methods may raise OSError.

    Each file gets a range of the size that the client has listed. If the file was replaced after the listing, its
    content may have another size. It is then appended as a second entry, which replaces the first when it is unpacked.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._fd = file.fileno()
        self._end = 0
        self._gaps: dict[int, _Gap] = {}
        self._link_headers: dict[str, list[bytes]] = {}
        """The headers of the hard links to each path."""
        os.ftruncate(self._fd, 0)

    def close(self) -> None:
        """Release the temporary files of incomplete entries."""
        for gap in self._gaps.values():
            if gap.excess:
                gap.excess.close()

    @property
    def incomplete_files(self) -> int:
        """The number of files that still wait for content."""
        return len(self._gaps)

    def add(self, number: int, entry: Entry) -> None:
        """Write the header of the client's entry with the index ``number``, and reserve the range for its content."""
        header = encode_header(entry)
        start = self._append(header, entry.size)
        if entry.size:
            self._gaps[number] = _Gap(entry, start)
        elif entry.type == HARD_LINK:
            self._link_headers.setdefault(entry.linkname, []).append(header)

    def write(self, number: int, data: bytes) -> None:
        """Write the next chunk of a file. Raises BuildError."""
        gap = self._gap(number)
        room = max(0, gap.entry.size - gap.received_bytes)
        self._write_at(gap.start + gap.received_bytes, data[:room])
        gap.received_bytes += len(data)
        if len(data) > room:
            gap.excess = gap.excess or tempfile.SpooledTemporaryFile(CHUNK_BYTES)  # noqa: SIM115 (closed by close)
            gap.excess.write(data[room:])

    async def complete(self, number: int) -> None:
        """Record that all of a file's content has arrived. Raises NoContent, BuildError."""
        gap = self._gap(number)
        if not gap.received_bytes:
            raise NoContent(0, f"the client cannot read {gap.entry.name}, or the file was removed during the transfer")
        if gap.received_bytes != gap.entry.size:
            await in_thread(self._append_again, gap)
        del self._gaps[number]

    def finish(self) -> None:
        """Write the end of the archive."""
        os.ftruncate(self._fd, self._end + 2 * tarfile.BLOCKSIZE)

    def _gap(self, number: int) -> _Gap:
        if number not in self._gaps:
            raise BuildError(0, f"the client has sent file number {number}, which was not requested")
        return self._gaps[number]

    def _write_at(self, at: int, data: bytes) -> int:
        """Write all of ``data`` at the offset ``at``, and return the offset of its end."""
        end = at + len(data)
        while data:
            written = os.pwrite(self._fd, data, end - len(data))
            data = data[written:]
        return end

    def _append(self, header: bytes, size: int = 0) -> int:
        """Write a header, reserve ``size`` bytes after it, and return their offset."""
        start = self._write_at(self._end, header)
        self._end = start + size + -size % tarfile.BLOCKSIZE
        return start

    def _append_again(self, gap: _Gap) -> None:
        """Append a second entry for a file, with its actual size.

        The file's hard links are repeated too, because they would otherwise keep the first entry's data.
        """
        end = gap.start + min(gap.received_bytes, gap.entry.size)
        gap.entry.size = gap.received_bytes
        at = self._append(encode_header(gap.entry), gap.entry.size)
        for source in range(gap.start, end, CHUNK_BYTES):
            at = self._write_at(at, os.pread(self._fd, min(CHUNK_BYTES, end - source), source))
        if gap.excess:
            with gap.excess:
                gap.excess.seek(0)
                while chunk := gap.excess.read(CHUNK_BYTES):
                    at = self._write_at(at, chunk)
        for header in self._link_headers.get(gap.entry.name, ()):
            self._append(header)
