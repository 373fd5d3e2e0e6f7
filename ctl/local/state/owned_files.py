"""Decides which files in a state directory belong to knarr.

The directory may also contain the user's own files. To protect them, knarr refuses a new directory that has conflicting
file names, and ``ctl down --purge`` deletes only the names that knarr uses.
"""

import os
import re
from pathlib import Path

from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.own_disk import check_own_disk
from knarr.storage.files import SHARED_TEMP_PREFIX, TEMP_SUFFIX

NAMES = frozenset(
    (
        *("up.json", "lock", "rootless.json", "upgrade-notes", "environment.json", "demo", "kubernetes-version"),
        *("config", "kubeconfig", "kubectl.json", "apiservers", "load-balancer-range", "registries.toml"),
        *("pki", "store", "store.before", "backups", "kubelet", "nodes", "logs", "run", "cri", "registry"),
        *("containers", "containers.lock", "containers.pending", "volumes", "networks", "events.jsonl", "docker-pki"),
        "run-networks",  # until 0.7, any cluster could leave this in the default state directory
    )
)
"""The names of the top-level files and directories that any version of knarr creates in a state directory."""
SCRATCH_PREFIX = ".scratch-"
"""The name prefix of knarr's temporary files and directories in the state directory."""

_DRAFTS = frozenset(Path(name).with_suffix(TEMP_SUFFIX).name for name in NAMES)
_ENGINE_FILE = re.compile(r"[0-9a-f]{6}\.(?:sock|lock)")
"""Matches the file names of a Docker engine's socket and lock. See ``knarr.cri_runtime.engine.own_socket``."""


def is_owned(path: Path) -> bool:
    """Whether knarr creates an entry with this name."""
    name = path.name
    is_temporary = name in _DRAFTS or name.startswith((SCRATCH_PREFIX, SHARED_TEMP_PREFIX))
    return name in NAMES or is_temporary or bool(_ENGINE_FILE.fullmatch(name))


def _may_be_prepared(layout: Layout, path: Path) -> bool:
    """Return whether this entry may exist before the first start, such as an image store restored from a CI cache."""
    if path.name == "cri":
        return (path / "images" / "catalog.json").is_file() and [*path.iterdir()] == [path / "images"]
    if path.name == "run-networks":
        return layout.is_default
    return path == layout.registries or path.name == "demo"


def check_unused(layout: Layout, setting: str = "--state-dir or KNARR_STATE_DIR") -> None:
    """Check that a new state directory is safe to use. Raises LocalClusterError, OSError.

    The directory is refused if it is shared with another machine, or contains files that knarr would overwrite.
    ``setting`` is the flag or variable with which the user can choose another directory.
    """
    if layout.settings.exists() or layout.rootless.exists():
        return
    entries = sorted(filter(is_owned, layout.state_dir.iterdir())) if layout.state_dir.is_dir() else []
    if any(path.name.endswith("lock") and path.is_file() and not path.stat().st_size for path in entries):
        return  # every command and every engine creates its lock first
    check_own_disk(layout.state_dir, setting)
    # A purge that is just finishing may have removed entries since they were listed.
    if taken := [path.name for path in entries if os.path.lexists(path) and not _may_be_prepared(layout, path)]:
        raise LocalClusterError(
            f"{layout.state_dir} is not a state directory of knarr, and it contains {', '.join(taken)}, which knarr "
            f"would overwrite: choose an empty directory with {setting}"
        )
