"""Searches a project for deployable files when the default locations contain none.

Files that build and run the project's own code come first. A candidate is chosen automatically only if it is in a
typical place for deployment files, its name does not suggest production or tests, and it outranks all other candidates.
Otherwise the user has to choose.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from pathlib import Path
from typing import Any, NamedTuple

from knarr.ctl.client.objects.charts import CHART_FILE
from knarr.ctl.client.objects.manifests import Kustomization
from knarr.ctl.dev.project.discovery.checkout import NO_BUILD, judge_compose, judge_manifests, manifests_in
from knarr.ctl.dev.project.discovery.dockerfiles import find_dockerfiles
from knarr.ctl.dev.project.discovery.files import (
    COMPOSE_SECTIONS,
    has_compose_name,
    is_manifest,
    is_skaffold_file,
    peek_mapping,
    peek_objects,
    project_files,
    words_of,
)
from knarr.ctl.dev.project.documents import template_of, value_at
from knarr.ctl.dev.project.questions import CHANGE_DIRECTORY, Option, option_for
from knarr.ctl.lib.kustomize.files import NAMES as KUSTOMIZATIONS
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.loader import NAMES, OVERRIDES

_KUBERNETES = re.compile(r"k8s|kube|kubernetes|manifests?|deploy|deployments?")
_DEPLOYMENT = re.compile(
    rf"{_KUBERNETES.pattern}|docker|compose|containers?|helm|charts?|kustomize|overlays|infra"
    "|infrastructure|(dev)?ops|config|build|dev|development|local|skaffold|install"
)
_DEVELOPMENT = re.compile(r"dev|develop|development|local|localdev|minikube")
_OTHER_PURPOSE = re.compile(
    r"prod|production|prd|live|stag(e|ing)|qa|uat|release|ci|e2e|.*tests?|testing|docs?|examples?"
    "|samples?|contrib|preview|bench(marks?)?|monitoring|logging|aws|eks|gcp|gke|azure|aks"
    "|openshift|swarm"
)
_DEFAULT_NAMES = (*NAMES, *OVERRIDES, "skaffold.yaml", "default", "base")


class Format(IntEnum):
    """The formats in which an application can be defined, in order of preference."""

    COMPOSE = 1
    SKAFFOLD = 2
    KUSTOMIZATION = 3
    MANIFESTS = 4
    CHART = 5


_FORMAT_NAMES = dict(
    zip(Format, ("Compose files", "Skaffold files", "kustomizations", "manifests", "charts"), strict=True)
)


class Rank(NamedTuple):
    """A sort key that puts first the deployment files that are most likely meant for development."""

    is_unsuitable: bool
    has_flaw: bool
    is_misplaced: bool
    format: Format
    lacks_development_name: bool
    lacks_default_name: bool


@dataclass(frozen=True)
class Candidate:
    """Files or directories, relative to the project, that together define an application."""

    format: Format
    paths: tuple[Path, ...]
    doubt: str = ""
    """The reason why this candidate may not be deployable, or an empty string."""
    is_combined: bool = False
    """Whether this candidate combines the directories of several services, such as api/k8s and web/k8s."""
    subproject: Path = Path()
    """The directory that contains the candidate's Dockerfile, if the candidate looks like a separate project."""
    flaw: str = ""
    """The reason why this candidate would not run the project's own code, or an empty string."""

    @property
    def option(self) -> Option:
        """The menu option that selects this candidate."""
        flag = "-k" if self.format is Format.KUSTOMIZATION else "-f"
        directory = [(CHANGE_DIRECTORY, str(self.subproject))] if self.subproject.parts else []
        files = [(flag, str(path.relative_to(self.subproject))) for path in self.paths]
        return option_for(*directory, *files, note=self.doubt or ("" if self.flaw == NO_BUILD else self.flaw))

    @property
    def files(self) -> list[str]:
        """The candidate's paths, as values for ``-f`` or ``-k``."""
        if self.format is Format.KUSTOMIZATION:
            return [Kustomization(path) for path in self.paths]
        return [str(path) for path in self.paths]

    @property
    def is_suitable(self) -> bool:
        """Whether this candidate seems complete, and does not seem to be meant for production or tests."""
        return not self.doubt and not _has_word(self.paths[-1], _OTHER_PURPOSE)

    @property
    def is_placed(self) -> bool:
        """Whether this candidate is in a typical place for deployment files."""
        parts = self.paths[-1].parts
        is_at_top = self.format <= Format.SKAFFOLD and parts[:-1] in ((), ("src",))
        return is_at_top or self.is_combined or (bool(parts) and _has_word(parts[0], _DEPLOYMENT))

    @property
    def rank(self) -> Rank:
        path = self.paths[-1]
        return Rank(
            is_unsuitable=not self.is_suitable and not self.is_combined,
            has_flaw=bool(self.flaw),
            is_misplaced=not self.is_placed or not self.is_suitable,
            format=self.format,
            lacks_development_name=not _has_word(path, _DEVELOPMENT),
            lacks_default_name=not self.is_combined and path.name not in _DEFAULT_NAMES,
        )


