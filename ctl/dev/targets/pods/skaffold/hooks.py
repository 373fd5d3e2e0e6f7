"""Runs Skaffold hooks on the host, and recognizes the files that they write.

A hook that writes a watched file could trigger itself forever. A change is therefore ignored if the file's ctime falls
within a hook's run and one of these conditions holds:

- The hook runs before the step that reads the file, so that step already sees the change.
- The file also changed during the hook's previous run. A single change could be the user's edit.
"""

import math
import os
import shlex
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path

from knarr.containers.image_names import repository_of
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.discovery.files import is_skaffold_file
from knarr.ctl.dev.project.documents import containers_in
from knarr.ctl.dev.project.references import replace_references
from knarr.ctl.dev.project.skaffold.artifacts import builders_of
from knarr.ctl.dev.project.skaffold.pipeline import Hook, Pipeline
from knarr.ctl.dev.targets.pods.helm.rendered import to_yaml
from knarr.ctl.dev.targets.pods.skaffold.processes import Processes
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.index import Change

CLOCK_REALTIME_COARSE = 5
"""The ID of the clock that Linux uses for file timestamps. It lags slightly behind CLOCK_REALTIME."""
RUNS_KEPT = 3
"""The number of runs to remember per hook, because a file change may be noticed only after the hook's next run."""


@dataclass
class _Run:
    earlier_paths: set[Path]
    started_ns: int = field(default_factory=lambda: time.clock_gettime_ns(CLOCK_REALTIME_COARSE))
    ended_ns: float = math.inf
    paths: set[Path] = field(default_factory=set)


class HostHooks:
    """Runs Skaffold hooks on the host and records when they ran. ``run`` may be called from build threads."""

    def __init__(self, processes: Processes) -> None:
        self._runs: dict[Hook, deque[_Run]] = {}
        self._processes = processes

    def run(
        self,
        hook: Hook,
        environment: Mapping[str, str],
        log: Callable[[str], object],
        stdin: str = "",
    ) -> None:
        """Run a hook with the input ``stdin``, and log its output. Raises CtlError if it fails."""
        runs = self._runs.setdefault(hook, deque(maxlen=RUNS_KEPT))
        earlier_paths = runs[-1].paths if runs else set()
        run = _Run(earlier_paths)
        runs.append(run)
        name = f"the hook {hook.phase} ({shlex.join(hook.command)})"
        try:
            result = self._processes.run(hook.command, hook.directory, environment, log, stdin)
            if result.exit_code:
                detail = f": {result.last_line}" if result.last_line else ""
                fail(f"{name} exited with code {result.exit_code}{detail}")
        except OSError as err:
            fail(f"cannot run {name}: {err.filename}: {err.strerror}")
        finally:
            run.ended_ns = time.time_ns()

    def has_written(self, change: Change) -> bool:
        """Return whether a file change was caused by a hook and should be ignored."""
        service = change.rule.service
        if not service and is_skaffold_file(change.path):  # it is read before any hook runs
            return False
        changed_ns = _time_of(change)
        for hook, runs in self._runs.copy().items():
            for run in runs.copy():
                if not run.started_ns <= changed_ns <= run.ended_ns:
                    continue
                run.paths.add(change.path)
                if _precedes_reading(hook, service):
                    return True
                if change.path in run.earlier_paths:
                    path = os.path.relpath(change.path)
                    warn(f"changes of {path} during the hook {hook.phase} are ignored")
                    return True
        return False


def format_manifests(documents: Sequence[Document], pipeline: Pipeline) -> str:
    """Return the manifests as YAML for an after-render hook, with the image names that the builds will use."""
    builders = builders_of(pipeline.artifacts)
    images = {repository: pipeline.artifacts[name].image for repository, name in builders.items()}
    texts = []
    for document in deepcopy(documents):
        replace_references(document, images.get)
        for container in containers_in(document):
            image = str(container.get("image"))
            if "@" not in image and repository_of(image) in images:
                container["image"] = images[repository_of(image)]
        texts.append(to_yaml(document))
    return "---\n".join(texts)


def _precedes_reading(hook: Hook, service: str) -> bool:
    """Return whether a hook runs before the rendering or build that reads the files of ``service``."""
    if hook.phase == "before render":
        return True
    return bool(service) and hook.phase == "before build" and hook.service == service


def _time_of(change: Change) -> int:
    """Return a changed file's ctime in nanoseconds. For a deleted file, use its nearest existing parent."""
    if change.new and change.new.changed_ns:
        return change.new.changed_ns
    for path in (change.path, *change.path.parents):
        with suppress(OSError):
            return path.lstat().st_ctime_ns
    return 0
