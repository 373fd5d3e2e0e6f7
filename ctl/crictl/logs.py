"""``logs``: prints a container's log file, at the path that the runtime reports."""

import asyncio
from collections.abc import Iterable
from pathlib import Path

from knarr.containers.crilog import STREAMS, Formatter, parse
from knarr.containers.logreader import LogReader
from knarr.ctl.crictl.client import Cri, cri_command
from knarr.ctl.crictl.containers import status_of
from knarr.ctl.crictl.group import cri
from knarr.ctl.lib.console.terminal import write_all
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_since
lazy from knarr.protos.cri import runtime_pb2 as pb

FOLLOW_S = 0.2
"""How often ``logs --follow`` polls the log file. The standard library has no inotify support."""


@cri_command(cri, "logs")
async def logs(
    cri: Cri,
    container_id: str = cli.argument(metavar="CONTAINER-ID"),
    follow: bool = cli.option("-f", "--follow", help="Follow log output."),
    previous: bool = cli.option("-p", "--previous", help="Print the log of the previous attempt."),
    reopen: bool = cli.option("-r", "--reopen", help="Make the runtime reopen the log file first."),
    tail: int = cli.option("--tail", default=-1, metavar="N", help="Show only the last N lines; -1 is all."),
    limit_bytes: int = cli.option(
        "--limit-bytes", default=-1, metavar="N", help="Show at most N bytes; -1 means no limit."
    ),
    since: str = cli.option(
        "--since", default="", metavar="TIME", help="Show logs since a time (2026-01-31T12:00:00Z) or duration (42m)."
    ),
    timestamps: bool = cli.option("-t", "--timestamps", help="Show timestamps."),
    stream: str | None = cli.option(
        "-s", "--stream", type=cli.choice("stdout", "stderr"), help="Show only this stream."
    ),
) -> None:
    """Fetch the logs of a container."""
    if reopen:
        await _reopen(cri, container_id)
    formatter = Formatter(
        streams=[stream] if stream else STREAMS,
        since_ns=round(parse_since(since) * 10**6) * 1000,
        timestamps=timestamps,
        bytes_left=limit_bytes if limit_bytes >= 0 else None,
    )
    path = _log_path((await status_of(cri, container_id)).status, previous)
    try:
        reader = LogReader(path)
    except FileNotFoundError:
        raise CtlError(f"{path} does not exist: the container has not started, or its log was removed") from None
    with reader:
        reader.seek_tail(tail)
        print_lines(formatter, reader.lines())
        while follow and not formatter.is_done and await _is_running(cri, container_id):
            print_lines(formatter, reader.lines())
            await asyncio.sleep(FOLLOW_S)
        print_lines(formatter, reader.lines())


async def _reopen(cri: Cri, container_id: str) -> None:
    rpc = cri.runtime.ReopenContainerLog(pb.ReopenContainerLogRequest(container_id=container_id))
    await cri.call(rpc, "reopening container logs")


async def _is_running(cri: Cri, container_id: str) -> bool:
    return (await status_of(cri, container_id)).status.state == pb.CONTAINER_RUNNING


def _log_path(status: pb.ContainerStatus, previous: bool) -> Path:
    if not status.log_path:
        raise CtlError(f"container {status.id[:13]} has no log: its config set no log_path")
    path = Path(status.log_path)
    if not previous:
        return path
    if status.metadata.attempt == 0:
        raise CtlError(f"previous terminated container {status.metadata.name} not found")
    return path.with_name(f"{status.metadata.attempt - 1}{path.suffix}")


def print_lines(formatter: Formatter, lines: Iterable[bytes]) -> None:
    """Write each line of a log file to the stream that it came from. Raises CtlError for a malformed line."""
    for line in lines:
        if (entry := parse(line)) is None:
            raise CtlError(f"not a CRI log line: {line[:80]!r}")
        write_all(1 if entry.stream == "stdout" else 2, formatter.format(entry))
