"""Keeps a Helm chart's charts/ directory in sync with its declared dependencies.

Helm deploys whatever is in charts/ and checks only the names, so it would not notice an outdated subchart. This module
repackages local dependencies when they change, and has Helm download missing versions of remote dependencies. If an
outdated subchart cannot be updated, a warning is printed. A dry run fetches missing dependencies into a temporary copy
of the chart.
"""

import json
import re
import shlex
import shutil
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import chdir, contextmanager
from os.path import relpath
from pathlib import Path

from knarr.ctl.client.helm.program import HelmError, run_helm
from knarr.ctl.client.objects.charts import CHART_FILE, NO_CLUSTER, ChartError
from knarr.ctl.dev.project.chart_dependencies import (
    DEPENDENCY_FILES,
    LOCK_FILES,
    Dependency,
    read_archive,
    read_dependencies,
)
from knarr.ctl.dev.project.discovery.files import peek_mapping
from knarr.ctl.projects.progress import report_progress, warn

_CHECK_TIMEOUT_S = 20
_OUTDATED_LOCK = re.compile("is out of sync with|can't get a valid version|does not satisfy the constraint")
"""Matches the errors of ``helm dependency build`` after a dependency or a local subchart's version has changed."""


class DownloadError(ChartError):
    """Raised when a chart's missing dependency cannot be downloaded."""


def local_subcharts(chart: Path) -> list[Path]:
    """Return the directories of all local and symlinked subcharts, with dependencies first."""
    found: list[Path] = []
    visited = {chart.resolve()}

    def visit(parent: Path) -> None:
        for directory in _direct_subcharts(parent):
            if directory not in visited:
                visited.add(directory)
                visit(directory)
                found.append(directory)

    visit(chart)
    return found


@contextmanager
def completed_copy(chart: Path) -> Iterator[Path]:
    """Yield the chart's path, or a temporary copy with its missing dependencies added. Raises CtlError."""
    directories = [*local_subcharts(chart), chart.resolve()]
    dependents = [path for path in directories if read_dependencies(path, DEPENDENCY_FILES)]
    if not any("missing" in _list_statuses(path).values() for path in dependents):
        yield chart
        return
    warn(f"{relpath(chart)} lacks dependencies, which a dry run adds only to a temporary copy")
    with tempfile.TemporaryDirectory(prefix="knarr-chart-") as scratch:
        root = Path(scratch).resolve()

        def copy_of(path: Path) -> Path:
            """Mirror a path under the temporary directory, so that relative paths between charts still work."""
            return root / path.relative_to(path.anchor)

        ignore = shutil.ignore_patterns(".git", ".venv", "node_modules")
        for directory in directories:
            shutil.copytree(directory, copy_of(directory), ignore=ignore, dirs_exist_ok=True)
        copy = copy_of(chart.resolve())
        working_directory = copy_of(Path.cwd())
        working_directory.mkdir(parents=True, exist_ok=True)
        # A dependency with an absolute path leads out of the copy, and must not be changed.
        is_contained = all(path.is_relative_to(root) for path in local_subcharts(copy))
        with chdir(working_directory):  # the messages then have the project's own paths
            refresh_subcharts(copy, may_change=is_contained)
        yield copy


def refresh_subcharts(chart: Path, may_change: bool) -> None:
    """Update charts/ in a chart and its local subcharts. If ``may_change`` is False, only print warnings.

    Raises CtlError if a missing dependency cannot be fetched.
    """
    for directory in (*local_subcharts(chart), chart):
        dependencies = read_dependencies(directory, DEPENDENCY_FILES)
        for dependency in dependencies:
            namesakes = [other for other in dependencies if other.name == dependency.name]
            has_one_source = all(other.repository == dependency.repository for other in namesakes)
            _package(directory, dependency, may_change, replaces_versions=has_one_source)
        if dependencies:
            _download(directory, may_change)
        for archive in _unlisted_archives(directory, dependencies):
            warn(f"{relpath(archive)} is still deployed, although {CHART_FILE} no longer lists it: delete that file")


