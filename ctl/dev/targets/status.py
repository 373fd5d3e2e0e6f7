"""The state of each service of an application, for the terminal and the web UI. Pure."""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal

from knarr.ctl.dev.project.documents import Key
from knarr.ctl.lib.printing.table import render
from knarr.ctl.projects.watch.builder import Build
from knarr.ctl.projects.watch.loop import Delay

VERSION = 1
ERROR_CHARACTERS_MAX = 4000
LOG_CHARACTERS_MAX, ALL_LOGS_CHARACTERS_MAX = 16_000, 120_000
"""Of one build log and of all, which must fit into a ConfigMap."""

State = Literal["building", "starting", "ready", "completed", "failed"]


@dataclass(frozen=True)
class ServiceStatus:
    """A workload, or an image that no workload uses yet. ``images`` names the services that it is built from."""

    name: str
    state: State
    images: Sequence[str] = ()
    error: str = ""
    urls: Sequence[str] = ()
    pods: Sequence[str] = ()
    build: Build = field(default_factory=Build)
    has_build: bool = False
    workload: Key | None = None
    containers: Sequence[Mapping[str, str]] = ()
    """On the engine: the ``id`` and ``name`` of each."""

    @property
    def url(self) -> str:
        """The URL that a user most likely wants: one for a browser, and with a hostname if there is one."""
        return min(
            self.urls, key=lambda url: (not url.startswith("http"), bool(re.search(r"//[\d[]", url))), default=""
        )

    @property
    def is_settled(self) -> bool:
        """Whether it needs nothing more."""
        return self.state in ("ready", "completed")


def with_builds(
    workloads: Sequence[ServiceStatus], builds: Mapping[str, Build], delays: Mapping[str, Delay]
) -> list[ServiceStatus]:
    """The workloads and the images of ``builds``, by name. A workload that lacks a saved change is not ready."""
    used = {name for workload in workloads for name in (workload.name, *workload.images)}
    images = [ServiceStatus(name, "starting", [name]) for name in builds if name not in used]
    if workloads:  # a base image has no workload to wait for
        images = [replace(image, state="completed") for image in images]
    statuses = []
    for status in sorted([*workloads, *images], key=lambda status: status.name):
        own = [builds[name] for name in (*status.images, status.name) if name in builds]
        # A running or failed build must not be hidden by another image that was built later.
        build = max(own, key=lambda build: (build.is_running, bool(build.error), build.finished_at), default=Build())
        if build.is_running:
            status = replace(status, state="building", error="")
        elif build.error:
            status = replace(status, state="failed", error=build.error)
        elif delay := next((delays[name] for name in status.images if name in delays), None):
            status = replace(status, state="failed" if delay.is_failure else "starting", error=delay.reason)
        statuses.append(replace(status, build=build, has_build=bool(own)))
    return statuses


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


def to_document(project: Mapping[str, str], error: str, statuses: Sequence[ServiceStatus]) -> str:
    """The JSON that the web UI reads. ``project`` has its name, its directory and where it runs."""
    log_size = min(LOG_CHARACTERS_MAX, ALL_LOGS_CHARACTERS_MAX // (sum(item.has_build for item in statuses) or 1))
    services = [
        {
            "name": status.name,
            "state": status.state,
            "builtAt": int(status.build.finished_at),
            "buildSeconds": round(status.build.seconds, 1),
            "error": status.error[-ERROR_CHARACTERS_MAX:],
            "urls": status.urls,
            "pods": status.pods,
            "url": status.url,
            "workload": status.workload and status.workload._asdict(),
            "containers": status.containers,
            "canRebuild": status.has_build,
            **_build_log(status.build, log_size),
        }
        for status in statuses
    ]
    error = error[-ERROR_CHARACTERS_MAX:]
    return json.dumps({"version": VERSION, **project, "canRebuild": True, "error": error, "services": services})


def _build_log(build: Build, size: int) -> dict[str, object]:
    log = build.log[-size:]
    errors = [number for number, line in enumerate(log.split("\n")) if build.error and line.startswith("error: ")]
    return {"buildFailed": bool(build.error), "buildLog": log, "buildErrorLine": max(errors, default=-1)}
