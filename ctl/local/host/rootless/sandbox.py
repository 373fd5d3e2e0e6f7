"""Finds out whether knarr itself runs in a container or sandbox, and whether it may create namespaces there."""

import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.host.rootless import restrictions
from knarr.ctl.local.state.userns_launcher import launcher
from knarr.linux import procfs
from knarr.linux.privileges import PRIVILEGES

ROOTLESS_OVERLAY = (5, 11)
"""The first version of Linux that can mount overlayfs in a user namespace."""
_EMPTY_MOUNT_POINTS = ("/proc/sys/fs/binfmt_misc", "/proc/fs/nfsd", "/sys/fs/", "/sys/kernel/", "/sys/firmware/efi/")
"""The paths below /proc and /sys at which an ordinary host mounts file systems.

A mount anywhere else below /proc or /sys hides kernel files, which is a sign of a sandbox.
"""


def is_container() -> bool:
    """Return whether knarr runs in a container, which is assumed if systemd says so or /etc/hosts is a mount point.

    /.dockerenv is not checked, because that file also ends up in the disk images of virtual machines.
    """
    by_systemd = _text("/run/systemd/container").strip() not in ("", "wsl")
    return by_systemd or any(mount.target == "/etc/hosts" for mount in procfs.mounts())


def is_chroot() -> bool:
    """Return whether this process runs in a chroot, by comparing its root mount with the mounts of PID 1."""
    own, first = (
        {mount.id: mount.target for mount in procfs.parse_mounts(_text(f"/proc/{pid}/mountinfo"))}
        for pid in ("self", "1")
    )
    return not any(target == "/" and first.get(mount, "/") == "/" for mount, target in own.items())


def has_seccomp_filter() -> bool:
    """Return whether a sandbox filters the system calls of this process."""
    return procfs.status("self").get("Seccomp", "0") != "0"


def masked_paths() -> list[str]:
    """Return the parts of /proc and /sys that are hidden by mounts.

    If there are any, the kernel does not let a user namespace mount its own /proc or /sys.
    """
    targets = (mount.target for mount in procfs.mounts())
    return [
        path for path in targets if path.startswith(("/proc/", "/sys/")) and not path.startswith(_EMPTY_MOUNT_POINTS)
    ]


def may_be_restricted() -> bool:
    """Return whether there are signs of a sandbox that may stop containers from starting.

    This check is much faster than :func:`try_namespaces`.
    """
    version = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    limits = [_text(file).strip() for file in Path("/proc/sys/user").glob("max_*_namespaces")]
    is_unprivileged = bool(os.geteuid())
    return (
        has_seccomp_filter()
        or "(enforce)" in _text("/proc/self/attr/current")
        or "0" in limits
        or version < ROOTLESS_OVERLAY
        or is_chroot()
        or (PRIVILEGES.is_confined and not rootless_user())
        or any(is_unprivileged or path == "/proc/sys" for path in masked_paths())
        or (is_unprivileged and bool(restrictions.blocking_sysctls()))
    )


def try_namespaces() -> tuple[str, str] | None:
    """Test whether this host allows the system calls that create a container's namespaces and start the container.

    Returns the step that fails and its error message, or None if all steps succeed. Raises ChildProcessError.
    """
    argv = [*launcher(), sys.executable, "-P", "-m", "knarr.ctl.local.doctor.facts.container_check"]
    result = subprocess.run(argv, capture_output=True, text=True, check=False)
    if result.returncode:
        last_line = "".join(f": {line}" for line in result.stderr.strip().splitlines()[-1:])
        raise ChildProcessError(f"the container test exited with code {result.returncode}{last_line}")
    step, _, reason = result.stdout.strip().partition("\n")
    return (step, reason) if step else None


def ptrace_refusal() -> str:
    """Try ptrace(2), and return the error message if this host forbids it, or an empty string if it works."""
    trace_me = (
        "import ctypes; raise SystemExit(ctypes.CDLL(None, use_errno=True).ptrace(0, 0, 0, 0) and ctypes.get_errno())"
    )
    code = subprocess.call([sys.executable, "-I", "-S", "-c", trace_me])
    if code < 0:
        return f"the process was killed by signal {-code}"
    return os.strerror(code) if code else ""


def _text(path: str | Path) -> str:
    with suppress(OSError):
        return Path(path).read_text(errors="replace")
    return ""