def find_candidates(root: Path) -> list[Candidate]:
    """Return all deployable sets of files under ``root``, with the best candidate first."""
    files = _yaml_files(root)
    charts = {path.parent for path in files if path.name == CHART_FILE}
    top_charts = [path for path in sorted(charts) if charts.isdisjoint(path.parents)]
    # The templates of a chart look like manifests, but cannot be applied without helm.
    files = [path for path in files if charts.isdisjoint(path.parents)]
    kustomizations = {path.parent: path for path in files if path.name in KUSTOMIZATIONS}
    plain_files = [path for path in files if kustomizations.keys().isdisjoint(path.parents)]

    found = list(_compose_projects(files))
    found += [Candidate(Format.SKAFFOLD, (path,)) for path in files if is_skaffold_file(path)]
    found += _kustomizations(kustomizations.values())
    found += _manifest_directories(plain_files, root)
    found += [Candidate(Format.CHART, (path,)) for path in top_charts]

    found = [replace(item, paths=tuple(path.relative_to(root) for path in item.paths)) for item in found]
    combined = [*_combine_services(found, root), *_combine_tiers(found, root)]
    single = [_with_subproject(candidate, root) for candidate in found]
    has_dockerfiles = bool(find_dockerfiles(root))
    judged = [replace(item, flaw=_find_flaw(item, root, has_dockerfiles)) for item in combined + single]
    return sorted(judged, key=lambda candidate: candidate.rank)


def find_parts(root: Path) -> dict[Path, Path]:
    """Map each directory whose plain manifests may be a part of the application to its group, such as k8s for k8s/db.

    Directories for production, tests and examples are left out. All paths are relative to ``root``.
    """
    files = _yaml_files(root)
    rendered = {path.parent for path in files if path.name in (CHART_FILE, *KUSTOMIZATIONS)}
    parts = {}
    for file in files:
        directory = file.parent.relative_to(root)
        if directory in parts or not directory.parts or _has_word(directory, _OTHER_PURPOSE):
            continue
        is_placed = _has_word(directory, _DEPLOYMENT) or _has_dockerfile(file.parent)
        if is_placed and rendered.isdisjoint(file.parents) and is_manifest(file):
            parts[directory] = _group_of(directory)
    return parts


def _yaml_files(root: Path) -> list[Path]:
    return [path for path in project_files(root) if path.suffix.lower() in (".yaml", ".yml")]


def clear_choice(candidates: Sequence[Candidate], root: Path) -> Candidate | None:
    """Return the best of the sorted candidates, or None if the user has to choose."""
    if not candidates or not candidates[0].is_suitable or not has_favorite(candidates):
        return None
    choice, *others = candidates
    # Outside a Git repository, a subdirectory may be an unrelated project.
    is_only_build = (root / ".git").exists() and all(other.flaw or not other.is_suitable for other in others)
    if not choice.is_placed and not (choice.format is Format.COMPOSE and not choice.flaw and is_only_build):
        return None
    # A directory that may be one service of several is not chosen, as it would run alone.
    for other in candidates:
        if other.is_combined and other != choice and set(other.paths) & set(choice.paths):
            return None
    return choice


def has_favorite(candidates: Sequence[Candidate]) -> bool:
    """Return whether the first candidate outranks all others and is suitable as the default answer."""
    first, *others = candidates
    return not first.rank.is_unsuitable and all(other.rank != first.rank for other in others)


