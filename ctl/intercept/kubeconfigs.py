"""Hides the user's Kubernetes credentials by mounting over them in the calling process's mount namespace."""

import json
import os
import stat
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from knarr.ctl.intercept.cluster_access import ACCOUNT
from knarr.ctl.intercept.mounts import Shadows
from knarr.ctl.intercept.rules import Owner
from knarr.ctl.lib.defaults import INTERCEPT_KUBECONFIG
from knarr.linux.constants import MS_BIND, MS_NODEV, MS_NOSUID
from knarr.linux.mount import mount


def hide_host_account() -> None:
    """Hide the host's service account token, which exists if the host is itself a pod.

    Call this before mounting the container's volumes. Raises OSError.
    """
    if stat.S_ISDIR(_mode_of(Path(ACCOUNT))):
        mount("tmpfs", ACCOUNT, "tmpfs", MS_NODEV | MS_NOSUID, "mode=755")


def replace_kubeconfigs(
    config: Mapping[str, Any], owner: Owner, homes: Iterable[str], files: Iterable[Path], shadows: Shadows
) -> None:
    """Write ``config`` as a kubeconfig, and mount it over ``files`` and over ``.kube`` in each home. Raises OSError."""
    path = Path(INTERCEPT_KUBECONFIG)
    shadows.make_mount_point(path.parent, is_directory=True)
    mount("tmpfs", str(path.parent), "tmpfs", MS_NODEV | MS_NOSUID, f"mode=700,uid={owner.uid},gid={owner.gid}")
    path.touch(0o600)
    path.write_text(json.dumps(config))
    os.chown(path, *owner)
    for file in files:  # a shell's profile may export them again
        if stat.S_ISREG(_mode_of(file)):
            mount(str(path), str(file), "", MS_BIND)
    for home in homes:
        # Cover the directory, because a mount on the file would be lost when the host replaces the file.
        directory = Path(home, ".kube")
        if stat.S_ISDIR(_mode_of(directory, is_strict=owner.uid != 0)):
            mount(str(path.parent), str(directory), "", MS_BIND)


def _mode_of(path: Path, is_strict: bool = False) -> int:
    """Return a file's ``st_mode``, or 0 if the file is missing or inaccessible.

    If ``is_strict`` is true, a PermissionError is raised instead. On NFS, a user may have access where root has none.
    """
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return 0
    except PermissionError:
        if is_strict:
            raise
        return 0
