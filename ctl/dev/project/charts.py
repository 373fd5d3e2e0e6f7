"""Previews the Helm releases of an application, to find their images, and lists the files to watch for them."""

import json
from collections.abc import Sequence
from pathlib import Path

from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.kinds import KINDS, UnknownKind, by_kind
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import (
    CHART_FILE,
    NO_CLUSTER,
    Preview,
    Release,
    in_namespace,
    is_chart,
    preview,
    with_name,
)
from knarr.ctl.client.objects.manifests import Rendered, read_manifests
from knarr.ctl.dev.project.documents import CHART, add_metadata, key_of
from knarr.ctl.dev.project.subcharts import DEPENDENCY_FILES, LOCK_FILES, local_subcharts, refresh_subcharts
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.rules import ALL_FILES

CHART_FILES = (*DEPENDENCY_FILES, *LOCK_FILES, "values.yaml", "values.schema.json", ".helmignore")
CHART_SUBDIRECTORIES = ("templates", "charts", "crds", "files")


def read_releases(releases: Sequence[Release], sources: set[Path]) -> tuple[list[Document], list[Release]]:
    """The objects of all releases, and the releases with their names. Raises CtlError.

    The objects of crds/ do not get ``CHART``. They are applied like manifests, because an upgrade ignores them.
    """
    sources.update(path for release in releases for path in sources_of(release))
    named = [*map(with_name, releases)]
    documents: list[Document] = []
    for number, release in enumerate(named, 1):
        if any((other.namespace, other.name) == (release.namespace, release.name) for other in named[number:]):
            fail(f"two Helm releases are named {release.name}: omit --release, or give each chart its own name")
        if _is_directory(release):  # a dry run changes no files
            refresh_subcharts(Path(release.chart), release.kubeconfig != NO_CLUSTER and release.updates_dependencies)
        definitions, objects = preview_objects(release, str(number))
        documents += definitions + objects
    return documents, named


def preview_objects(release: Release, number: str) -> Preview:
    """The objects of a named release, whose value of ``CHART`` is ``number``. Raises CtlError."""
    definitions, objects = preview(release)
    if definitions:
        text = Rendered(f"the CRDs of {release.chart}", "\n".join(map(json.dumps, definitions)))
        definitions = [manifest.known_fields() for manifest in read_manifests([text], validation="warn")]
    require_types(objects, release)
    _warn_about_versions(objects, release)
    objects = in_namespace(objects, release.namespace)  # helm reports unknown kinds
    for document in objects:
        add_metadata(document, "annotations", CHART, number)
    return Preview(definitions, objects)


def require_types(documents: Sequence[Document], release: Release) -> None:
    """Raise CtlError if a field of an object of a known kind has the wrong type."""
    for document in in_namespace(documents, release.namespace):
        try:
            from_json(document, unknown=[])
        except DecodeError as err:
            fail(f"error validating {key_of(document)} of the chart {release.chart}: {err}")


def _warn_about_versions(documents: Sequence[Document], release: Release) -> None:
    """For a version that Kubernetes has removed, helm only suggests installing CRDs."""
    groups = {kind.group for kind in KINDS} | {"extensions"}
    for document in (item for item in documents if item["apiVersion"].rpartition("/")[0] in groups):
        try:
            by_kind(document["apiVersion"], document["kind"])
        except UnknownKind as err:
            warn(f"{key_of(document)} of the chart {release.chart}: {err}")


def sources_of(release: Release) -> list[Path]:
    """The local files of a release, in the format of ``reload_rules``."""
    chart = Path(release.chart)
    charts = [chart, *local_subcharts(chart)] if _is_directory(release) else [*filter(is_chart, [chart])]
    return [*release.files(), *(path for item in charts for path in _chart_sources(item))]


def _is_directory(release: Release) -> bool:
    return not release.repo and Path(release.chart, CHART_FILE).is_file()


def _chart_sources(chart: Path) -> list[Path]:
    """Templates can read any file of a chart. But if it shares its directory with the code, that must not reload it."""
    if chart.is_file():
        return [chart]
    if Path.cwd().is_relative_to(chart.resolve()) or find_dockerfile(chart, None).is_file():
        return [*(chart / name for name in CHART_FILES), *(chart / name / ALL_FILES for name in CHART_SUBDIRECTORIES)]
    return [chart / ALL_FILES]