def explain_lead(best: Candidate, second: Candidate) -> str:
    """Return the reason why ``best`` outranks ``second``, for use after the word "because"."""
    other = second.paths[-1]
    reasons = (  # one for each field of Rank
        "the other files seem to be incomplete, or meant for production or tests",
        f"it builds this project, whereas {other} {second.flaw}",
        f"{other} is not in a usual place for deployment files",
        f"{_FORMAT_NAMES[best.format]} take precedence over {_FORMAT_NAMES[second.format]}",
        f"the name {best.paths[-1]} suggests development",
        "it includes every service" if best.is_combined else f"{best.paths[-1].name} is the default name",
    )
    return next(reason for reason, own, theirs in zip(reasons, best.rank, second.rank, strict=True) if own != theirs)


def _find_flaw(candidate: Candidate, root: Path, has_dockerfiles: bool) -> str:
    paths = [root / path for path in candidate.paths]
    if candidate.format is Format.COMPOSE:
        return judge_compose(paths)
    if candidate.format is Format.SKAFFOLD:
        return "" if peek_mapping(paths[0]).keys() & {"build", "requires", "profiles"} else NO_BUILD
    if not has_dockerfiles:
        return NO_BUILD
    if candidate.format is Format.CHART or candidate.rank.is_unsuitable:
        return ""
    return judge_manifests(paths, candidate.format is Format.KUSTOMIZATION)


def _workloads_in(paths: Iterable[Path], root: Path) -> list[str]:
    documents = peek_objects(manifests_in([root / path for path in paths]), "containers")
    return [f"{item['kind']}/{value_at(item, 'metadata', 'name')}" for item in documents if template_of(item)]


def _has_word(name: object, pattern: re.Pattern[str]) -> bool:
    return any(map(pattern.fullmatch, words_of(name)))


def _has_duplicates(names: Sequence[str]) -> bool:
    return len(set(names)) < len(names)


def _combine_services(candidates: Sequence[Candidate], root: Path) -> Iterator[Candidate]:
    """Yield candidates that combine per-service directories, such as api/k8s and web/k8s."""
    for kind in (Format.MANIFESTS, Format.CHART):
        paths = _deployment_directories(candidates, kind)
        built = {path.parent for path in paths if _has_dockerfile(root / path.parent)}
        # Workloads of one name would overwrite each other, so their directories are alternatives.
        if len(built) > 1 and not _has_duplicates(_workloads_in(paths, root)):
            # Unless the root is a Git repository, its subdirectories may be unrelated projects.
            doubt = "" if (root / ".git").exists() else "if these are one application"
            yield Candidate(kind, tuple(paths), doubt, is_combined=True)


def _combine_tiers(candidates: Sequence[Candidate], root: Path) -> Iterator[Candidate]:
    """Yield candidates that combine sibling directories, such as cluster/api and cluster/db.

    The user has to confirm these candidates, because the directories may be unrelated examples.
    """
    siblings: dict[tuple[Format, Path], list[Path]] = defaultdict(list)
    for candidate in candidates:
        path, *others = candidate.paths
        is_variant = _has_word(path.name, _DEVELOPMENT) or _has_word(path, _OTHER_PURPOSE)
        if path.parts and not (others or candidate.doubt or is_variant or path.name == "base"):
            siblings[candidate.format, path.parent].append(path)
    for (kind, _), paths in siblings.items():
        if kind >= Format.MANIFESTS and len(paths) > 1 and not _has_duplicates(_workloads_in(paths, root)):
            yield Candidate(kind, tuple(paths), "if these are one application", is_combined=True)


def _deployment_directories(candidates: Sequence[Candidate], kind: Format) -> list[Path]:
    """Return the candidate paths of one format with names like k8s or chart, excluding production and test paths."""
    directories = []
    for candidate in candidates:
        if candidate.format is not kind or candidate.doubt:
            continue
        for path in candidate.paths:
            if _DEPLOYMENT.fullmatch(path.name) and not _has_word(path, _OTHER_PURPOSE):
                directories.append(path)
    return directories


def _has_dockerfile(directory: Path) -> bool:
    return find_dockerfile(directory, None).is_file()


