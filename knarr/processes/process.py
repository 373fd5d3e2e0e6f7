"""The basics of every knarr process, whatever it serves: flags, logging, signals and exit codes.

This module does not import gRPC, so that processes without it need not load it.
"""

import argparse
import asyncio
import json
import logging
import os
import resource
import signal
import sys
import time
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

lazy import uvloop

from knarr.concurrency.cancellation import current_task, when_stuck
from knarr.concurrency.tasks import TaskSet, expected_errors
from knarr.formats.redaction import redact
from knarr.installation import imports, portable
from knarr.processes import watchdog
from knarr.storage import full_disk
lazy from knarr.installation.release import release

log = logging.getLogger("knarr")

DRAIN_S = 5.0
"""How long a stopping server waits for running calls to finish."""

OPEN_FILES = 1 << 20
"""The open-file limit that Docker's packages set for the daemon, and that its containers inherit."""

PACKAGE_LOGGERS = ("knarr", "__main__")


def add_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that every service has."""
    parser.add_argument(
        "--log-format", choices=["text", "json"], default="text", help="log format: one line of text or JSON per event"
    )
    parser.add_argument(
        "--log-level",
        type=lambda level: "warning" if level == "warn" else level,  # etcd's name for it
        choices=["debug", "info", "warning", "error"],
        default="info",
        help="minimum severity to log",
    )
    parser.add_argument("--version", action=_Version, nargs=0, help="print the version and exit")


class _Version(argparse.Action):
    """The ``--version`` action. It looks up the version lazily, because the necessary import is slow."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        """Print knarr's version, and exit."""
        print("knarr", release())
        parser.exit()


def configure_logging(component: str, log_format: str = "text", level: str = "info") -> None:
    """Configure logging to stderr, with one line per event. Fields from ``extra=`` follow the message.

    ``level`` applies only to knarr's loggers. Libraries are limited to warnings and errors, because their debug logs
    can contain secrets. For example, hpack logs every header that it decodes.
    """
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JSONFormatter(component) if log_format == "json" else TextFormatter())
    own_level = logging.getLevelNamesMapping()[level.upper()]
    logging.basicConfig(level=max(own_level, logging.WARNING), handlers=[handler], force=True)
    for package in PACKAGE_LOGGERS:
        logging.getLogger(package).setLevel(own_level)


_STANDARD = set(vars(logging.LogRecord("", 0, "", 0, "", (), None))) | {"message", "asctime", "taskName"}


def _fields(record: logging.LogRecord) -> dict[str, Any]:
    return {key: value for key, value in vars(record).items() if key not in _STANDARD}


class TextFormatter(logging.Formatter):
    """Formats log records like ``2026-01-31T12:00:00.123Z INFO raftstore.member became leader term=4``."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as text, with secrets redacted."""
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        line = f"{stamp}.{int(record.msecs):03d}Z {record.levelname} {record.name} {record.getMessage()}"
        line += "".join(f" {key}={_quote_if_needed(value)}" for key, value in _fields(record).items())
        return redact(f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line)


def _quote_if_needed(value: object) -> str:
    text = str(value)
    return json.dumps(text) if not text or any(c.isspace() or c in '"=' for c in text) else text


class JSONFormatter(logging.Formatter):
    """Formats each log record as one line of JSON, including any extra fields."""

    def __init__(self, component: str) -> None:
        super().__init__()
        self.component = component

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as JSON, with secrets redacted."""
        event = {
            "ts": record.created,
            "level": record.levelname.lower(),
            "component": self.component,
            "logger": record.name,
            "msg": record.getMessage(),
            **_fields(record),
        }
        if record.exc_info:
            event["exception"] = self.formatException(record.exc_info)
        return redact(json.dumps(event, default=str))


def raise_open_file_limit() -> int:
    """Raise the soft limit on open files to OPEN_FILES, as far as the hard limit allows, and return it.

    Child processes inherit it, and so do containers without a limit of their own.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft = max(soft, min(hard, OPEN_FILES, portable.OPEN_FILES_MAX))
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return soft


def run(service: Coroutine[Any, Any, None]) -> None:
    """Run a ``serve`` coroutine as the main function of this process.

    Exits with 0 after SIGTERM or SIGINT. Exits with 1 and one line on stderr when the service fails to start, fails
    later, is stuck (see ``watchdog.py``), or needs another module after knarr has been upgraded.
    """
    imports.exit_after_upgrade()
    raise_open_file_limit()  # a login or systemd allows only 1,024
    on_stuck = partial(_exit_at_once, "canceled tasks did not stop in time")
    try:
        with when_stuck(on_stuck), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(_until_signaled(service))
    except OSError as err:
        sys.exit(f"error: {full_disk.explain(err)}")
    except BaseExceptionGroup as group:
        sys.exit("error: " + "; ".join(map(full_disk.explain, expected_errors(group, OSError))))


def _exit_at_once(reason: str) -> None:
    """Exit without any cleanup, which would wait for the tasks that are stuck. The supervisor starts a new process."""
    with suppress(OSError):  # the disk may be full
        print(f"error: {reason}; the stacks are logged above", file=sys.stderr, flush=True)
    os._exit(1)


async def _exit_when_stuck() -> None:
    reason = await watchdog.until_stuck()
    watchdog.write_stacks(asyncio.get_running_loop())
    _exit_at_once(reason)


async def _until_signaled(service: Coroutine[Any, Any, None]) -> None:
    loop = asyncio.get_running_loop()
    work = current_task()
    stopped = False

    def stop(name: str) -> None:
        nonlocal stopped
        stopped = True
        log.info("stopping", extra={"signal": name})
        work.cancel()

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop, number.name)
    watchdog.write_stacks_on_signal(loop)
    try:
        async with TaskSet() as tasks:
            tasks.start(_exit_when_stuck(), name="watchdog")
            await service
    except asyncio.CancelledError:
        if not stopped:
            raise


def require_root(program: str) -> None:
    """Exit with an error message unless this process runs as root."""
    if os.geteuid() != 0:
        sys.exit(
            f"error: {program} needs root (namespaces, mounts, cgroups and network devices): run it with sudo, as "
            f"sudo {sys.executable} -m {program} ..."
        )
