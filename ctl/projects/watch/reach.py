"""Finds the services that would miss a synced change because they share or extend the synced service's image."""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.projects.compose.build_order import sharing_build, with_dependents
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.watch.dependencies import users_of
from knarr.ctl.projects.watch.index import Change


class Unreached(NamedTuple):
    """Services that neither sync nor mount a changed file."""

    dependents: set[str]
    """The services whose images are built on top of the image that contains the changed file."""
    sharing: set[str]
    """The services that directly run the image that contains the changed file."""


def dependents_of(project: Project, name: str) -> set[str]:
    """Return the selected services whose images are built on top of the image of ``name``."""
    built = with_dependents(project, [name]) - {*sharing_build(project, name)}
    return users_of(project, built)


def find_unreached(project: Project, name: str, changes: Sequence[Change]) -> Unreached:
    """Return the services that use the image of ``name`` but will not receive its synced changes."""
    own = (change for change in changes if change.rule.service == name)
    paths = {change.path for change in own if change.rule.target and change.rule.context}
    if not paths:
        return Unreached(set(), set())

    def lacks_file(other: str) -> bool:
        synced = {change.path for change in changes if change.rule.service == other and change.rule.target}
        return not _mounts_all(project.services[other], paths - synced)

    return Unreached(
        {*filter(lacks_file, dependents_of(project, name))}, {*filter(lacks_file, users_of(project, [name]))}
    )


def _mounts_all(service: Service, paths: Collection[Path]) -> bool:
    binds = (mount for mount in service.get("volumes", ()) if mount["type"] == "bind" and "source" in mount)
    sources = [Path(mount["source"]).resolve() for mount in binds]
    return all(any(map(path.is_relative_to, sources)) for path in paths)
