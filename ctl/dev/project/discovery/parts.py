"""Finds the rest of an application whose manifests are spread over several directories.

Two directories that define the same object differently are alternatives, such as k8s/blue and k8s/green. They are never
deployed together, and neither is added to the user's choice.
"""

from collections.abc import Sequence
from itertools import permutations
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.discovery.candidates import Candidate, Format, find_parts
from knarr.ctl.dev.project.discovery.checkout import manifests_in
from knarr.ctl.dev.project.discovery.files import peek_objects
from knarr.ctl.dev.project.documents import is_custom, template_of, value_at

_Objects = dict[str, Document]


def with_other_parts(chosen: Sequence[Path], root: Path) -> Candidate | None:
    """Return the ``chosen`` manifests together with the directories that complement them, or None if none does.

    ``chosen`` lists files or directories, relative to ``root``.
    """
    groups = find_parts(root)
    others = [path for path in groups if path not in chosen]
    if not others:
        return None
    objects = {path: _objects_in(root / path) for path in (*chosen, *others)}
    chosen_groups = {groups.get(path) for path in chosen}
    excluded = set()
    for path, other in permutations(objects, 2):
        if path in chosen or not _conflict(objects[path], objects[other]):
            continue
        excluded.add(path)
        # If deploy/api is an alternative to k8s/api, then the rest of deploy belongs to that alternative.
        if groups[path] not in (groups.get(other), *chosen_groups):
            excluded.update(item for item in others if groups[item] == groups[path])
    added = [path for path in others if path not in excluded and _has_built_in_kind(objects[path])]
    if not added:
        return None
    return Candidate(Format.MANIFESTS, (*chosen, *added), is_combined=True)


def _objects_in(path: Path) -> _Objects:
    documents = peek_objects(manifests_in([path]))
    return {f"{item['kind']}/{value_at(item, 'metadata', 'name')}": item for item in documents}


def _conflict(first: _Objects, second: _Objects) -> bool:
    """Return whether two directories are alternatives. Parts may repeat a shared object, such as their namespace."""
    shared = [name for name in first.keys() & second.keys() if first[name]["kind"] != "Namespace"]
    return any(first[name] != second[name] or template_of(first[name]) for name in shared)


def _has_built_in_kind(objects: _Objects) -> bool:
    """Return False for a directory that only configures an add-on, such as Argo CD, which the cluster may lack."""
    return any(not is_custom(item["apiVersion"]) for item in objects.values())
