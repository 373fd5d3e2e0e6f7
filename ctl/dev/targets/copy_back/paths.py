"""Finds a service's synced host paths and their locations in the container."""

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

from knarr.ctl.dev.project.application import Application
from knarr.ctl.projects.build.inputs import read_inputs
from knarr.ctl.projects.watch.rules import Rule, rules_of


class Place(NamedTuple):
    """A location in a container, given as a directory and a file name (``.`` for the whole directory)."""

    directory: str
    name: str


@dataclass(frozen=True)
class SyncedPath:
    """A host path (``rule.path``) that is synced to a container path (``rule.target``).

    A relative target is resolved against the container's working directory.
    """

    rule: Rule
    rebuilt: frozenset[Path] = frozenset()
    """The files that trigger a rebuild instead of being synced, such as lock files."""

    @property
    def place(self) -> Place:
        """The location of the synced path in the container."""
        if not self.rule.path.is_file():
            return Place(self.rule.target, ".")
        target = self.rule.target_of(self.rule.path, is_directory=False)
        directory, name = posixpath.split(target)
        return Place(directory or ".", name)

    def host_path(self, name: str) -> Path | None:
        """Map a file name under the synced container path to its host path, or return None if it is excluded."""
        own_name = self.place.name
        if own_name != ".":
            return self.rule.path if name == own_name else None
        path = self.rule.path / name
        return path if path in self.rebuilt or self.rule.matches(path) else None


def find_synced_paths(application: Application, service: str) -> list[SyncedPath]:
    """Return the host paths that are synced into a service's containers. Raises CtlError for an invalid rule."""
    all_rules = rules_of(application.project, lambda _: None)
    rules = [rule for rule in all_rules if rule.service == service]
    # A pattern selects the edits to send. What a command generates beside them is copied too.
    synced = [replace(rule, include=()) for rule in rules if rule.target]
    rebuilding = [rule for rule in rules if rule.action == "rebuild"]
    if application.pipeline and service in application.pipeline.artifacts:
        sync = application.pipeline.artifacts[service].data.get("sync", {})
        for rule in rebuilding:
            if rule.path == rule.context:
                synced += _manual_rules(rule, sync.get("manual", ()))
                synced += _inferred_rules(application, rule, sync.get("infer", ()))
    rebuilt = frozenset(rule.path for rule in rebuilding)
    return [SyncedPath(rule, rebuilt) for rule in dict.fromkeys(synced)]


def _manual_rules(context: Rule, items: Iterable[Mapping[str, Any]]) -> Iterator[Rule]:
    """Convert Skaffold's ``sync.manual`` entries to watch rules, based on the rule for the build context."""
    for item in items:
        name = _fixed_part(item["src"])
        prefix = item.get("strip", "").removeprefix("./")
        stripped = f"{name}/".removeprefix(prefix).lstrip("/")
        target = posixpath.normpath(posixpath.join(item["dest"], stripped))
        yield replace(context, path=context.path / name, target=target)


def _inferred_rules(application: Application, context: Rule, patterns: Iterable[str]) -> Iterator[Rule]:
    """Convert Skaffold's ``sync.infer`` patterns to watch rules, taking the destinations from the Dockerfile."""
    build = application.project.services[context.service]["build"]
    args = {key: value for key, value in build.get("args", {}).items() if value is not None}
    inputs = read_inputs(Path(build["dockerfile"]), args, build.get("target", ""))
    for pattern in patterns:
        synced = context.path / _fixed_part(pattern)
        for source, target in inputs.copies:
            if not posixpath.isabs(target):
                slash = "/" if target.endswith("/") else ""
                target = posixpath.relpath(target, inputs.workdir) + slash
            copy = replace(context, path=context.path / source, target=target)
            if copy.path.is_relative_to(synced) and copy.path.exists():
                yield copy
            elif synced.is_relative_to(copy.path):
                yield replace(copy, path=synced, target=copy.target_of(synced, synced.is_dir()))


def _fixed_part(pattern: str) -> str:
    """Return the leading path components of a glob pattern that contain no wildcard."""
    parts = []
    for part in posixpath.normpath(pattern).split("/"):
        if re.search(r"[*?[{]", part):
            break
        parts.append(part)
    return "/".join(parts)
