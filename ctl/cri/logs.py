"""``logs``: prints a container's log file, whose path the runtime knows."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any, BinaryIO

from ctl.console.terminal import write_all
from ctl.cri.client import Cri, cri_command
from ctl.cri.containers import status_of
from ctl.cri.group import cri
from ctl.cri.log_format import Printer, parse_line, parse_since
from ctl.errors import CtlError
from ctl.parsing import cli
from knarr.crilog import parse, tail_offset

FOLLOW_S = 0.2
"""The pause between reads of a followed file. Python has no inotify."""

"""How many bytes at the end are searched first for the last lines."""


@cri_command(cri, "logs")
@cli.argument("container_id", metavar="CONTAINER-ID")
@cli.option("-f", "--follow", is_flag=True, help="Follow log output.")
@cli.option("-p", "--previous", is_flag=True, help="Print the log of the previous attempt.")
@cli.option("-r", "--reopen", is_flag=True, help="Make the runtime reopen the log file first.")
@cli.option("--tail", type=int, default=-1, metavar="N", help="Only the last N lines; -1 is all.")
@cli.option("--limit-bytes", type=int, default=-1, metavar="N", help="At most N bytes; -1 is no limit.")
@cli.option(
    "--since", default="", metavar="TIME", help="Show logs since a time (2026-01-31T12:00:00Z) or duration (42m)."
)
@cli.option("-t", "--timestamps", is_flag=True, help="Show timestamps.")
@cli.option("-s", "--stream", type=cli.choice("stdout", "stderr"), help="Show only this stream.")
async def logs(
    cri: Cri,
    container_id: str,
    follow: bool,
    previous: bool,
    reopen: bool,
    tail: int,
    limit_bytes: int,
    since: str,
    timestamps: bool,
    stream: str | None,
) -> None:
    """Fetch the logs of a container."""
    if reopen:
        await _reopen(cri, container_id)
    printer = Printer(parse_since(since), stream or "", timestamps, limit_bytes)
    path = _log_path((await status_of(cri, container_id)).status, previous)
    reader = LogReader(path)
    reader.seek_tail(tail)
    _print(printer, reader)
    while follow and printer.room and await _runs(cri, container_id):
        _print(printer, reader)
        await asyncio.sleep(FOLLOW_S)
    _print(printer, reader)


async def _reopen(cri: Cri, container_id: str) -> None:
    from protos.cri import runtime_pb2 as pb

    rpc = cri.runtime.ReopenContainerLog(pb.ReopenContainerLogRequest(container_id=container_id))
    await cri.call(rpc, "reopening container logs")


async def _runs(cri: Cri, container_id: str) -> bool:
    from protos.cri import runtime_pb2 as pb

    return (await status_of(cri, container_id)).status.state == pb.CONTAINER_RUNNING


def _log_path(status: Any, previous: bool) -> Path:
    if not status.log_path:
        raise CtlError(f"container {status.id[:13]} has no log: its config set no log_path")
    path = Path(status.log_path)
    if not previous:
        return path
    if status.metadata.attempt == 0:
        raise CtlError(f"previous terminated container {status.metadata.name} not found")
    return path.with_name(f"{status.metadata.attempt - 1}{path.suffix}")


def _print(printer: Printer, reader: "LogReader") -> None:
    for stream, text in printer.render(map(parse_line, reader.lines())):
        write_all(1 if stream == "stdout" else 2, text)


class LogReader:
    """Reads the complete lines of a log, also while it is rotated. Older files are ``path.1`` and so on."""

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            self._file: BinaryIO = path.open("rb")
        except FileNotFoundError:
            raise CtlError(f"{path} does not exist: the container has not started, or its log was removed") from None

    def seek_tail(self, lines: int) -> None:
        """Seek to the last ``lines`` lines of all files together; a negative number means all."""
        for number in count(1):
            seen = self._seek_tail(lines) if lines >= 0 else 0
            if 0 <= lines <= seen or not self._go_to(self._older(number)):
                return
            lines -= seen if lines >= 0 else 0

    def _seek_tail(self, lines: int) -> int:
        """Seek to the last ``lines`` lines of this file. Returns how many it has."""
        fd = self._file.fileno()
        start = tail_offset(lambda offset, length: os.pread(fd, length, offset), os.fstat(fd).st_size, lines)
        self._file.seek(0)
        count = lines if start else sum(not entry.partial for line in self._complete() if (entry := parse(line[:-1])))
        self._file.seek(start)
        return count

    def lines(self) -> Iterator[bytes]:
        """The complete lines since the last call."""
        yield from self._complete()
        for path in self._newer():
            yield from self._complete()  # lines that were written before the rotation
            if self._go_to(path):
                yield from self._complete()

    def _complete(self) -> Iterator[bytes]:
        """The complete lines up to the present end of the file. Without this limit, a fast container could keep us here
        forever."""
        left = os.fstat(self._file.fileno()).st_size - self._file.tell()
        while left > 0 and (line := self._file.readline()):
            if not line.endswith(b"\n"):  # the runtime is still writing it
                self._file.seek(-len(line), os.SEEK_CUR)
                return
            left -= len(line)
            yield line

    def _older(self, number: int) -> Path:
        return self._path.with_name(f"{self._path.name}.{number}")

    def _newer(self) -> list[Path]:
        """The files that are newer than the current one, the oldest first."""
        paths = [self._path]
        while paths[-1].exists() and not self._is_at(paths[-1]):
            paths.append(self._older(len(paths)))
        return paths[-2::-1]

    def _is_at(self, path: Path) -> bool:
        with suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self._file.fileno()), path.stat())
        return False

    def _go_to(self, path: Path) -> bool:
        """Continue at the beginning of another file, if it exists."""
        try:
            fresh = path.open("rb")
        except FileNotFoundError:
            return False
        self._file.close()
        self._file = fresh
        return True
