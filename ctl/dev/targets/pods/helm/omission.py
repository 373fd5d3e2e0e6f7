"""Leaves out a chart's optional objects when the cluster lacks their CRDs.

Helm refuses to render objects of unknown kinds, so it is given a temporary copy of the chart with those templates
emptied. The files are not deleted, because other templates may include them.
"""

import gzip
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.dev.project.chart_dependencies import read_archive
from knarr.ctl.dev.project.custom_kinds import served_versions
from knarr.ctl.dev.project.documents import OMITTED, group_of, value_at
from knarr.ctl.dev.project.placeholders import find_own_templates, read_templates
from knarr.trees.entry import Entry
from knarr.trees.pack import pack


@contextmanager
def without_omitted(release: Release, objects: Sequence[Document]) -> Iterator[Release]:
    """Yield the release, using a temporary chart if optional objects of unserved kinds must be left out."""
    kinds = set()
    for document in objects:
        may_omit = value_at(document, "metadata", "annotations", OMITTED)
        if may_omit and not served_versions(group_of(document["apiVersion"]), document["kind"]):
            kinds.add(document["kind"])
    templates = [path for kind in kinds for path in find_own_templates(read_templates(Path(release.chart)), kind)]
    if not templates:
        yield release
        return
    with tempfile.TemporaryDirectory(prefix="knarr-chart-") as scratch:
        copy = Path(scratch, "chart")
        ignore = shutil.ignore_patterns(".git", ".venv", "node_modules")
        shutil.copytree(release.chart, copy, ignore=ignore)
        for template in templates:
            _empty(copy / template.relative_to(release.chart))
        yield replace(release, chart=str(copy))


def _empty(template: Path) -> None:
    """Remove the content of a template file, which may be inside the archive of a subchart."""
    archive = next((parent for parent in template.parents if parent.is_file()), None)
    if not archive:
        template.unlink()  # it may be read-only
        template.touch()
        return
    files = read_archive(archive) | {str(template.relative_to(archive)): b""}
    archive.unlink()
    entries = (Entry(name, size=len(content), content=[content]) for name, content in files.items())
    archive.write_bytes(gzip.compress(b"".join(pack(entries))))
