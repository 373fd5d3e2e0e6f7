"""The cgroup of a rootless cluster, which the user's systemd delegates. Source: systemd's CGROUP_DELEGATION.md.

In the cluster's namespaces it appears at /sys/fs/cgroup, as in a container. If none is delegated, a tmpfs is there.
"""

import os
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.cgroups.v2 import TOP_LEAF
from knarr.ctl.local.host.stop_unit import MANAGER
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.linux import procfs

TOP = Path("/sys/fs/cgroup")
NEEDED = "memory"
"""The controller that a delegated cgroup must provide. Without it, knarr does not use the cgroup."""
REMEDY = "the host needs cgroup v2, and your login needs systemd's user service ('systemctl --user status')"


def scope_command(unit: str) -> list[str]:
    """Return a ``systemd-run`` prefix that runs a command in a delegated cgroup, or [] if that is unavailable.

    At shutdown, systemd stops the service ``unit`` before it stops the new scope.
    """
    if not (TOP / "cgroup.controllers").exists() or not shutil.which("systemd-run"):
        return []
    scope = ["systemd-run", "--user", "--scope", "--quiet", "--collect", "--description=knarr cluster"]
    scope += ["--property=Delegate=yes", "--property=TasksMax=infinity", f"--property=Before={unit}"]
    probe = f'cat "{TOP}$(sed -n s/^0:://p /proc/self/cgroup)/cgroup.controllers"'
    result = subprocess.run([*scope, "sh", "-c", probe], capture_output=True, text=True, check=False)
    return scope if NEEDED in result.stdout.split() else []


def user_service(user: int, init_cgroup: str) -> Path:
    """Return the cgroup directory of a user's systemd. ``init_cgroup`` is the cgroup of process 1.

    systemd's cgroups usually begin at the root of the hierarchy, but WSL 2.9 nests them in another cgroup.
    """
    top = TOP / init_cgroup.removesuffix("/init.scope").removeprefix("/")
    return top / f"user.slice/user-{user}.slice/user@{user}.service"


def scope_of(pid: int) -> Path:
    """Return the cgroup directory of the systemd scope that contains the process."""
    directory = TOP / procfs.cgroups(pid)[""].removeprefix("/")
    return directory.parent if directory.name == TOP_LEAF else directory


def join(member: int, pid: int) -> None:
    """Move the process ``pid`` into the systemd scope of the process ``member``. Raises LocalClusterError."""
    scope = scope_of(member)
    leaf = scope / TOP_LEAF
    leaf.mkdir(exist_ok=True)
    with suppress(PermissionError):  # the cgroup of a login belongs to root, so only systemd can move a process out
        (leaf / "cgroup.procs").write_text(str(pid))
        return
    call = ["AttachProcessesToUnit", "ssau", scope.name, f"/{TOP_LEAF}", "1", str(pid)]
    result = subprocess.run(["busctl", "--user", "call", *MANAGER, *call], capture_output=True, text=True, check=False)
    if result.returncode:
        raise LocalClusterError(
            f"systemd failed to move this command to the cluster's {scope.name}: {result.stderr.strip()}"
        )


def can_join(member: int) -> bool:
    """Try to move this process into the systemd scope of the process ``member``, and return whether that worked."""
    try:
        join(member, os.getpid())
    except LocalClusterError, OSError:
        return False
    return True
