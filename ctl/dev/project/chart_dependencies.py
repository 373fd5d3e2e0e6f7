"""Reads a Helm chart's dependencies, and checks whether its lock file is up to date."""

import hashlib
import json
import tarfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.codec import DecodeError, yaml_documents
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import CHART_FILE
from knarr.ctl.dev.project.discovery.files import peek_mapping
from knarr.ctl.lib.console.text_files import read_text

DEPENDENCY_FILES = (CHART_FILE, "requirements.yaml")
LOCK_FILES = ("Chart.lock", "requirements.lock")
_OPTIONAL_FIELDS = ("condition", "tags", "enabled", "import-values", "alias")
"""The optional fields of a chart dependency, in the order in which Helm hashes them."""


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
    """Return the dependencies from the first file in ``names`` that declares any."""
    items = _read_file(chart, names).get("dependencies", ())
    return [_parse_dependency(item) for item in items]


def is_lock_outdated(chart: Path, repository_urls: Mapping[str, str]) -> bool:
    """Return whether a chart has a lock file that no longer matches its dependencies.

    ``repository_urls`` maps the names of the user's Helm repositories to their URLs.
    """
    if not any((chart / name).is_file() for name in LOCK_FILES):
        return False
    lock = _read_file(chart, LOCK_FILES)
    locked = lock.get("dependencies", ())
    declared = _read_file(chart, DEPENDENCY_FILES).get("dependencies", ())
    if lock.get("digest") not in _valid_digests(declared, locked, repository_urls):
        return True
    return any(_has_new_version(chart, _parse_dependency(item)) for item in locked)


def read_archive(path: Path) -> dict[str, bytes]:
    """Return the content of each file in a tar archive, or an empty dict if the archive cannot be read."""
    files = {}
    try:
        with tarfile.open(path) as archive:
            for member in archive:
                file = archive.extractfile(member)
                if file:
                    files[member.name] = file.read()
    except (OSError, EOFError, tarfile.TarError):
        return {}
    return files


def _read_file(chart: Path, names: Sequence[str]) -> Document:
    """Parse the first file in ``names`` that declares dependencies. Skip invalid files, which Helm reports later."""
    for name in names:
        path = chart / name
        if not path.is_file():
            continue
        with suppress(DecodeError, LookupError, TypeError):
            document: Document = yaml_documents(read_text(path), [])[0]
            items = document["dependencies"]
            if items and all(isinstance(item, dict) for item in items):
                return document
    return {}


def _parse_dependency(item: Document) -> Dependency:
    values = [str(item.get(key) or "") for key in Dependency._fields]
    return Dependency(*values)


def _has_new_version(chart: Path, locked: Dependency) -> bool:
    """Whether a local dependency no longer has its locked version."""
    source = locked.directory(chart)
    if not source:
        return False
    metadata = peek_mapping(source / CHART_FILE)
    return str(metadata.get("version")) != locked.version


def _valid_digests(
    declared: Sequence[Document], locked: Sequence[Document], repository_urls: Mapping[str, str]
) -> list[str]:
    """Return the lock file digests that Helm accepts, in the current format and the Helm 2 format."""
    as_written = [_hashed_fields(item, {}) for item in declared]
    with_urls = [_hashed_fields(item, repository_urls) for item in declared]
    exact = [_hashed_fields(item, {}) for item in locked]
    return [_digest([with_urls, exact]), _digest({"dependencies": as_written})]


def _hashed_fields(item: Document, repository_urls: Mapping[str, str]) -> Document:
    """Return a dependency in the form that Helm serializes to compute the lock file digest."""
    name, version, repository, _ = _parse_dependency(item)
    for prefix in ("@", "alias:"):
        if repository.startswith(prefix):
            repository = repository_urls.get(repository.removeprefix(prefix), repository)
    fields: Document = {"name": name}
    if version:
        fields["version"] = version
    fields["repository"] = repository
    for key in _OPTIONAL_FIELDS:
        if item.get(key):
            # Go sorts the keys of the mappings that import-values may have.
            fields[key] = json.loads(json.dumps(item[key], sort_keys=True, default=str))
    return fields


def _digest(value: object) -> str:
    """Return the SHA-256 digest of ``value``, serialized as Go's JSON encoder would."""
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    for character in "<>&":
        text = text.replace(character, f"\\u{ord(character):04x}")
    return "sha256:" + hashlib.sha256(text.encode()).hexdigest()
