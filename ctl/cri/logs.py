"""``logs``: prints a container's log file, at the path that the runtime reports."""

import asyncio
from pathlib import Path
from typing import Any

from ctl.cri.client import Cri, cri_command
from ctl.cri.containers import status_of
from ctl.cri.group import cri
from ctl.lib.console.terminal import write_all
from ctl.lib.errors import CtlError
from ctl.lib.parsing import cli
from ctl.lib.printing.log_format import Printer, parse_line, parse_since
from knarr.logreader import LogReader

FOLLOW_S = 0.2
"""The pause between reads of a followed file. Python has no inotify."""


@cri_command(cri, "logs")
@cli.argument("container_id", metavar="CONTAINER-ID")
@cli.option("-f", "--follow", is_flag=True, help="Follow log output.")
@cli.option("-p", "--previous", is_flag=True, help="Print the log of the previous attempt.")
@cli.option("-r", "--reopen", is_flag=True, help="Make the runtime reopen the log file first.")
@cli.option("--tail", type=int, default=-1, metavar="N", help="Show only the last N lines; -1 is all.")
@cli.option("--limit-bytes", type=int, default=-1, metavar="N", help="Show at most N bytes; -1 means no limit.")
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
    try:
        reader = LogReader(path)
    except FileNotFoundError:
        raise CtlError(f"{path} does not exist: the container has not started, or its log was removed") from None
    reader.seek_tail(tail)
    _print(printer, reader)
    while follow and printer.bytes_left and await _is_running(cri, container_id):
        _print(printer, reader)
        await asyncio.sleep(FOLLOW_S)
    _print(printer, reader)


async def _reopen(cri: Cri, container_id: str) -> None:
    from protos.cri import runtime_pb2 as pb

    rpc = cri.runtime.ReopenContainerLog(pb.ReopenContainerLogRequest(container_id=container_id))
    await cri.call(rpc, "reopening container logs")


async def _is_running(cri: Cri, container_id: str) -> bool:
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


def _print(printer: Printer, reader: LogReader) -> None:
    for stream, text in printer.render(map(parse_line, reader.lines())):
        write_all(1 if stream == "stdout" else 2, text)
