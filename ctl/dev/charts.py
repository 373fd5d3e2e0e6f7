"""Previews the Helm releases of an application, to find their images, and lists the files to watch for them."""

from collections.abc import Sequence
from pathlib import Path

from ctl.client.objects.charts import CHART_FILE, Release, is_chart, read_chart
from ctl.dev.workloads import CHART, add_metadata
from ctl.projects.build.context import find_dockerfile
from ctl.projects.compose.progress import warn
from ctl.projects.compose.schema import Data
from ctl.projects.watch.rules import ALL_FILES

CHART_FILES = (CHART_FILE, "Chart.lock", "values.yaml", "values.schema.json", ".helmignore")
CHART_SUBDIRECTORIES = ("templates", "charts", "crds", "files")


def read_releases(releases: Sequence[Release], sources: set[Path]) -> tuple[list[Data], list[Release]]:
    """The objects of all releases, and the releases with their names. Raises CtlError."""
    documents = []
    for number, release in enumerate(releases, 1):
        sources.update(_sources(release))
        for document in read_chart(Path(release.chart), release, warn):
            add_metadata(document, "annotations", CHART, str(number))
            documents.append(document)
    return documents, [*releases]


def _sources(release: Release) -> list[Path]:
    names = [flag.removeprefix("--values=") for flag in release.flags if flag.startswith("--values=")]
    names += [flag.rpartition("=")[2] for flag in release.flags if flag.startswith("--set-file=")]
    files = [Path(name) for name in names if "://" not in name]
    return files + _chart_sources(Path(release.chart)) if is_chart(Path(release.chart)) else files


def _chart_sources(chart: Path) -> list[Path]:
    """Templates can read any file of a chart. But if it shares its directory with the code, that must not reload it."""
    if chart.is_file():
        return [chart]
    if Path.cwd().is_relative_to(chart.resolve()) or find_dockerfile(chart, None).is_file():
        return [*(chart / name for name in CHART_FILES), *(chart / name / ALL_FILES for name in CHART_SUBDIRECTORIES)]
    return [chart / ALL_FILES]