def _direct_subcharts(chart: Path) -> list[Path]:
    sources = [dependency.directory(chart) for dependency in read_dependencies(chart, DEPENDENCY_FILES)]
    links = [path.resolve() for path in sorted(chart.glob("charts/*")) if path.is_symlink() and path.is_dir()]
    return [*filter(None, sources), *links]


def _package(chart: Path, dependency: Dependency, may_change: bool, replaces_versions: bool) -> None:
    """Package a local dependency, as ``helm dependency build`` would."""
    source = dependency.directory(chart)
    existing = _archives_of(chart, dependency.name)
    charts = chart / "charts"
    if not source or (charts / dependency.name).is_dir() or not (existing or may_change):
        return
    with tempfile.TemporaryDirectory() as scratch:
        try:
            run_helm(["package", f"--destination={scratch}", "--", str(source)], NO_CLUSTER)
        except HelmError as err:
            problem = f"helm cannot package {relpath(source)}, which {relpath(chart)} depends on"
            raise ChartError(f"{problem}: {err}") from err
        [packaged] = Path(scratch).iterdir()
        current = charts / packaged.name
        replaced = [path for path in existing if path != current and replaces_versions]
        if not replaced and read_archive(current) == read_archive(packaged):
            return
        if not may_change:
            command = _command("update", chart)
            warn(f"{relpath(charts)} has an older {relpath(source)}: run {command}")
            return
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
    names = ", ".join(sorted(outdated))
    problem = f"{relpath(chart / 'charts')} lacks the requested version of {names}"
    if not may_change:
        warn(f"{problem}: run {_command('update', chart)}")
        return
    try:
        _build(chart)
    except HelmError as err:
        cause = _explain_download(chart, outdated, err)
        if is_missing:
            raise DownloadError(f"the dependencies of {relpath(chart)} are missing: {cause}") from err
        warn(f"{problem}, so the one that is there is deployed: {cause}")


def _explain_download(chart: Path, names: Collection[str], error: HelmError) -> str:
    """Return a message that explains why downloading dependencies failed, and how to fix it.

    The repositories are queried again, because Helm's own error mentions only a missing cache file.
    """
    file = next(relpath(chart / name) for name in DEPENDENCY_FILES if read_dependencies(chart, [name]))
    for name, _, url, _ in read_dependencies(chart, DEPENDENCY_FILES):
        cause = _check_repository(url, name, error) if name in names else ""
        if not cause:
            continue
        problem = f"the repository {url} of {name} cannot be read: {cause}"
        login = f"helm repo add {name} {url} --username NAME"
        if url.startswith("oci://"):
            login = f"helm registry login {url.split('/')[2]}"
        return (
            f"{problem}\nIf it is private, connect to its network or VPN, and log in:\n  {login}\n"
            f"Otherwise, correct its URL in {file}, or put the chart {name} into {relpath(chart / 'charts')}."
        )
    return f"{error}\nCheck the dependencies in {file}, and run: {_command('update', chart)}"


def _check_repository(url: str, name: str, error: HelmError) -> str:
    """Return the reason why a chart repository cannot be read, or an empty string."""
    reason = str(error) if url.startswith("oci://") and f"{url.rstrip('/')}/{name}" in str(error) else ""
    if url.startswith("http"):
        try:
            run_helm(["show", "chart", f"--repo={url}", "--", name], NO_CLUSTER, _CHECK_TIMEOUT_S)
        except HelmError as err:
            reason = str(err).partition("or cannot be reached: ")[2]
    # Helm's nested errors repeat the URL and the address, so keep only the cause at the end.
    return "its name does not resolve" if "tcp: lookup " in reason else re.sub(r'.*(": |dial tcp \S+: )', "", reason)


