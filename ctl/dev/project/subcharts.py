"""Keeps a chart's directory charts/ equal to what its dependencies are now.

helm deploys whatever is in that directory, and checks only the names. So an edited or newly versioned subchart would
keep its old content. A dependency in a local directory is packaged again if it differs, which needs no network. Others
are downloaded by helm if charts/ lacks the version that Chart.yaml or Chart.lock names. If that fails, or if the
files must not be changed, a warning names the outdated subchart.
"""

import json
import re
import shlex
import shutil
import tarfile
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from os.path import relpath
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.codec import DecodeError, yaml_documents
from knarr.ctl.client.helm.program import HelmError, run_helm
from knarr.ctl.client.objects.charts import CHART_FILE, NO_CLUSTER
from knarr.ctl.dev.project.discovery.files import peek_mapping
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.progress import report_progress, warn

DEPENDENCY_FILES = (CHART_FILE, "requirements.yaml")
LOCK_FILES = ("Chart.lock", "requirements.lock")
_OUTDATED_LOCK = re.compile("out of sync|does not satisfy the constraint")


class Dependency(NamedTuple):
    """An item of ``dependencies``. In a lock file, ``version`` is exact."""

    name: str
    version: str
    repository: str

    def directory(self, chart: Path) -> Path | None:
        """Where its source is, if that is a local chart."""
        path = chart / self.repository.removeprefix("file://")
        return path.resolve() if self.repository.startswith("file://") and (path / CHART_FILE).is_file() else None


def local_subcharts(chart: Path) -> list[Path]:
    """The directories of a chart's local dependencies and linked subcharts, each after those that it needs."""
    found: list[Path] = []
    visited = {chart.resolve()}

    def visit(parent: Path) -> None:
        declared = (item.directory(parent) for item in _read_dependencies(parent, DEPENDENCY_FILES))
        linked = (path.resolve() for path in sorted(parent.glob("charts/*")) if path.is_symlink() and path.is_dir())
        for directory in (*filter(None, declared), *linked):
            if directory not in visited:
                visited.add(directory)
                visit(directory)
                found.append(directory)

    visit(chart)
    return found


def refresh_subcharts(chart: Path, may_change: bool) -> None:
    """Bring charts/ up to date, also in local dependencies; or else warn. Raises CtlError if one stays missing."""
    for directory in (*local_subcharts(chart), chart):
        dependencies = _read_dependencies(directory, DEPENDENCY_FILES)
        for dependency in dependencies:
            is_only = all(
                item.repository == dependency.repository for item in dependencies if item.name == dependency.name
            )
            _package(directory, dependency, may_change, replaces_versions=is_only)
        if dependencies:
            _download(directory, may_change)
        for archive in _unlisted_archives(directory, dependencies):
            warn(f"{relpath(archive)} is still deployed, although {CHART_FILE} no longer lists it: delete that file")


def _package(chart: Path, dependency: Dependency, may_change: bool, replaces_versions: bool) -> None:
    """Package a local dependency, as ``helm dependency build`` would."""
    source = dependency.directory(chart)
    existing = _archives_of(chart, dependency.name)
    if not source or (chart / "charts" / dependency.name).is_dir() or not (existing or may_change):
        return
    with tempfile.TemporaryDirectory() as scratch:
        try:
            run_helm(["package", f"--destination={scratch}", "--", str(source)], NO_CLUSTER)
        except HelmError as err:
            fail(f"helm cannot package {relpath(source)}, which {relpath(chart)} depends on: {err}")
        [packaged] = Path(scratch).iterdir()
        current = chart / "charts" / packaged.name
        replaced = [path for path in existing if path != current and replaces_versions]
        if not replaced and _read_archive(current) == _read_archive(packaged):
            return
        if not may_change:
            return warn(f"{relpath(chart / 'charts')} has an older {relpath(source)}: run {_command('update', chart)}")
        report_progress(f"Packaging {relpath(source)} as {relpath(current)}")
        current.parent.mkdir(exist_ok=True)
        shutil.move(packaged, current)
    for path in replaced:
        path.unlink()


def _download(chart: Path, may_change: bool) -> None:
    statuses = _list_statuses(chart)
    is_missing = "missing" in statuses.values()
    outdated = {name for name, status in statuses.items() if status not in ("ok", "unpacked")}
    outdated.update(_differing_from_lock(chart))
    if not outdated or (is_missing and not may_change):  # rendering reports a missing one
        return
    problem = f"{relpath(chart / 'charts')} lacks the requested version of {', '.join(sorted(outdated))}"
    if not may_change:
        return warn(f"{problem}: run {_command('update', chart)}")
    try:
        _build(chart)
    except HelmError as err:
        remedy = f"Fix that, and run: {_command('build', chart)}"
        if is_missing:
            fail(f"the dependencies of {relpath(chart)} are missing: {err}\n{remedy}")
        warn(f"{problem}, so the one that is there is deployed: {err}\n{remedy}")


