"""Formats the state of the services for the terminal. This module is pure (it does no I/O)."""

import re
import textwrap
from collections.abc import Sequence
from pathlib import Path

from knarr.control.api.formats.times import human_duration
from knarr.control.insight.log_errors import find_error
from knarr.ctl.dev.targets.status import ServiceStatus, State
from knarr.ctl.lib.printing.table import render
from knarr.ctl.projects.watch.builder import Build
from knarr.formats.units import format_duration_s

ERROR_LINES = 3
LONG_BUILD_S = 2
"""How long a build must run before its progress replaces the service's URLs."""
_BUILD_PREFIX = re.compile(r'(?<=^error: )(service "[^"]*": )?(/[^:]*/(?=[^/:]+:\d)|/\S*/)?')
"""Matches the service name and directory that start a build error. They are removed to make room for the cause."""


def summary_lines(statuses: Sequence[ServiceStatus], columns: int, lines: int) -> list[str]:
    """Format each service's number, state, and error or URLs for the status area.

    If there are more services than ``lines``, several services share a line.
    """
    if len(statuses) <= lines:
        return _separate_lines(statuses, columns, lines - len(statuses))
    return _shared_lines(statuses, columns)


def error_lines(error: str, directory: Path, columns: int) -> list[str]:
    """Wrap an error message into a few lines, removing the project directory from paths to save space."""
    text = " ".join(error.replace(f"{directory}/", "").split())
    return textwrap.wrap(text, columns, max_lines=ERROR_LINES, placeholder=" ...", break_on_hyphens=False)


def _separate_lines(statuses: Sequence[ServiceStatus], columns: int, spare: int) -> list[str]:
    width = max((len(status.name) for status in statuses), default=0)
    digits = len(str(len(statuses)))
    rows = []
    for number, status in enumerate(statuses, 1):
        row = f"{number:{digits}} {status.name:{width}}  {status.state:9}  "
        # The project's error has its own lines.
        cause = re.sub(r"(?<=^not deployed): .*", "", _cause(status))
        if not cause:
            row += _build_progress(status.build) or _whole_urls(status.urls, columns - len(row))
            rows.append(row.rstrip())
            continue
        wrapped = _wrap(row + cause, columns, min(ERROR_LINES, spare + 1))
        spare -= len(wrapped) - 1
        rows += wrapped
    return rows


def _wrap(row: str, columns: int, lines: int) -> list[str]:
    """Wrap a status row into at most ``lines`` lines."""
    # The screen truncates a single line later, which keeps more text than breaking between words.
    if lines == 1 or columns < 20:
        return [row]
    return textwrap.wrap(
        row,
        columns,
        subsequent_indent="    ",
        max_lines=lines,
        placeholder=" ...",
        break_on_hyphens=False,
    )


def _whole_urls(urls: Sequence[str], columns: int) -> str:
    """Join the URLs that fit in ``columns``. URLs are never truncated, because that would break the link."""
    shown: list[str] = []
    for url in urls:
        if len(" ".join([*shown, url])) <= columns:
            shown.append(url)
    return " ".join(shown) if shown or not urls else "(s shows its URL)"


def _shared_lines(statuses: Sequence[ServiceStatus], columns: int) -> list[str]:
    separator = " | "
    rows: list[str] = []
    for number, status in enumerate(statuses, 1):
        details = status.url if status.is_settled else f"({status.state})"
        if status.build.elapsed_s >= LONG_BUILD_S:
            details = f"({status.state} {format_duration_s(status.build.elapsed_s)})"
        text = f"{number} {status.name} {details}".rstrip()
        if rows and len(rows[-1] + separator + text) <= columns:
            rows[-1] += separator + text
        else:
            rows.append(text)
    return rows


def table(statuses: Sequence[ServiceStatus], now: float) -> str:
    """Format the status of all services as a numbered table."""
    rows = []
    for number, status in enumerate(statuses, 1):
        last_build = _last_build(status.build, now)
        details = _cause(status) or _build_progress(status.build) or " ".join(status.urls)
        rows.append([str(number), status.name, status.state, last_build, details])
    headers = ["KEY", "SERVICE", "STATE", "LAST BUILD", "URL OR PROBLEM"]
    return render(headers, rows).rstrip("\n")


def _cause(status: ServiceStatus) -> str:
    """Return a one-line cause of a service's build or runtime error."""
    if status.build.error:
        return _BUILD_PREFIX.sub("", find_error(status.error.splitlines()).text)
    if status.state is State.FAILED and status.brief:
        return status.brief
    return status.error.partition("\n")[0]


def _build_progress(build: Build) -> str:
    """Return the elapsed time and the step of a long build, or an empty string if no such build is running."""
    if build.elapsed_s < LONG_BUILD_S:
        return ""
    return " ".join([format_duration_s(build.elapsed_s), *build.step.split()])


def _last_build(build: Build, now: float) -> str:
    if not build.finished_at:
        return "-"
    age = human_duration(now - build.finished_at)
    return f"{build.seconds:.1f}s, {age} ago"