def _build(chart: Path) -> None:
    """Download a chart's locked dependency versions.

    If that fails because the lock file is outdated, run ``helm dependency update``, which rewrites the lock file.
    """
    report_progress(f"Running: {_command('build', chart)}")
    try:
        _build_with_repositories(chart)
    except HelmError as err:
        if not _OUTDATED_LOCK.search(str(err)):
            raise
        report_progress(f"Running: {_command('update', chart)}")
        run_helm(["dependency", "update", "--", str(chart)], NO_CLUSTER)


def _build_with_repositories(chart: Path) -> None:
    """Run ``helm dependency build``, adding any unknown repositories to a temporary Helm configuration.

    Otherwise Helm would require ``helm repo add`` for each repository in the lock file.
    """
    config = run_helm(["env", "HELM_REPOSITORY_CONFIG"], NO_CLUSTER).strip()
    repositories = peek_mapping(Path(config)).get("repositories") or []
    locked = {item.repository.rstrip("/") for item in read_dependencies(chart, LOCK_FILES)}
    needed = [item for item in repositories if item.get("url", "").rstrip("/") in locked]
    known = {item["url"].rstrip("/") for item in needed}
    missing = sorted(url for url in locked - known if url.startswith("http"))
    if not missing:
        run_helm(["dependency", "build", "--", str(chart)], NO_CLUSTER)
        return
    needed += [{"name": f"knarr-{number}", "url": url} for number, url in enumerate(missing)]
    with tempfile.TemporaryDirectory() as scratch:
        file = Path(scratch, "repositories.yaml")
        file.write_text(json.dumps({"repositories": needed}), encoding="utf-8")
        flags = [f"--repository-config={file}", f"--repository-cache={scratch}"]
        run_helm(["dependency", "build", *flags, "--", str(chart)], NO_CLUSTER)


def _command(verb: str, chart: Path) -> str:
    return f"helm dependency {verb} {shlex.quote(relpath(chart))}"


def _list_statuses(chart: Path) -> dict[str, str]:
    """Return each dependency's status from ``helm dependency list``, or an empty dict if Helm fails."""
    try:
        table = run_helm(["dependency", "list", "--", str(chart)], NO_CLUSTER)
    except HelmError:
        return {}
    rows = [line.split("\t") for line in table.splitlines()[1:] if "\t" in line]
    return {name.strip(): status.strip() for name, *_, status in rows}


def _differing_from_lock(chart: Path) -> Iterator[str]:
    """Yield the names of downloaded dependencies whose version differs from the lock file."""
    listed = {(item.name, item.repository) for item in read_dependencies(chart, DEPENDENCY_FILES)}
    for locked in read_dependencies(chart, LOCK_FILES):
        archives = _archives_of(chart, locked.name)
        if not archives or (locked.name, locked.repository) not in listed:
            continue
        is_downloaded = bool(locked.repository) and not locked.directory(chart)
        if is_downloaded and _archive_of(chart, locked) not in archives:
            yield locked.name


def _unlisted_archives(chart: Path, dependencies: Sequence[Dependency]) -> list[Path]:
    """Return the archives in charts/ for locked dependencies that the chart no longer declares."""
    names = {dependency.name for dependency in dependencies}
    removed = [item for item in read_dependencies(chart, LOCK_FILES) if item.name not in names]
    archives = [_archive_of(chart, locked) for locked in removed]
    return [path for path in archives if path.is_file()]


def _archive_of(chart: Path, locked: Dependency) -> Path:
    return chart / "charts" / f"{locked.name}-{locked.version}.tgz"


def _archives_of(chart: Path, name: str) -> list[Path]:
    """Return the archives in charts/ for all versions of the subchart ``name``."""
    pattern = re.compile(rf"{re.escape(name)}-v?\d+\.\d+\.\d+([-+].*)?\.tgz")
    return sorted(path for path in chart.glob("charts/*.tgz") if pattern.fullmatch(path.name))
