"""Which entries of a state directory belong to knarr.

Users may choose a directory that has files of their own. Those are safe for two reasons: knarr does not start to use a
directory in which one of its names is taken, and ``ctl down --purge`` removes only entries with these names.
"""

import re
from pathlib import Path

from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.storage.files import SHARED_TEMP_PREFIX, TEMP_SUFFIX

NAMES = frozenset(
    (
        *("up.json", "lock", "rootless.json", "upgrade-notes", "environment.json", "demo", "kubernetes-version"),
        *("config", "kubeconfig", "kubectl.json", "apiservers", "load-balancer-range", "registries.toml"),
        *("pki", "store", "store.before", "backups", "kubelet", "nodes", "logs", "run", "cri", "registry"),
        *("containers", "containers.lock", "containers.pending", "volumes", "networks", "events.jsonl", "docker-pki"),
    )
)
"""What this version or an earlier one creates directly in the state directory."""
SCRATCH_PREFIX = ".scratch-"
"""For temporary directories, which a killed command leaves behind."""

_DRAFTS = frozenset(Path(name).with_suffix(TEMP_SUFFIX).name for name in NAMES)
_ENGINE_FILE = re.compile(r"[0-9a-f]{6}\.(?:sock|lock)")
"""The socket and the lock of an engine: see ``knarr.cri_runtime.engine.own_socket``."""


def is_owned(path: Path) -> bool:
    """Whether knarr creates an entry with this name. Pure."""
    name = path.name
    is_temporary = name in _DRAFTS or name.startswith((SCRATCH_PREFIX, SHARED_TEMP_PREFIX))
    return name in NAMES or is_temporary or bool(_ENGINE_FILE.fullmatch(name))


def _may_be_prepared(layout: Layout, path: Path) -> bool:
    """Whether users put this entry into a new state directory for knarr, such as an image store from a CI cache."""
    if path.name == "cri":
        return (path / "images" / "catalog.json").is_file() and [*path.iterdir()] == [path / "images"]
    return path == layout.registries or path.name == "demo"


def check_unused(layout: Layout) -> None:
    """Raise LocalClusterError if knarr has never used the state directory, and would overwrite or later delete
    something in it.

    Raises OSError if the directory cannot be read.
    """
    if layout.settings.exists() or layout.rootless.exists() or not layout.state_dir.is_dir():
        return
    entries = sorted(filter(is_owned, layout.state_dir.iterdir()))
    if any(path.name.endswith("lock") and path.is_file() and not path.stat().st_size for path in entries):
        return  # every command and every engine creates its lock first
    if taken := [path.name for path in entries if not _may_be_prepared(layout, path)]:
        raise LocalClusterError(
            f"{layout.state_dir} is not a state directory of knarr, and it contains {', '.join(taken)}, which knarr "
            "would overwrite: choose an empty directory with --state-dir or KNARR_STATE_DIR"
        )
