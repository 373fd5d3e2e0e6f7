"""Searches a project for what could be deployed, if it has nothing in the usual places.

A candidate is chosen only if it is in a place for deployment files, is not named for production or tests, and has no
equal. Otherwise the user gets a command for each.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from pathlib import Path
from typing import NoReturn

from knarr.ctl.client.objects.charts import CHART_FILE
from knarr.ctl.client.objects.manifests import Kustomization
from knarr.ctl.dev.project.discovery.files import (
    has_compose_name,
    is_manifest,
    is_skaffold_file,
    peek_documents,
    peek_mapping,
    project_files,
    words_of,
)
from knarr.ctl.dev.project.documents import template_of
from knarr.ctl.dev.project.questions import CHANGE_DIRECTORY, Choose, Option, UnansweredError, option_for
from knarr.ctl.lib.kustomize.files import NAMES as KUSTOMIZATIONS
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.loader import NAMES, OVERRIDES

COMMANDS_SHOWN = 15
_KUBERNETES = re.compile(r"k8s|kube|kubernetes|manifests?|deploy|deployments?")
_DEPLOYMENT = re.compile(
    rf"{_KUBERNETES.pattern}|docker|compose|containers?|helm|charts?|kustomize|overlays|infra|infrastructure"
    "|(dev)?ops|config|build|dev|development|local|skaffold"
)
_DEVELOPMENT = re.compile(r"dev|develop|development|local|localdev|minikube")
_OTHER_PURPOSE = re.compile(
    r"prod|production|prd|live|stag(e|ing)|qa|uat|release|ci|e2e|.*tests?|testing|docs?|examples?|samples?|contrib"
    "|preview|bench(marks?)?|monitoring|logging|aws|eks|gcp|gke|azure|aks|openshift|swarm"
)


class Format(IntEnum):
    """What a candidate is, in the order of preference."""

    COMPOSE = 1
    SKAFFOLD = 2
    KUSTOMIZATION = 3
    MANIFESTS = 4
    CHART = 5


@dataclass(frozen=True)
class Candidate:
    """Files or directories, relative to the project, that together define an application."""

    format: Format
    paths: tuple[Path, ...]
    doubt: str = ""
    """Why it may not work as it is."""
    is_combined: bool = False
    """Whether it consists of a directory from each service of a repository."""
    subproject: Path = Path()
    """The directory with its Dockerfile, if it seems to be a project of its own."""

    @property
    def option(self) -> Option:
        """The answer that deploys it."""
        flag = "-k" if self.format is Format.KUSTOMIZATION else "-f"
        directory = [(CHANGE_DIRECTORY, str(self.subproject))] if self.subproject.parts else []
        files = [(flag, str(path.relative_to(self.subproject))) for path in self.paths]
        return option_for(*directory, *files, note=self.doubt)

    @property
    def command(self) -> str:
        """The command that deploys it."""
        return self.option.label

    @property
    def files(self) -> list[str]:
        """What the flags of that command select."""
        return [Kustomization(path) if self.format is Format.KUSTOMIZATION else str(path) for path in self.paths]

    @property
    def is_eligible(self) -> bool:
        """Whether it may be deployed without being named."""
        path = self.paths[-1]
        is_at_top = len(path.parts) == 1 and self.format <= Format.SKAFFOLD
        is_placed = is_at_top or self.is_combined or any(_has_word(part, _DEPLOYMENT) for part in path.parts[:1])
        return is_placed and not self.doubt and not _has_word(path, _OTHER_PURPOSE)

    @property
    def rank(self) -> tuple[bool, Format, bool, bool]:
        """The lowest is the most likely to be meant for development."""
        path = self.paths[-1]
        is_default = self.is_combined or path.name in (*NAMES, *OVERRIDES, "skaffold.yaml", "default", "base")
        return not self.is_eligible, self.format, not _has_word(path, _DEVELOPMENT), not is_default


def find_candidates(root: Path) -> list[Candidate]:
    """All candidates, the best first."""
    files = [path for path in project_files(root) if path.suffix.lower() in (".yaml", ".yml")]
    charts = {path.parent for path in files if path.name == CHART_FILE}
    # The templates of a chart look like manifests, but cannot be applied without helm.
    files = [path for path in files if charts.isdisjoint(path.parents)]
    kustomizations = {path.parent: peek_mapping(path) for path in files if path.name in KUSTOMIZATIONS}
    found = [
        *_compose_projects(files),
        *(Candidate(Format.SKAFFOLD, (path,)) for path in files if is_skaffold_file(path)),
        *(
            Candidate(
                Format.KUSTOMIZATION, (path,), "only a part" if path.parent.name in ("components", "bases") else ""
            )
            for path, settings in kustomizations.items()
            if settings.get("kind") != "Component"
        ),
        *_manifest_directories([path for path in files if kustomizations.keys().isdisjoint(path.parents)], root),
        *(Candidate(Format.CHART, (path,)) for path in sorted(charts) if charts.isdisjoint(path.parents)),
    ]
    found = [replace(item, paths=tuple(path.relative_to(root) for path in item.paths)) for item in found]
    found = [*_combine_services(found, root), *(_with_subproject(item, root) for item in found)]
    return sorted(found, key=lambda candidate: candidate.rank)


def clear_choice(candidates: Sequence[Candidate]) -> Candidate | None:
    """The first of ``find_candidates``, unless the choice is ambiguous. Pure."""
    best = [item for item in candidates if item.is_eligible and item.rank == candidates[0].rank]
    # A directory that may be one service of several is not chosen, because it would run without the others.
    parts = {path for item in candidates if item.is_combined and item not in best for path in item.paths}
    return best[0] if len(best) == 1 and parts.isdisjoint(best[0].paths) else None


def format_commands(commands: Sequence[str], limit: int = COMMANDS_SHOWN) -> str:
    """Indented lines, each with a line break before it. Pure."""
    rest = [f"(and {len(commands) - limit} more)"] if len(commands) > limit else []
    return "".join(f"\n  {line}" for line in (*commands[:limit], *rest))


def require_choice(problem: str, options: Sequence[Option], prompt: str) -> NoReturn:
    """Raise UnansweredError. Its message lists the commands of the options after ``problem``."""
    commands = format_commands([option.label for option in options])
    raise UnansweredError([Choose(problem + commands, prompt, options[:COMMANDS_SHOWN])])


def _has_word(name: object, pattern: re.Pattern[str]) -> bool:
    return any(map(pattern.fullmatch, words_of(name)))


def _combine_services(candidates: Sequence[Candidate], root: Path) -> Iterator[Candidate]:
    """api/k8s and web/k8s are one application in a repository, but not in a directory that holds repositories."""
    for kind in (Format.MANIFESTS, Format.CHART):
        paths = [path for item in candidates if item.format is kind and not item.doubt for path in item.paths]
        paths = [path for path in paths if _DEPLOYMENT.fullmatch(path.name) and not _has_word(path, _OTHER_PURPOSE)]
        names = [name for path in paths for file in (root / path).glob("*.y*ml") for name in _workload_names(file)]
        built = {path.parent for path in paths if find_dockerfile(root / path.parent, None).is_file()}
        # Workloads with the same name would overwrite each other, so their directories must be alternatives.
        if len(built) > 1 and len(names) == len({*names}):
            doubt = "" if (root / ".git").exists() else "if these are one application"
            yield Candidate(kind, tuple(paths), doubt, is_combined=True)


def _with_subproject(candidate: Candidate, root: Path) -> Candidate:
    """Dockerfiles are matched with images in the working directory, so the command changes to it."""
    path, *others = candidate.paths
    if others or candidate.is_eligible or candidate.format <= Format.SKAFFOLD:
        return candidate
    homes = (parent for parent in (path, *path.parents) if find_dockerfile(root / parent, None).is_file())
    return replace(candidate, subproject=next(homes, Path()))


def _compose_projects(files: Sequence[Path]) -> Iterator[Candidate]:
    """A file extends the main file of its directory if a service has no image, or needs one of that file."""
    complete = {path: verdict for path in files if (verdict := _is_complete_project(path)) is not None}
    for path, is_complete in complete.items():
        siblings = [other for other in complete if other.parent == path.parent and other != path]
        bases = [other for other in siblings if other.name in NAMES or {"base", "common"} & {*words_of(other.name)}]
        if path.name in NAMES:
            yield Candidate(Format.COMPOSE, (path, *[other for other in siblings if other.name in OVERRIDES][:1]))
        elif is_complete and path.name not in OVERRIDES:
            yield Candidate(Format.COMPOSE, (path,))
        elif path.name not in OVERRIDES:
            yield Candidate(Format.COMPOSE, (*bases[:1], path), "" if bases else "incomplete or invalid")


def _is_complete_project(path: Path) -> bool | None:
    """Whether a Compose file can run by itself; None for other files, also those that have services."""
    document = peek_mapping(path, "services|include")
    services = document.get("services")
    if not isinstance(services, dict):
        return "include" in document if has_compose_name(path) else None
    has_image = [isinstance(item, dict) and bool({"image", "build", "extends"} & {*item}) for item in services.values()]
    needed = (item.get("depends_on") for item in services.values() if isinstance(item, dict))
    has_all = all(str(name) in services for names in needed if isinstance(names, list | dict) for name in names)
    keys = {key for key in document if not str(key).startswith("x-")}
    is_compose = keys <= {"version", "name", "include", "services", "volumes", "networks", "secrets", "configs"}
    is_complete = all(has_image) and (has_all or "include" in document)
    return is_complete if has_compose_name(path) or (is_compose and any(has_image)) else None


def _manifest_directories(files: Sequence[Path], root: Path) -> Iterator[Candidate]:
    """Directories such as k8s/api and k8s/db are one candidate, unless they are variants of the same workloads."""
    workloads: dict[Path, list[str]] = defaultdict(list)
    for path in filter(is_manifest, files):
        workloads[path.parent] += _workload_names(path)
    groups: dict[Path, list[Path]] = defaultdict(list)
    for directory in workloads:
        relative = directory.relative_to(root)
        places = (path for path in (relative, *relative.parents[:-1]) if _KUBERNETES.fullmatch(path.name))
        is_variant = _has_word(relative, _OTHER_PURPOSE)
        groups[relative if is_variant else [relative, *places][-1]].append(directory)
    for directories in groups.values():
        names = [name for directory in directories for name in workloads[directory]]
        if names and len(names) == len({*names}):
            yield Candidate(Format.MANIFESTS, tuple(directories))
            continue
        for directory in directories:
            if own := workloads[directory]:
                doubt = "has variants of a workload: select files with -f" if len(own) > len({*own}) else ""
                yield Candidate(Format.MANIFESTS, (directory,), doubt)


def _workload_names(path: Path) -> list[str]:
    objects = (item for item in peek_documents(path, "containers") if isinstance(item, dict) and "kind" in item)
    named = (item for item in objects if isinstance(item.get("metadata"), dict) and template_of(item))
    return [f"{item['kind']}/{item['metadata'].get('name')}" for item in named]