def _with_subproject(candidate: Candidate, root: Path) -> Candidate:
    """Record the nearest directory with a Dockerfile if the candidate looks like a separate project.

    The suggested command changes to that directory, because Dockerfiles are searched for in the working directory.
    """
    path, *others = candidate.paths
    if others or (candidate.is_placed and candidate.is_suitable) or candidate.format <= Format.SKAFFOLD:
        return candidate
    for directory in (path, *path.parents):
        if _has_dockerfile(root / directory):
            return replace(candidate, subproject=directory)
    return candidate


def _compose_projects(files: Sequence[Path]) -> Iterator[Candidate]:
    """Yield a candidate for each Compose file. An incomplete file is combined with its directory's main file."""
    is_complete: dict[Path, bool] = {}
    for path in files:
        document = peek_mapping(path, "services|include")
        if _is_compose_project(path, document):
            is_complete[path] = _is_complete_project(document)
    for path in is_complete:
        if path.name in OVERRIDES:
            continue
        siblings = [other for other in is_complete if other.parent == path.parent and other != path]
        if path.name in NAMES:
            overrides = [other for other in siblings if other.name in OVERRIDES]
            yield Candidate(Format.COMPOSE, (path, *overrides[:1]))
        elif is_complete[path]:
            yield Candidate(Format.COMPOSE, (path,))
        else:
            bases = [other for other in siblings if _is_base_file(other)]
            doubt = "" if bases else "incomplete or invalid"
            yield Candidate(Format.COMPOSE, (*bases[:1], path), doubt)


def _is_base_file(path: Path) -> bool:
    return path.name in NAMES or not {"base", "common"}.isdisjoint(words_of(path.name))


def _is_compose_project(path: Path, document: dict[str, Any]) -> bool:
    """Return whether a YAML file is a Compose file, and not another tool's file with a ``services`` key."""
    if has_compose_name(path):
        return True
    services = document.get("services")
    if not isinstance(services, dict):
        return False
    keys = {key for key in document if not str(key).startswith("x-")}
    has_only_known_keys = keys <= {"version", "name", *COMPOSE_SECTIONS}
    return has_only_known_keys and any(_has_image(service) for service in services.values())


def _is_complete_project(document: dict[str, Any]) -> bool:
    """Return whether a Compose file is usable alone, with an image for each service and no undefined dependency."""
    services = document.get("services")
    if not isinstance(services, dict):
        return "include" in document
    if not all(_has_image(service) for service in services.values()):
        return False
    if "include" in document:
        return True
    for service in services.values():
        needed = service.get("depends_on")
        if isinstance(needed, list | dict) and any(str(name) not in services for name in needed):
            return False
    return True


def _has_image(service: object) -> bool:
    return isinstance(service, dict) and bool(service.keys() & {"image", "build", "extends"})


def _kustomizations(files: Iterable[Path]) -> Iterator[Candidate]:
    for file in files:
        if peek_mapping(file).get("kind") != "Component":
            is_part = file.parent.parent.name in ("components", "bases")
            yield Candidate(Format.KUSTOMIZATION, (file.parent,), "only a part" if is_part else "")


def _manifest_directories(files: Sequence[Path], root: Path) -> Iterator[Candidate]:
    """Yield a candidate for each group of manifest directories, such as k8s/api and k8s/db.

    A group is split up if it defines the same workload twice.
    """
    workloads: dict[Path, list[str]] = defaultdict(list)
    for path in filter(is_manifest, files):
        workloads[path.parent] += _workloads_in([path], root)
    groups: dict[Path, list[Path]] = defaultdict(list)
    for directory in workloads:
        group = _group_of(directory.relative_to(root))
        groups[group].append(directory)
    for directories in groups.values():
        names = [name for directory in directories for name in workloads[directory]]
        if names and not _has_duplicates(names):
            yield Candidate(Format.MANIFESTS, tuple(directories))
            continue
        for directory in directories:
            if _has_duplicates(workloads[directory]):
                doubt = "has variants of a workload: select files with -f"
                yield Candidate(Format.MANIFESTS, (directory,), doubt)
            elif workloads[directory]:
                yield Candidate(Format.MANIFESTS, (directory,))


def _group_of(directory: Path) -> Path:
    """Return the outermost parent directory with a name like k8s, which groups related manifests.

    A variant such as k8s/prod forms its own group.
    """
    if _has_word(directory, _OTHER_PURPOSE):
        return directory
    for parent in reversed(directory.parents):
        if _KUBERNETES.fullmatch(parent.name):
            return parent
    return directory
