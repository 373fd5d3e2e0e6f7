"""Decides which files of a state directory a full backup archives.

All of knarr's files are archived, except those that match a pattern in ``LEFT_OUT``. Each pattern is matched relative
to the state directory, and relative to each additional node's directory, ``nodes/NAME/``.
"""

from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from knarr.ctl.local.state.owned_files import is_owned

LEFT_OUT = {
    "The file backup.tar has the objects, the settings and the keys, from which the other certificates are issued.": (
        "store",
        "up.json",
        "pki",
        "kubernetes-version",
    ),
    "Images and the build cache are saved as blobs. The rest is unpacked layers and containers.": ("cri",),
    "They describe this host or this run, and are created again.": (
        *("config", "kubeconfig", "kubectl.json", "apiservers", "load-balancer-range", "environment.json"),
        *("rootless.json", "upgrade-notes", "demo", "run", "run-networks", "lock", "*.lock", "*.sock"),
        *("kubelet/device-plugins", "kubelet/plugins_registry", "kubelet/plugins/kubernetes.io"),
    ),
    "They are temporary, or are being deleted.": (".*", "*.new", "volumes/.*"),
    "They are older copies of the objects.": ("backups", "store.before"),
    "They are logs.": ("logs", "events.jsonl", "kubelet/logs", "kubelet/containers"),
    "Pods start again with new files, including their emptyDir volumes.": ("kubelet/pods",),
    "Docker's containers and networks hold this host's addresses and paths.": (
        "containers",
        "containers.pending",
        "networks",
    ),
}
"""The patterns of the files and directories that are not archived, grouped by the reason."""
_PATTERNS = [PurePosixPath("/", pattern) for patterns in LEFT_OUT.values() for pattern in patterns]
_DIVIDED = {PurePosixPath("/kubelet/claims"), *(parent for pattern in _PATTERNS for parent in pattern.parents)}
"""The directories that are not archived as a whole. Instead, each of their entries is archived separately."""


def find_archived(top: Path, below: str = "") -> Iterator[str]:
    """Yield the paths to back up, relative to the state directory ``top``. Each path becomes a separate archive."""
    for path in sorted((top / below).iterdir()):
        name = str(path.relative_to(top))
        if _is_divided(name) and path.is_dir():
            yield from find_archived(top, name)
        elif is_archived(name) and (path.is_dir() or path.is_file()):
            yield name


def is_archived(name: str) -> bool:
    """Return whether a full backup creates an archive for this path, which is relative to the state directory.

    When a backup is restored, an archive is rejected if this function returns false for its path.
    """
    parts = name.split("/")
    # Files that knarr has not created need no backup, because purging the cluster does not delete them.
    if {"", ".", ".."} & {*parts} or not is_owned(Path(parts[0])):
        return False
    return _is_divided(name.rpartition("/")[0]) and not _is_divided(name) and not is_left_out(name)


def is_left_out(name: str) -> bool:
    """Return whether a relative path, or a directory above it, is listed in ``LEFT_OUT``."""
    path = _in_node(name)
    return any(item.match(str(pattern)) for item in (path, *path.parents[:-1]) for pattern in _PATTERNS)


def _is_divided(name: str) -> bool:
    return _in_node(name) in _DIVIDED


def _in_node(name: str) -> PurePosixPath:
    """Strip any ``nodes/NAME/`` prefix from a path in the state directory, and add a leading slash."""
    parts = name.split("/")
    return PurePosixPath("/", *(parts[2:] if parts[0] == "nodes" else parts))
