"""Converts ``--kubernetes`` and related flags to settings, and refuses changes that would endanger the data.

A new cluster may use either control plane, but cannot switch later. A cluster that last ran Kubernetes 1.N may move to
a later patch release or to 1.(N+1), and can never be downgraded. The version is recorded as soon as kube-apiserver is
ready, because it may have written objects by then.
"""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from knarr.ctl.lib.directories import remove_tree
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.processes import read_pid_file
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import control_plane
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.owned_files import check_unused
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings, write_settings
from knarr.ctl.local.upstream.binaries import PROGRAMS, VERSION_TIMEOUT_S, Version, check_directory
lazy from knarr.ctl.local.upstream.download import resolve_binaries

SWITCHES = ("feature_gates", "runtime_config")
ARGS = ("apiserver_args", "controller_manager_args", "scheduler_args")
"""The settings with extra flags for kube-apiserver, kube-controller-manager and kube-scheduler, in that order."""
RELEASE = ("kubernetes_dir", "kubernetes_version")
NEW_CLUSTER = "choose another --state-dir, or delete this cluster with all its data ('ctl down --purge')"


def choose(layout: Layout, requested: Mapping[str, Any]) -> dict[str, Any]:
    """Validate the control plane flags of ``ctl up``, and return ``requested`` with them converted to settings.

    This may download Kubernetes, but does not change the cluster. Raises CtlError.
    """
    others = {name: value for name, value in requested.items() if name not in (*SWITCHES, *ARGS, *RELEASE)}
    if os.access(layout.settings, os.F_OK) and os.geteuid() not in (0, layout.settings.stat().st_uid):
        return others  # another user's cluster, which the start reports
    stored = _stored(layout)
    value = requested.get("kubernetes_dir")
    changes = {name: ",".join(filter(None, requested[name])) for name in SWITCHES if requested.get(name)}
    changes |= {name: shlex.join(filter(None, requested[name])) for name in ARGS if requested.get(name)}
    if stored.joined:
        if changes or value is not None:
            raise LocalClusterError("this host is a worker node: choose Kubernetes and its flags on the control plane")
        return others
    served_by = _served_by(layout, stored)
    _check_switch(layout, served_by, stored.kubernetes_dir if value is None else value)
    if value is None and not stored.kubernetes_dir:
        if name := next(filter(changes.get, changes), ""):
            raise LocalClusterError(
                f"{_flag(name)} needs Kubernetes' own control plane: add --kubernetes VERSION, such as 1.34"
            )
        return others
    if requested.get("rest") is False or requested.get("history"):
        raise LocalClusterError("--no-rest and --history need knarr's API server: omit them with --kubernetes")
    is_running = _is_running(layout)
    if value is not None or not is_running:
        changes |= _release(value, stored, served_by)
    if changed := [name for name in changes if changes[name] != getattr(stored, name)]:
        if is_running:
            raise LocalClusterError(f"{_flag(changed[0])} would change: take the cluster down first ('ctl down')")
        _check_flags(LocalCluster(layout, replace(stored, **dict[str, Any](changes))))
    return {**others, **changes, "rest": True}


def version_conflict(before: Version, after: Version) -> str:
    """Return an error message if the version change is a downgrade or skips a minor version, and otherwise ""."""
    if after < before:
        return (
            f"this cluster has data of Kubernetes {before}, and a downgrade to {after} is not supported: "
            f"use --kubernetes {before}, or {NEW_CLUSTER}"
        )
    if after.minor > before.minor + 1:
        return (
            f"this cluster has data of Kubernetes {before}, and an upgrade to {after} would skip a minor version: "
            f"start it with --kubernetes {before.major}.{before.minor + 1} first"
        )
    return ""


@contextmanager
def saved_on_success(layout: Layout) -> Iterator[None]:
    """Restore the previous Kubernetes version and flags if the block fails. Requires the cluster's lock."""
    before = _stored(layout)
    is_new = not _has_objects(layout)
    try:
        yield
    except BaseException:
        if layout.settings.exists() and not _is_running(layout):
            with suppress(OSError):  # the cause of the failure matters more
                _restore(layout, before, is_new)
        raise


