"""``kind export logs``: copies the logs of a cluster's components and pods into a directory."""

import shutil
from contextlib import suppress
from pathlib import Path

from knarr.containers.node_files import POD_LOGS
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import nodes, own_files


def export_logs(cluster: LocalCluster, destination: Path) -> None:
    """Copy the logs into one directory per node, with the control plane's under the first node. Raises OSError."""
    layout = cluster.layout
    settings = cluster.settings
    remaining = set(layout.logs.glob("*.log"))
    for node in reversed(nodes(settings)):
        directory = destination / node.name
        directory.mkdir(0o700, parents=True, exist_ok=True)
        own = {layout.log(node.kubelet), layout.log(node.runtime)} & remaining if node.mark else remaining.copy()
        remaining -= own
        for log in own:
            shutil.copyfile(log, directory / f"{log.stem.removesuffix(node.mark)}.log")
        pods = own_files(layout, settings, node).locate(POD_LOGS).host_path
        for name in ("pods", "containers"):
            _copy_logs(pods.with_name(name), directory / name, pods)


def _copy_logs(source: Path, destination: Path, pods: Path) -> None:
    """Copy log files, skipping any symlink that leads outside ``pods``, since a pod could have created it."""
    top = pods.resolve()
    for path in source.rglob("*"):
        target = destination / path.relative_to(source)
        with suppress(FileNotFoundError):  # its pod was deleted meanwhile
            if path.resolve().is_relative_to(top) and path.is_file():
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, target)
