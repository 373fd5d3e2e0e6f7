"""Defines and validates the options for starting a temporary cluster."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.upstream.download import resolve_programs
from knarr.ctl.testkit.snapshots.metadata import Snapshot, read_metadata


@dataclass(frozen=True)
class Options:
    """The arguments of ``TemporaryCluster``, with their defaults filled in. ``snapshot`` is absolute, or empty."""

    nodes: int
    containers: bool
    node_specs: list[str]
    snapshot: str
    kubernetes_dir: str = ""
    kubernetes_version: str = ""


def resolve_options(
    nodes: int,
    containers: bool,
    node_specs: Sequence[str],
    snapshot: str | os.PathLike[str] | None,
    kubernetes: str | os.PathLike[str] | None = None,
) -> Options:
    """Validate the arguments of ``TemporaryCluster``, and fill in defaults from the snapshot. Raises CtlError."""
    specs = [node_specs] if isinstance(node_specs, str) else list(node_specs)
    if nodes < 1:
        raise CtlError(f"a cluster needs at least one node, not {nodes}")
    if snapshot is None:
        return Options(nodes, bool(containers), specs, "", *resolve_programs(kubernetes))
    saved = read_metadata(Path(snapshot), containers, os.fspath(kubernetes or ""))
    if saved.containers and not containers:
        raise CtlError(f"the snapshot in {snapshot} is of a cluster with containers: save one without them")
    if 1 < nodes < saved.nodes:
        raise CtlError(f"the snapshot in {snapshot} has {saved.nodes} nodes, so a copy cannot have only {nodes}")
    specs = [*saved.node_specs, *specs]
    programs = _programs_for(saved, Path(snapshot), kubernetes)
    return Options(max(nodes, saved.nodes), saved.containers, specs, str(Path(snapshot).absolute()), *programs)


def _programs_for(saved: Snapshot, snapshot: Path, kubernetes: str | os.PathLike[str] | None) -> tuple[str, str]:
    """Return the directory and version of the Kubernetes binaries for a snapshot, downloading them if needed."""
    has_original = Path(saved.kubernetes_dir).is_dir()
    programs = resolve_programs(kubernetes or (saved.kubernetes_dir if has_original else saved.kubernetes_version))
    if programs[1] != saved.kubernetes_version:
        original = f"Kubernetes {saved.kubernetes_version}" if saved.kubernetes_version else "knarr's control plane"
        raise CtlError(
            f"the snapshot in {snapshot} is of {original}, so a copy cannot run Kubernetes {programs[1]}: "
            "save a snapshot for each version"
        )
    return programs