def _restore(layout: Layout, before: Settings, is_new: bool) -> None:
    failed = read_settings(layout)
    if is_new and not failed.store:  # it has only the initial objects, which would rule out other versions
        remove_tree(layout.state_dir / "store")
        layout.data_version.unlink(missing_ok=True)
    # Once the new API server was ready, it may have written objects, so going back would be a downgrade.
    is_upgraded = failed.kubernetes_version == _recorded_version(layout) != before.kubernetes_version
    names = (*SWITCHES, *ARGS, *(() if is_upgraded else RELEASE))
    write_settings(layout, replace(failed, **{name: getattr(before, name) for name in names}))


def _stored(layout: Layout) -> Settings:
    return read_settings(layout) if os.access(layout.settings, os.R_OK) else Settings("", "127.0.0.1")


def _flag(setting: str) -> str:
    return str(Settings.__dataclass_fields__[setting].metadata["flag"] or "--kubernetes")


def _is_running(layout: Layout) -> bool:
    return any(read_pid_file(layout.pid_file(name)) for name in ("store", "apiserver", "controllers", "scheduler"))


def _has_objects(layout: Layout) -> bool:
    files = (layout.config, layout.state_dir / "store", layout.data_version)
    return any(os.access(path, os.F_OK) for path in files) or _stored(layout).restored


def _recorded_version(layout: Layout) -> str:
    with suppress(OSError):
        return layout.data_version.read_text().strip()
    return ""


def _served_by(layout: Layout, stored: Settings) -> Version | None:
    """Return the Kubernetes version that last used the cluster's data, or None if no upstream version has."""
    if not _has_objects(layout):
        return None
    return Version.parse(_recorded_version(layout)) or Version.parse(stored.kubernetes_version)


def _check_switch(layout: Layout, served_by: Version | None, value: str) -> None:
    if served_by and not value:
        raise LocalClusterError(
            f"this cluster has data of Kubernetes {served_by}, and cannot switch to knarr's control plane: "
            f"use --kubernetes {served_by}, or {NEW_CLUSTER}"
        )
    if value and not served_by and _has_objects(layout):
        check_unused(layout)  # the files may be the user's own
        raise LocalClusterError(
            f"this cluster has data of knarr's control plane, and cannot switch to Kubernetes': omit --kubernetes, "
            f"or {NEW_CLUSTER}"
        )


def _release(value: str | None, stored: Settings, served_by: Version | None) -> dict[str, str]:
    """Locate and verify the Kubernetes binaries, and return their directory and version as settings.

    If ``value`` is None, the previously stored directory is checked again.
    """
    if value is not None:
        binaries = resolve_binaries(value)
    else:
        try:
            binaries = check_directory(Path(stored.kubernetes_dir))
        except CtlError as err:
            remedy = f"'ctl up --kubernetes {stored.kubernetes_version}' downloads them"
            raise LocalClusterError(f"{err}\nThis cluster was started with the programs there; {remedy}.") from err
    if served_by and (conflict := version_conflict(served_by, binaries.version)):
        raise LocalClusterError(conflict)
    return {"kubernetes_dir": str(binaries.directory), "kubernetes_version": str(binaries.version)}


def _check_flags(cluster: LocalCluster) -> None:
    """Validate the user's extra flags by running each Kubernetes binary with those flags and ``--version``."""
    control_plane(cluster)  # refuses the flags that are fixed
    settings = cluster.settings
    gates = [f"--feature-gates={settings.feature_gates}"] if settings.feature_gates else []
    for program, name in zip(PROGRAMS, ARGS, strict=True):
        if not (flags := [*gates, *shlex.split(getattr(settings, name))]):
            continue
        argv = [str(Path(settings.kubernetes_dir, program)), *flags, "--version"]
        with suppress(subprocess.TimeoutExpired):  # a busy host; the start checks the flags too
            result = subprocess.run(argv, capture_output=True, errors="replace", timeout=VERSION_TIMEOUT_S, check=False)
            if result.returncode:
                raise LocalClusterError(
                    f"{program} {settings.kubernetes_version} refuses its flags: {_cause(result.stderr)}\n"
                    f"Correct --feature-gates or {_flag(name)}; an empty value removes the saved ones."
                )


def _cause(output: str) -> str:
    """Extract the error message from a Kubernetes binary's output, leaving out the usage text."""
    if logged := re.search(r'"command failed" err="(.*)"', output):
        return logged[1].replace('\\"', '"')
    lines = output.strip().splitlines()
    return " ".join([line.removeprefix("Error: ") for line in lines if line.startswith("Error: ")] or lines[-1:])
