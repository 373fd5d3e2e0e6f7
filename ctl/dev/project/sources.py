"""Finds and reads the manifests and charts of an application, and lists the files that must be watched for them."""

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import CHART_FILE, Release, is_chart
from knarr.ctl.client.objects.manifests import HEAD_BYTES, Kustomization, has_objects, manifest_paths, read_manifests
from knarr.ctl.dev.project.charts import read_releases
from knarr.ctl.dev.project.discovery.candidates import require_choice
from knarr.ctl.dev.project.discovery.files import is_manifest, is_other_configuration
from knarr.ctl.dev.project.placeholders import ask_for_value, set_flag
from knarr.ctl.dev.project.questions import EnterVariable, UnansweredError, option_for
from knarr.ctl.lib.console.text_files import SUFFIXES
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.kustomize.files import NAMES as KUSTOMIZATIONS
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.rules import FILES_WITH_OBJECTS

MANIFEST_DIRECTORIES = ("k8s", "kubernetes", "manifests", "deploy")
CHART_DIRECTORIES = ("chart", "charts", "helm", *MANIFEST_DIRECTORIES)
MANIFEST_BYTES_MAX = 32 << 20


def find_manifests(directory: Path, sources: set[Path]) -> list[str]:
    """What is in the usual places, if anything. ``sources`` receives the places where files would change that."""
    for candidate in (directory, *(directory / name for name in MANIFEST_DIRECTORIES)):
        sources.update(candidate / name for name in (*KUSTOMIZATIONS, FILES_WITH_OBJECTS))
        if any((candidate / name).is_file() for name in KUSTOMIZATIONS):
            return [Kustomization(candidate)]
        if candidate != directory and _files_with_objects(candidate):
            return [str(candidate)]
    return [str(path) for path in _files_with_objects(directory) if not _is_data(path)] or find_charts(directory)


def _files_with_objects(directory: Path) -> list[Path]:
    """Raises CtlError or OSError for what cannot be read, because its objects would be deleted from the cluster."""
    paths = sorted(directory.iterdir()) if directory.is_dir() else []
    for path in paths:
        if path.suffix.lower() in SUFFIXES and path.is_file() and not os.access(path, os.R_OK, effective_ids=True):
            fail(f"cannot read {path}, which may be a manifest: change its permissions, or select the files with -f")
    return [*filter(is_manifest, paths)]


def find_charts(directory: Path) -> list[str]:
    """The chart in one of the usual places, if there is one. Raises CtlError if there are several."""
    if is_chart(directory):
        return [str(directory)]
    charts = []
    for parent in (directory / name for name in CHART_DIRECTORIES):
        charts += [parent] if is_chart(parent) else sorted(file.parent for file in parent.glob(f"*/{CHART_FILE}"))
    names = [str(chart.relative_to(directory)) for chart in charts]
    if len(names) > 1:
        names.sort(key=lambda name: Path(name).name != directory.name)  # the first is the default answer
        options = [option_for(("-f", name)) for name in names]
        options.append(option_for(*(("-f", name) for name in names), note="all of them"))
        require_choice("which Helm chart is the application? Choose one:", options, "Which Helm chart should run?")
    return names


def read_documents(names: Sequence[str], release: Release, sources: set[Path]) -> tuple[list[Document], list[Release]]:
    """The objects of manifests and charts, and the release of each chart. Raises CtlError."""
    charts = [name for name in names if not isinstance(name, Kustomization) and is_chart(Path(name))]
    files = [file for name in names if name not in charts for file in _without_data(name, sources)]
    if not files and not charts:
        fail(f"no objects in {', '.join(names)}")
    documents = [manifest.document for manifest in read_manifests(files, sources=sources)] if files else []
    releases = [replace(release, chart=chart) for chart in charts]
    try:
        rendered, releases = read_releases(releases, sources)
    except CtlError as err:
        if questions := _find_required_values(releases, str(err)):
            raise UnansweredError(questions) from err
        raise
    return documents + rendered, releases


def _find_required_values(releases: Sequence[Release], error: str) -> list[EnterVariable]:
    """helm reports only the first value that is missing, so each gets a trial value until there is no other."""
    questions: dict[str, EnterVariable] = {}
    while True:
        question = next(filter(None, (ask_for_value(error, release.chart) for release in releases)), None)
        if question is None or question.name in questions:
            return [*questions.values()]
        questions[question.name] = question
        trials = [set_flag(key, "trial") for key in questions]
        try:
            read_releases([replace(release, flags=[*release.flags, *trials]) for release in releases], set())
            error = ""
        except CtlError as err:
            error = str(err)


def _without_data(name: str, sources: set[Path]) -> list[str]:
    """The files that ``ctl apply`` reads for a name, except for a directory's data and other tools' files."""
    if isinstance(name, Kustomization) or "://" in name or Path(name).is_file():
        return [name]
    sources.add(Path(name))
    return [str(path) for path in manifest_paths(Path(name)) if not (_is_data(path) or is_other_configuration(path))]


def _is_data(path: Path) -> bool:
    size = path.stat().st_size if path.is_file() else 0
    if is_data := size > MANIFEST_BYTES_MAX or (size > HEAD_BYTES and not has_objects(path)):
        warn(f"{path} is skipped, because it is too large for a manifest. To deploy it, specify it with -f")
    return is_data
