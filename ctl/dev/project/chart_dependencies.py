"""Reads a Helm chart's dependencies and their archives."""

import gzip
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import IO, NamedTuple, cast

from knarr.ctl.client.objects.charts import CHART_FILE
from knarr.ctl.dev.project.discovery.files import peek_mapping
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import FILE, BadArchive
from knarr.trees.tar_reader import chunks_of, read_tar

DEPENDENCY_FILES = (CHART_FILE, "requirements.yaml")
LOCK_FILES = ("Chart.lock", "requirements.lock")


class Dependency(NamedTuple):
    """One entry in a Helm chart's ``dependencies`` list. In a lock file, ``version`` is an exact version."""

    name: str
    version: str
    repository: str
    alias: str

    def directory(self, chart: Path) -> Path | None:
        """Return the chart directory of a ``file://`` dependency, or None if there is no such local chart."""
        if not self.repository.startswith("file://"):
            return None
        path = chart / self.repository.removeprefix("file://")
        return path.resolve() if (path / CHART_FILE).is_file() else None


def read_dependencies(chart: Path, names: Sequence[str]) -> list[Dependency]:
    """Return the dependencies from the first file in ``names`` that declares any.

    An invalid file is skipped, because Helm reports it later.
    """
    for name in names:
        items = peek_mapping(chart / name).get("dependencies")
        if items and isinstance(items, list) and all(isinstance(item, dict) for item in items):
            return [Dependency(*(str(item.get(key) or "") for key in Dependency._fields)) for item in items]
    return []


def read_archive(path: Path) -> dict[str, bytes]:
    """Return the content of each file in a packaged chart, or an empty dict if the archive cannot be read."""
    try:
        with gzip.open(path) as file:
            entries = read_tar(ChunkReader(chunks_of(cast(IO[bytes], file))))
            return {entry.name: b"".join(entry.content) for entry in entries if entry.type == FILE}
    except OSError, EOFError, zlib.error, BadArchive:
        return {}
