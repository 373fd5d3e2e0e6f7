"""Facts about the kernel, its control groups and mounts."""

import os
import platform
import re
import sys
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import NamedTuple
lazy import gzip

from knarr.ctl.local.doctor.errors import FactUnavailable
from knarr.ctl.local.doctor.facts.installation import Program
from knarr.ctl.local.doctor.facts.parsing import Mount, parse_config, parse_mounts
from knarr.ctl.local.host.stop_unit import can_leave_session

PROC = Path("/proc")
SYS = Path("/proc/sys")
LOGIND = (Path("/etc/systemd/logind.conf"), Path("/usr/lib/systemd/logind.conf.d"), Path("/etc/systemd/logind.conf.d"))
"""The locations of systemd-logind's configuration. Later entries take precedence."""


class Cgroups(NamedTuple):
    """The host's cgroup setup.

    ``kind`` is "v1", "v2", "v1 and v2", or empty if no cgroups are mounted. ``is_root`` is false if only a subtree of
    the hierarchy is visible.
    """

    kind: str
    controllers: frozenset[str] = frozenset()
    top: str = ""
    is_root: bool = True
    is_read_only: bool = False


def read_sysctl(path: str) -> int:
    """The first number of a file in /proc/sys."""
    return int((SYS / path).read_text().split()[0])


class Kernel(Program):
    """The features of the kernel."""

    @cached_property
    def release(self) -> str:
        """The kernel's release, as in ``uname -r``."""
        return platform.release()

    @cached_property
    def machine(self) -> str:
        """The host's architecture, as in ``uname -m``. A 64-bit kernel may run a 32-bit system."""
        return platform.machine() + ("" if sys.maxsize > 2**32 else " with 32-bit programs")

    @cached_property
    def filesystems(self) -> frozenset[str]:
        """The file systems that the kernel supports now."""
        return frozenset(line.split()[-1] for line in (PROC / "filesystems").read_text().splitlines())

    @cached_property
    def has_modules(self) -> bool:
        """Whether the kernel supports modules."""
        return (PROC / "modules").exists()

    @cached_property
    def modules_loaded(self) -> frozenset[str]:
        """The names of the loaded modules, with underscores."""
        return frozenset(line.split()[0] for line in (PROC / "modules").read_text().splitlines())

    @cached_property
    def modules_on_disk(self) -> frozenset[str]:
        """The modules that the running kernel can load or has built in."""
        modules: list[str] = []
        for name in ("modules.dep", "modules.builtin"):
            with suppress(FileNotFoundError):
                modules += re.findall(
                    r"^(?:.*?/)?([^/:\n]+)\.ko", Path("/lib/modules", self.release, name).read_text(), re.MULTILINE
                )
        return frozenset(name.replace("-", "_") for name in modules)

    @cached_property
    def kernel_config(self) -> dict[str, str]:
        """The kernel's build options, keyed by name without the ``CONFIG_`` prefix."""
        with suppress(FileNotFoundError):
            return parse_config(gzip.decompress((PROC / "config.gz").read_bytes()).decode())
        for path in (Path(f"/boot/config-{self.release}"), Path("/lib/modules", self.release, "config")):
            with suppress(FileNotFoundError):
                return parse_config(path.read_text())
        raise FactUnavailable("the kernel's configuration is neither in /proc/config.gz nor in /boot or /lib/modules")

    @cached_property
    def namespaces(self) -> frozenset[str]:
        """The kinds of namespaces that the kernel supports."""
        return frozenset(path.name for path in (PROC / "self/ns").iterdir())

    @cached_property
    def user_namespaces_max(self) -> int:
        """The limit of user namespaces per user."""
        return read_sysctl("user/max_user_namespaces")

    @cached_property
    def has_seccomp(self) -> bool:
        """Whether system calls can be filtered."""
        return (SYS / "kernel/seccomp/actions_avail").exists()

    @cached_property
    def mounts(self) -> list[Mount]:
        """The mounts that are visible to this process."""
        return parse_mounts((PROC / "self/mountinfo").read_text(errors="surrogateescape"))

    @cached_property
    def cgroups(self) -> Cgroups:
        """The control groups that the runtime will use."""
        v1 = [mount for mount in self.mounts if mount.filesystem == "cgroup"]
        v2 = next((mount for mount in self.mounts if mount.filesystem == "cgroup2"), None)
        if memory := next((mount for mount in v1 if "memory" in mount.options), None):
            controllers = frozenset(option for mount in v1 for option in mount.options)
            return Cgroups("v1 and v2" if v2 else "v1", controllers, memory.target, True, _is_read_only(memory))
        if v2 is None:
            return Cgroups("")
        top = Path(v2.target)
        controllers = frozenset((top / "cgroup.controllers").read_text().split())
        return Cgroups("v2", controllers, v2.target, not (top / "cgroup.type").exists(), _is_read_only(v2))

    @cached_property
    def ends_with_session(self) -> bool:
        """Whether systemd will kill the cluster when the user logs out, because of ``KillUserProcesses``."""
        groups = (PROC / "self/cgroup").read_text()  # a rootless cluster's cgroup namespace hides the session
        is_in_session = re.search(r"/user-[1-9]\d*\.slice/.*\.scope$", groups, re.MULTILINE)
        if not (is_in_session or (self.user and "XDG_SESSION_ID" in os.environ)) or can_leave_session():
            return False
        files = [file for path in LOGIND for file in ([path] if path.is_file() else sorted(path.glob("*.conf")))]
        values = re.findall(r"^\s*KillUserProcesses\s*=\s*(\w+)", "\n".join(map(Path.read_text, files)), re.MULTILINE)
        return bool(values) and values[-1].lower() in ("yes", "true", "on", "1")


def _is_read_only(cgroups: Mount) -> bool:
    """Return whether a cgroup mount is read-only, or is not writable by the root user of this user namespace."""
    return "ro" in cgroups.options or (os.geteuid() == 0 and not os.access(cgroups.target, os.W_OK))
