"""Covers the user's Kubernetes credentials, in the mount namespace of the calling process only."""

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
    """The host may itself be a pod of another cluster. Call this before the volumes are added. Raises OSError."""
    if stat.S_ISDIR(_mode_of(Path(ACCOUNT))):
        mount("tmpfs", ACCOUNT, "tmpfs", MS_NODEV | MS_NOSUID, "mode=755")


def replace_kubeconfigs(
    config: Mapping[str, Any], owner: Owner, homes: Iterable[str], files: Iterable[Path], shadows: Shadows
) -> None:
    """Write the program's kubeconfig, and put it in the place of ``files`` and of those in ``homes``.

    Raises OSError.
    """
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
        # A mount on the file alone would be lost as soon as a program of the host replaces that.
        directory = Path(home, ".kube")
        if stat.S_ISDIR(_mode_of(directory, is_strict=owner.uid != 0)):
            mount(str(path.parent), str(directory), "", MS_BIND)


def _mode_of(path: Path, is_strict: bool = False) -> int:
    """The type and permissions of a file; 0 if it cannot be reached.

    ``is_strict``: raise PermissionError, because the user may reach what root cannot, as on NFS.
    """
    try:
        return path.stat().st_mode
    except (FileNotFoundError, NotADirectoryError):
        return 0
    except PermissionError:
        if is_strict:
            raise
        return 0