def _build(chart: Path) -> None:
    """``update`` also rewrites the lock file, so it runs only if that no longer fits the dependencies."""
    report_progress(f"Running: {_command('build', chart)}")
    try:
        run_helm(["dependency", "build", "--", str(chart)], NO_CLUSTER)
    except HelmError as err:
        if "no repository definition" in str(err):
            _build_with_repositories(chart)
        elif _OUTDATED_LOCK.search(str(err)):
            report_progress(f"Running: {_command('update', chart)}")
            run_helm(["dependency", "update", "--", str(chart)], NO_CLUSTER)
        else:
            raise


def _build_with_repositories(chart: Path) -> None:
    """With a lock file, helm needs 'helm repo add' for each repository. They are added to a copy of the user's list."""
    config = peek_mapping(Path(run_helm(["env", "HELM_REPOSITORY_CONFIG"], NO_CLUSTER).strip()))
    urls = {item.repository.rstrip("/") for item in _read_dependencies(chart, LOCK_FILES)}
    known = [item for item in config.get("repositories") or () if item.get("url", "").rstrip("/") in urls]
    added = sorted(url for url in urls - {item["url"].rstrip("/") for item in known} if url.startswith("http"))
    repositories = known + [{"name": f"knarr-{number}", "url": url} for number, url in enumerate(added)]
    with tempfile.TemporaryDirectory() as scratch:
        file = Path(scratch, "repositories.yaml")
        file.write_text(json.dumps({"repositories": repositories}), encoding="utf-8")
        flags = [f"--repository-config={file}", f"--repository-cache={scratch}"]
        run_helm(["dependency", "build", *flags, "--", str(chart)], NO_CLUSTER)


def _command(verb: str, chart: Path) -> str:
    return f"helm dependency {verb} {shlex.quote(relpath(chart))}"


def _list_statuses(chart: Path) -> dict[str, str]:
    """helm's verdict on each dependency, such as "wrong version". Empty for an invalid chart, which is not rendered."""
    with suppress(HelmError):
        lines = run_helm(["dependency", "list", "--", str(chart)], NO_CLUSTER).splitlines()
        rows = (line.split("\t") for line in lines[1:] if "\t" in line)
        return {row[0].strip(): row[-1].strip() for row in rows}
    return {}


def _differing_from_lock(chart: Path) -> Iterator[str]:
    """The downloaded dependencies of which the lock file has another version, as after a ``git pull``."""
    listed = {(item.name, item.repository) for item in _read_dependencies(chart, DEPENDENCY_FILES)}
    for item in _read_dependencies(chart, LOCK_FILES):
        archives = _archives_of(chart, item.name)
        is_downloaded = archives and (item.name, item.repository) in listed and not item.directory(chart)
        if is_downloaded and item.repository and _archive_of(chart, item) not in archives:
            yield item.name


def _unlisted_archives(chart: Path, dependencies: Sequence[Dependency]) -> list[Path]:
    """What helm has downloaded for a dependency that was removed since. It may have been kept on purpose."""
    names = {item.name for item in dependencies}
    archives = (_archive_of(chart, item) for item in _read_dependencies(chart, LOCK_FILES) if item.name not in names)
    return [path for path in archives if path.is_file()]


def _archive_of(chart: Path, locked: Dependency) -> Path:
    return chart / "charts" / f"{locked.name}-{locked.version}.tgz"


def _archives_of(chart: Path, name: str) -> list[Path]:
    """The packaged versions of a subchart. The archive of common-extra is not a version of common."""
    pattern = re.compile(rf"{re.escape(name)}-v?\d+\.\d+\.\d+([-+].*)?\.tgz")
    return sorted(path for path in chart.glob("charts/*.tgz") if pattern.fullmatch(path.name))


def _read_archive(path: Path) -> dict[str, bytes]:
    """The files of an archive, without their times. Empty if it is missing or damaged."""
    with suppress(OSError, EOFError, tarfile.TarError), tarfile.open(path) as archive:
        return {member.name: file.read() for member in archive if (file := archive.extractfile(member))}
    return {}


def _read_dependencies(chart: Path, names: Sequence[str]) -> list[Dependency]:
    """Those of the first file that has any. An invalid file has none, since helm reports it."""
    for path in (chart / name for name in names if (chart / name).is_file()):
        with suppress(DecodeError, LookupError, TypeError, AttributeError):
            if items := yaml_documents(read_text(path), [])[0]["dependencies"]:
                return [Dependency(*(str(item.get(key) or "") for key in Dependency._fields)) for item in items]
    return []
