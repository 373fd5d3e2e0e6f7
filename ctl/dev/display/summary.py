"""Formats the state of the services for the terminal. Pure."""

from collections.abc import Sequence

from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.lib.printing.table import render
from knarr.ctl.projects.watch.builder import Build


def summary_lines(statuses: Sequence[ServiceStatus], columns: int, lines: int) -> list[str]:
    """Each service with its number, its state, and its problem or URLs. If ``lines`` are too few, they share lines."""
    width, digits = max((len(status.name) for status in statuses), default=0), len(str(len(statuses)))
    if len(statuses) <= lines:
        return [
            f"{number:{digits}} {item.name:{width}}  {item.state:9}  {_cause(item) or ' '.join(item.urls)}".rstrip()
            for number, item in enumerate(statuses, 1)
        ]
    rows: list[str] = []
    for number, status in enumerate(statuses, 1):
        text = f"{number} {status.name} {status.url if status.is_settled else f'({status.state})'}".rstrip()
        if rows and len(joined := f"{rows[-1]} | {text}") <= columns:
            rows[-1] = joined
        else:
            rows.append(text)
    return rows


def table(statuses: Sequence[ServiceStatus], now: float) -> str:
    """All services, numbered for the keys that select one."""
    rows = [
        [
            str(number),
            status.name,
            status.state,
            _last_build(status.build, now),
            _cause(status) or " ".join(status.urls),
        ]
        for number, status in enumerate(statuses, 1)
    ]
    return render(["KEY", "SERVICE", "STATE", "LAST BUILD", "URL OR PROBLEM"], rows).rstrip("\n")


def _cause(status: ServiceStatus) -> str:
    """A build's error comes after its output, and a workload's before its details."""
    lines = status.error.splitlines() or [""]
    return lines[-1] if status.build.error else lines[0]


def _last_build(build: Build, now: float) -> str:
    if not build.finished_at:
        return "-"
    age_s = int(now - build.finished_at)
    return f"{build.seconds:.1f}s, {f'{age_s}s' if age_s < 120 else f'{age_s // 60}m'} ago"
