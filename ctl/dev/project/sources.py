"""Finds and reads the manifests and charts of an application, and lists the files to watch."""

import os
from collections.abc import Sequence
from dataclasses import replace
from os.path import relpath
from pathlib import Path

from knarr.ctl.client.objects.charts import CHART_FILE, Release, is_chart
from knarr.ctl.client.objects.manifests import HEAD_BYTES, Kustomization, has_objects, manifest_paths
from knarr.ctl.dev.project.charts import Objects, read_releases
from knarr.ctl.dev.project.custom_kinds import read_objects
from knarr.ctl.dev.project.discovery.files import is_manifest, is_other_configuration
from knarr.ctl.dev.project.documents import name_empty_images
from knarr.ctl.dev.project.placeholders import ask_for_value, set_flag
from knarr.ctl.dev.project.questions import EnterVariable, UnansweredError, option_for, require_choice
from knarr.ctl.lib.console.text_files import SUFFIXES
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.kustomize.files import NAMES as KUSTOMIZATIONS
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.rules import FILES_WITH_OBJECTS

MANIFEST_DIRECTORIES = ("k8s", "kubernetes", "manifests", "deploy")
CHART_DIRECTORIES = ("chart", "charts", "helm", *MANIFEST_DIRECTORIES)
MANIFEST_BYTES_MAX = 32 << 20


def find_manifests(directory: Path, sources: set[Path]) -> list[str]:
    """Return the manifests, kustomization or chart found in the default locations.

    Paths at which a new file would change the result are added to ``sources``.
    """
    subdirectories = [directory / name for name in MANIFEST_DIRECTORIES]
    for candidate in (directory, *subdirectories):
        sources.update(candidate / name for name in (*KUSTOMIZATIONS, FILES_WITH_OBJECTS))
        if any((candidate / name).is_file() for name in KUSTOMIZATIONS):
            return [Kustomization(candidate)]
        if candidate != directory and _files_with_objects(candidate):
            return [str(candidate)]
    files = [str(path) for path in _files_with_objects(directory) if not _is_data(path)]
    return files or find_charts(directory)


def _files_with_objects(directory: Path) -> list[Path]:
    """Return the manifest files in a directory.

    An unreadable file raises CtlError or OSError, because skipping it would delete its objects from the cluster.
    """
    if not directory.is_dir():
        return []
    paths = sorted(directory.iterdir())
    for path in paths:
        may_be_manifest = path.suffix.lower() in SUFFIXES and path.is_file()
        if may_be_manifest and not os.access(path, os.R_OK, effective_ids=True):
            fail(f"cannot read {path}, which may be a manifest: change its permissions, or select the files with -f")
    return [path for path in paths if is_manifest(path)]


def find_charts(directory: Path) -> list[str]:
    """Search the default locations for a Helm chart. Raises CtlError if several charts are found."""
    if is_chart(directory):
        return [str(directory)]
    charts = []
    for name in CHART_DIRECTORIES:
        parent = directory / name
        if is_chart(parent):
            charts.append(parent)
        else:
            charts += sorted(file.parent for file in parent.glob(f"*/{CHART_FILE}"))
    names = [str(chart.relative_to(directory)) for chart in charts]
    if len(names) > 1:
        names.sort(key=lambda name: Path(name).name != directory.name)
        has_default = Path(names[0]).name == directory.name
        flags = [("-f", name) for name in names]
        options = [option_for(flag) for flag in flags]
        options.append(option_for(*flags, note="all of them"))
        problem = "which Helm chart is the application? Choose one:"
        require_choice(problem, options, "Which Helm chart should run?", has_default)
    return names


def read_documents(names: Sequence[str], release: Release, sources: set[Path]) -> Objects:
    """Read manifests and render charts. Return their objects and a Helm release for each chart. Raises CtlError."""
    charts = [name for name in names if not isinstance(name, Kustomization) and is_chart(Path(name))]
    files = [file for name in names if name not in charts for file in _without_data(name, sources)]
    if not files and not charts:
        fail(f"no objects in {', '.join(names)}")
    documents = read_objects(files, sources) if files else []
    name_empty_images(documents)
    releases = [replace(release, chart=chart) for chart in charts]
    try:
        rendered = read_releases(releases, sources)
    except CtlError as err:
        questions = _find_required_values(releases, err)
        if questions:
            raise UnansweredError(questions) from err
        _require_values_file(releases, err)
        raise
    return Objects(documents + rendered.documents, rendered.releases)


def _require_values_file(releases: Sequence[Release], error: CtlError) -> None:
    """Raise UnansweredError if a chart has only files like values-dev.yaml and the user has selected none."""
    for release in releases:
        files = sorted(Path(release.chart).glob("values*.y*ml"))
        has_values = release.files() or any(file.name == "values.yaml" for file in files)
        if files and not has_values:
            options = [option_for(("--values", relpath(file))) for file in files]
            problem = f"{error}\nThe chart has no values.yaml. Choose its values:"
            require_choice(problem, options, "Which values should the chart have?")


def _find_required_values(releases: Sequence[Release], error: CtlError) -> list[EnterVariable]:
    """Return a question for each required Helm value that is not set.

    Helm reports only the first missing value, so the charts are rendered repeatedly with dummy values.
    """
    questions: dict[str, EnterVariable] = {}
    while True:
        reported = (ask_for_value(str(error), release.chart) for release in releases)
        question = next(filter(None, reported), None)
        if not question or question.name in questions:
            break
        questions[question.name] = question
        flags = [set_flag(key, "trial") for key in questions]
        trials = [replace(release, flags=[*release.flags, *flags]) for release in releases]
        try:
            read_releases(trials, set())
            break
        except CtlError as err:
            error = err
    return list(questions.values())


def _without_data(name: str, sources: set[Path]) -> list[str]:
    """Expand a directory into its manifest files, skipping large data files and other tools' configuration."""
    if isinstance(name, Kustomization) or "://" in name or Path(name).is_file():
        return [name]
    sources.add(Path(name))
    paths = manifest_paths(Path(name))
    return [str(path) for path in paths if not _is_data(path) and not is_other_configuration(path)]


def _is_data(path: Path) -> bool:
    size = path.stat().st_size if path.is_file() else 0
    is_data = size > MANIFEST_BYTES_MAX or (size > HEAD_BYTES and not has_objects(path))
    if is_data:
        warn(f"{path} is skipped, because it is too large for a manifest. To deploy it, specify it with -f")
    return is_data
