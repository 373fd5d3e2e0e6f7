"""``ctl container logs``: prints what a container wrote, since its first start."""

import asyncio
from collections.abc import Iterator

from ctl.console.terminal import write_all
from ctl.container.containers import Container
from ctl.container.group import container_command
from ctl.container.node import Node
from ctl.container.session import exit_code
from ctl.container.spec import LOG_NAME
from ctl.cri.log_format import Printer, parse_line, parse_since, seconds_of
from ctl.cri.logs import FOLLOW_S, LogReader
from ctl.errors import fail
from ctl.parsing import cli
from knarr.crilog import Entry


@container_command("logs")
@cli.argument("name", metavar="CONTAINER")
@cli.option("-f", "--follow", is_flag=True, help="Follow the log.")
@cli.option("-n", "--tail", default="all", metavar="N", help="Only the last N lines.")
@cli.option(
    "--since", default="", metavar="TIME", help="Show logs since a time (2026-01-31T12:00:00Z) or duration (42m)."
)
@cli.option("--until", default="", metavar="TIME", help="Show logs until a time or duration.")
@cli.option("-t", "--timestamps", is_flag=True, help="Show timestamps.")
@cli.option("--details", is_flag=True, help="Accepted for compatibility; there are no details.")
async def logs(
    node: Node, name: str, follow: bool, tail: str, since: str, until: str, timestamps: bool, details: bool
) -> None:
    """Print what a container wrote to its stdout and stderr, to ours."""
    if tail != "all" and not tail.lstrip("-").isdecimal():
        fail(f'invalid value for "--tail": {tail}: a number or all is expected')
    container = await node.find(name)
    path = node.folder(container.spec.id) / LOG_NAME
    if not path.exists():  # never started
        return
    reader = LogReader(path)
    reader.seek_tail(-1 if tail == "all" else int(tail))
    printer = Printer(parse_since(since), timestamps=timestamps)
    end = parse_since(until) if until else 0.0
    _print(printer, reader, end)
    if follow and container.is_running:
        asyncio.run(_follow(node, container, printer, reader, end))


async def _follow(node: Node, container: Container, printer: Printer, reader: LogReader, end: float) -> None:
    ended = asyncio.create_task(exit_code(node, container), name="end")
    try:
        while not (await asyncio.wait([ended], timeout=FOLLOW_S))[0]:
            _print(printer, reader, end)
        _print(printer, reader, end)
    finally:
        ended.cancel()


def _print(printer: Printer, reader: LogReader, end: float) -> None:
    for stream, text in printer.render(_until(map(parse_line, reader.lines()), end)):
        write_all(1 if stream == "stdout" else 2, text)


def _until(entries: Iterator[Entry], end: float) -> Iterator[Entry]:
    return (entry for entry in entries if not end or seconds_of(entry) < end)
