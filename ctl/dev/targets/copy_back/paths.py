"""Finds the paths of a service that are synced, each with its place in the container. Changes nothing."""

import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import Path

from knarr.ctl.dev.project.application import Application
from knarr.ctl.projects.build.inputs import read_inputs
from knarr.ctl.projects.watch.rules import Rule, rules_of


@dataclass(frozen=True)
class SyncedPath:
    """``rule.target`` is where ``rule.path`` is in the container. A relative one starts at its working directory."""

    rule: Rule
    rebuilt: frozenset[Path] = frozenset()
    """The files that the sync ignores because they have a rule that rebuilds, as lock files often do."""

    @property
    def place(self) -> tuple[str, str]:
        """The directory in the container, and the name in it that stands for the path."""
        if not self.rule.path.is_file():
            return self.rule.target, "."
        directory, name = posixpath.split(self.rule.target_of(self.rule.path, is_directory=False))
        return directory or ".", name

    def host_path(self, name: str) -> Path | None:
        """Where a file of ``place`` belongs on the host; None if the rule excludes it."""
        if self.place[1] != ".":
            return self.rule.path if name == self.place[1] else None
        path = self.rule.path / name
        return path if path in self.rebuilt or self.rule.matches(path) else None


def find_synced_paths(application: Application, service: str) -> list[SyncedPath]:
    """Raises CtlError for an invalid rule."""
    rules = [rule for rule in rules_of(application.project, lambda _: None) if rule.service == service]
    # A pattern says which edits to send. What a command generates beside those files is copied too.
    synced = [replace(rule, include=()) for rule in rules if rule.target]
    rebuilding = [rule for rule in rules if rule.action == "rebuild"]
    if application.pipeline and service in application.pipeline.artifacts:
        synced += [item for rule in rebuilding if rule.path == rule.context for item in _of_artifact(application, rule)]
    rebuilt = frozenset(rule.path for rule in rebuilding)
    return [SyncedPath(rule, rebuilt) for rule in dict.fromkeys(synced)]


def _of_artifact(application: Application, context: Rule) -> Iterator[Rule]:
    """Skaffold's rules are patterns. Each stands for the directory that precedes its first wildcard."""
    sync = application.pipeline.artifacts[context.service].data.get("sync", {}) if application.pipeline else {}
    for item in sync.get("manual", ()):
        name = _fixed_part(item["src"])
        stripped = f"{name}/".removeprefix(item.get("strip", "").removeprefix("./")).lstrip("/")
        target = posixpath.normpath(posixpath.join(item["dest"], stripped))
        yield replace(context, path=context.path / name, target=target)
    build = application.project.services[context.service]["build"]
    args = {key: value for key, value in build.get("args", {}).items() if value is not None}
    inputs = read_inputs(Path(build["dockerfile"]), args, build.get("target", ""))
    for name in map(_fixed_part, sync.get("infer", ())):
        for source, target in inputs.copies:
            if not posixpath.isabs(target):
                target = posixpath.relpath(target, inputs.workdir) + "/" * target.endswith("/")
            copy, synced = replace(context, path=context.path / source, target=target), context.path / name
            if copy.path.is_relative_to(synced) and copy.path.exists():
                yield copy
            elif synced.is_relative_to(copy.path):
                yield replace(copy, path=synced, target=copy.target_of(synced, synced.is_dir()))


def _fixed_part(pattern: str) -> str:
    parts = takewhile(lambda part: not re.search(r"[*?[{]", part), posixpath.normpath(pattern).split("/"))
    return "/".join(parts)
