"""Decides what happens when the user edits a file that a service bind-mounts from the host."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from hashlib import file_digest
from itertools import accumulate
from os.path import relpath
from pathlib import Path

from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import report_progress
from knarr.ctl.projects.watch.index import Change
from knarr.ctl.projects.watch.rules import Rule, database_directories, is_below

EXPLAIN = "explain"
"""The watch action that only tells the user that the application must reload a mounted file by itself."""
ENTRIES_MAX = 5000
"""The most entries that a mount may have to be watched. For a larger one, the reload hint is printed at startup."""
_GENERATED = tuple(
    f"**/{pattern}"
    for patterns in (".* node_modules vendor venv build dist target tmp log logs", "*.log *.pid *.db *.db-* *.sqlite*")
    for pattern in patterns.split()
)
"""Patterns of files to ignore in a bind mount, because they are usually written by the application, not the user."""


class MountedFiles:
    """Filters the changes to bind-mounted files.

    If ``explains`` is set, the first edit prints a hint that the application must reload such files by itself.
    """

    def __init__(self, explains: bool) -> None:
        self.explains = explains
        self.on_edit: Callable[[Sequence[Change]], object] | None = None
        """Called with the edits of mounted code that need no other action."""
        self._digests: dict[Rule, bytes] = {}

    @property
    def is_watching(self) -> bool:
        """Whether edits of mounted code are still of interest."""
        return self.explains or self.on_edit is not None

    def watch(self, project: Project, rules: Sequence[Rule]) -> list[Rule]:
        """Record the project's watch ``rules``, and return extra rules that detect the edits in bind mounts."""
        self._digests = {rule: self._digests.get(rule, _digest(rule.path)) for rule in rules if rule.is_installed}
        added = [*_source_mounts(project)] if self.is_watching else []
        for rule in added:
            if any(total > ENTRIES_MAX for total in accumulate(_directory_sizes(rule))):
                self._explain(rule.service, "your files")
                return []
        return added

    def filter(self, changes: Sequence[Change]) -> list[Change]:
        """Return the changes that need an action. The first edit that needs no action prints the reload hint."""
        handled = [change for change in changes if change.rule.action != EXPLAIN]
        paths = {change.path for change in handled}
        edits = [change for change in changes if change.old and change.new and change.path not in paths]
        if edits:
            self._explain(edits[0].rule.service, relpath(edits[0].path))
            if self.on_edit:
                self.on_edit(edits)
        return [change for change in handled if not self._is_only_rewritten(change.rule)]

    def _is_only_rewritten(self, rule: Rule) -> bool:
        # A service that runs 'npm install' rewrites its lock file at each start, which must not cause another build.
        if rule not in self._digests:
            return False
        previous = self._digests[rule]
        self._digests[rule] = _digest(rule.path)
        return self._digests[rule] == previous

    def _explain(self, service: str, files: str) -> None:
        if not self.explains:
            return
        self.explains = False
        report_progress(
            f"Note: {service} mounts {files}, so reloading is left to the application. "
            "In a terminal, press x to restart the service, or r to rebuild it."
        )


def _source_mounts(project: Project) -> Iterator[Rule]:
    """Yield a rule for each mount that probably holds source code."""
    data = tuple(database_directories(project))
    for name, service in project.services.items():
        for mount in service.get("volumes", ()):
            is_code = "build" in service or is_below(service.get("working_dir", ""), [mount["target"]])
            if is_code and mount["type"] == "bind" and "source" in mount:
                path = Path(mount["source"]).resolve()
                roots = (project.directory, service["build"]["context"] if "build" in service else project.directory)
                if os.path.isdir(path) and any(path.is_relative_to(Path(root).resolve()) for root in roots):  # noqa: PTH112 - never raises
                    yield Rule(name, EXPLAIN, path, ignore=_GENERATED, mounted=data)


def _directory_sizes(rule: Rule) -> Iterator[int]:
    """Yield the number of entries in each directory that ``rule`` watches."""
    for parent, directories, files in os.walk(rule.path):
        directories[:] = [name for name in directories if not rule.skips(f"{parent}/{name}")]
        yield len(directories) + len(files)


def _digest(path: Path) -> bytes:
    with suppress(OSError), path.open("rb") as file:
        return file_digest(file, "sha256").digest()
    return b""
