"""Previews an application's Helm releases, to find their images, and lists the files to watch."""

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import (
    CHART_FILE,
    NO_CLUSTER,
    ChartError,
    Release,
    in_namespace,
    is_chart,
    preview,
    with_name,
)
from knarr.ctl.client.objects.manifests import Rendered, read_manifests
from knarr.ctl.dev.project.addons import is_optional
from knarr.ctl.dev.project.chart_dependencies import DEPENDENCY_FILES, LOCK_FILES
from knarr.ctl.dev.project.documents import (
    CHART,
    OMITTED,
    SWITCH,
    UNKNOWN_KIND,
    add_metadata,
    group_of,
    is_custom,
    key_of,
    name_empty_images,
)
from knarr.ctl.dev.project.examples import file_not_found
from knarr.ctl.dev.project.placeholders import find_enabling_value, find_own_templates, read_templates
from knarr.ctl.dev.project.shapes import find_malformed
from knarr.ctl.dev.project.subcharts import completed_copy, local_subcharts, refresh_subcharts
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.watch.rules import ALL_FILES

CHART_FILES = (*DEPENDENCY_FILES, *LOCK_FILES, "values.yaml", "values.schema.json", ".helmignore")
CHART_SUBDIRECTORIES = ("templates", "charts", "crds", "files")


class PreviewError(ChartError):
    """Raised when a Helm release cannot be rendered. ``namespace`` is the release's namespace."""

    def __init__(self, message: str, namespace: str) -> None:
        super().__init__(message)
        self.namespace = namespace


class Objects(NamedTuple):
    """The objects and Helm releases to deploy. ``documents`` includes a preview of each release's objects."""

    documents: list[Document]
    releases: list[Release]


class Preview(NamedTuple):
    """A rendered chart, split into CRDs, regular objects, and objects of unknown kinds."""

    definitions: list[Document]
    objects: list[Document]
    unknown: list[Document]


def read_releases(releases: Sequence[Release], sources: set[Path]) -> Objects:
    """Fill in missing release names, and render a preview of each Helm release. Raises CtlError.

    Objects in a chart's crds/ directory are treated as plain manifests, because ``helm upgrade`` ignores them.
    """
    for release in releases:
        sources.update(sources_of(release))
    named = [with_name(release) for release in releases]
    documents: list[Document] = []
    for number, release in enumerate(named, 1):
        if any((other.namespace, other.name) == (release.namespace, release.name) for other in named[number:]):
            fail(f"two Helm releases are named {release.name}: omit --release, or give each chart its own name")
        try:
            with _with_subcharts(release) as complete:
                definitions, objects, unknown = preview_objects(complete, str(number))
        except ChartError as err:
            missing = [file for file in release.files() if not os.path.lexists(file)]
            if missing:
                problem = f"the values file {missing[0]} does not exist: create it, or correct the path after --values"
                raise ChartError(problem) from file_not_found(missing[0])
            raise PreviewError(str(err), release.namespace) from err
        documents += definitions + objects + unknown
    return Objects(documents, named)


@contextmanager
def _with_subcharts(release: Release) -> Iterator[Release]:
    """Yield the release with its subcharts up to date. A dry run uses a copy, to leave the project unchanged."""
    if not _is_directory(release):
        yield release
        return
    chart = Path(release.chart)
    is_dry_run = release.kubeconfig == NO_CLUSTER
    refresh_subcharts(chart, may_change=release.updates_dependencies and not is_dry_run)
    if not is_dry_run or not release.updates_dependencies:
        yield release
        return
    with completed_copy(chart) as complete:
        yield release if complete == chart else replace(release, chart=str(complete))


def preview_objects(release: Release, number: str) -> Preview:
    """Render a release, and annotate its objects with ``number`` to identify the release. Raises CtlError."""
    definitions, objects = preview(release)
    if definitions:
        text = Rendered(f"the CRDs of {release.chart}", "\n".join(map(json.dumps, definitions)))
        manifests = read_manifests([text], validation="warn")
        definitions = [manifest.known_fields() for manifest in manifests]
    for problem in filter(None, map(find_malformed, objects)):
        fail(f"error validating the chart {release.chart}: {problem}")
    require_types(objects, release)
    name_empty_images(objects)
    for document in objects:
        add_metadata(document, "annotations", CHART, number)
    unknown = [document for document in objects if not in_namespace([document], release.namespace)]
    for document in unknown:
        add_metadata(document, "annotations", UNKNOWN_KIND, "")
    foreign = [document for document in objects if is_custom(document["apiVersion"]) or document in unknown]
    templates = read_templates(Path(release.chart)) if foreign else []
    for document in foreign:
        kind = document["kind"]
        if switch := find_enabling_value(templates, kind):
            add_metadata(document, "annotations", SWITCH, switch)
        if is_optional(group_of(document["apiVersion"]), kind) and find_own_templates(templates, kind):
            add_metadata(document, "annotations", OMITTED, "true")
    return Preview(definitions, in_namespace(objects, release.namespace), unknown)


def require_types(documents: Sequence[Document], release: Release) -> None:
    """Raise CtlError if a field of an object of a known kind has the wrong type."""
    for document in in_namespace(documents, release.namespace):
        try:
            from_json(document, unknown=[])
        except DecodeError as err:
            fail(f"error validating {key_of(document)} of the chart {release.chart}: {err}")


def sources_of(release: Release) -> list[Path]:
    """Return the local paths and patterns to watch for changes to a Helm release."""
    chart = Path(release.chart)
    sources = release.files()
    if is_chart(chart):
        subcharts = local_subcharts(chart) if _is_directory(release) else []
        for path in (chart, *subcharts):
            sources += _chart_sources(path)
    return sources


def _is_directory(release: Release) -> bool:
    return not release.repo and Path(release.chart, CHART_FILE).is_file()


def _chart_sources(chart: Path) -> list[Path]:
    """Return the paths to watch for a chart. Normally this is every file, because templates can read any file.

    If the chart shares a directory with source code, only the standard chart files are watched, so that editing the
    code does not reload the chart.
    """
    if chart.is_file():
        return [chart]
    is_project_root = Path.cwd().is_relative_to(chart.resolve())
    if is_project_root or find_dockerfile(chart, None).is_file():
        files = [chart / name for name in CHART_FILES]
        trees = [chart / name / ALL_FILES for name in CHART_SUBDIRECTORIES]
        return files + trees
    return [chart / ALL_FILES]
