"""Chooses the AppArmor profile of a container, and contains the runtime's default profile.

CRI's rules: the field ``apparmor`` overrides the deprecated ``apparmor_profile``. Without either a container gets the
runtime's default profile, if the node has AppArmor; a privileged container does not. A profile that a request names
must already be loaded on the node; otherwise, or without AppArmor, the request is refused.
"""

import asyncio
import logging
import shutil
from pathlib import Path

from knarr.cri_runtime.linux import apparmor
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.isolation import isolation
from knarr.processes import subprocesses
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

DEFAULT = "knarr-default"
FIELD = "config.linux.security_context"
ABI_FILE = Path("/etc/apparmor.d/abi/3.0")
ABI = "abi <abi/3.0>,"
"""The profile line that pins the AppArmor policy ABI. It is left out on AppArmor 2, which has no ABI files.

Without the line, newer parsers may deny more than intended, such as Unix sockets.
"""

PROFILE = f"""
profile {DEFAULT} flags=(attach_disconnected,mediate_deleted) {{
  network,
  unix,
  deny network alg,  # seccomp cannot refuse it to 32-bit programs
  capability,
  file,

  # Containers reach only each other. What manages them may have any label, such as that of the editor in whose
  # terminal the cluster was started. All clusters of a host share this profile, so it cannot name the label.
  signal (send) peer={DEFAULT},
  signal (receive),
  ptrace (trace, read) peer={DEFAULT},
  ptrace (tracedby, readby),

  # Nor anything else that changes mounts, whatever capabilities there are: that is not allowed above.
  deny mount,

  # The kernel's settings in /proc, but for those of processes and of System V shared memory.
  deny /proc/* w,
  deny /proc/[^0-9s]*/** w,
  deny /proc/s[^ey]*/** w,
  deny /proc/se[^l]*/** w,
  deny /proc/sy[^s]*/** w,
  deny /proc/sys/[^k]** w,
  deny /proc/sys/k[^e]** w,
  deny /proc/sys/ke[^r]** w,
  deny /proc/sys/kernel/[^s]** w,
  deny /proc/sys/kernel/s[^h]** w,
  deny /proc/sys/kernel/sh[^m]** w,
  deny /proc/{{sysrq-trigger,mem,kmem,kcore}} rwklx,

  # Below /sys only cgroups stay writable, where they can be written at all.
  deny /sys/* wklx,
  deny /sys/[^f]*/** wklx,
  deny /sys/f[^s]*/** wklx,
  deny /sys/fs/[^c]*/** wklx,
  deny /sys/fs/c[^g]*/** wklx,
  deny /sys/fs/cg[^r]*/** wklx,
  deny /sys/firmware/** rwklx,
  deny /sys/devices/virtual/powercap/** rwklx,
  deny /sys/kernel/{{security,debug}}/** rwklx,
}}
"""
"""The default AppArmor profile for containers, which is at least as strict as containerd's.

It also forbids unmounting (which could expose masked paths), denies debugfs, and limits writes in ``/proc/sys/kernel``
to ``shm*``.
"""


class AppArmor:
    """Selects AppArmor profiles for containers, and loads the default profile on first use."""

    def __init__(self) -> None:
        self._enabled = isolation().has_apparmor and apparmor.is_enabled()
        self._parser = shutil.which("apparmor_parser", path="/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin")
        self._lock = asyncio.Lock()
        self._default: str | None = None

    def describe(self) -> str:
        """Return a short description of AppArmor's status on this node, such as "on" or "off"."""
        if not self._enabled:
            return "off"
        return "on" if self._parser or self._default else "on, but without apparmor_parser there is no default profile"

    async def choose(self, security: cri.LinuxContainerSecurityContext) -> str:
        """Return the name of the container's AppArmor profile, or "" for unconfined. Raises InvalidConfig."""
        field, kind, name = _requested_profile(security)
        if kind == cri.SecurityProfile.Unconfined:
            return ""
        if kind == cri.SecurityProfile.RuntimeDefault:
            return "" if security.privileged else await self.default()
        if not self._enabled:
            raise InvalidConfig(field, f'this node has no AppArmor to enforce "{name}"')
        profiles = apparmor.loaded_profiles()
        if not name or (profiles is not None and name not in profiles):
            raise InvalidConfig(field, f'the AppArmor profile "{name}" is not loaded on this node: use apparmor_parser')
        return name

    async def default(self) -> str:
        """Load the default profile if needed, and return its name. Return "" if it cannot be loaded."""
        async with self._lock:
            if self._default is None:
                self._default = await self._load() if self._enabled else ""
            return self._default

    async def _load(self) -> str:
        """Load the default profile into the kernel, and return its name, or "" on failure.

        If apparmor_parser is not installed, an already loaded copy of the profile is used.
        """
        if self._parser is None:
            if DEFAULT in (apparmor.loaded_profiles() or ()):
                return DEFAULT
            log.warning("containers run without the default AppArmor profile", extra={"cause": "no apparmor_parser"})
            return ""
        text = ABI + PROFILE if ABI_FILE.exists() else PROFILE
        result = await subprocesses.run([self._parser, "--replace", "--skip-cache"], text.encode())
        if result.returncode == 0:
            return DEFAULT
        cause = result.stderr.decode(errors="replace").strip()[-500:]
        log.warning("containers run without the default AppArmor profile", extra={"cause": cause})
        return ""


def _requested_profile(security: cri.LinuxContainerSecurityContext) -> tuple[str, int, str]:
    """Return the requested AppArmor profile as (request field, profile type, name). Raises InvalidConfig."""
    if security.HasField("apparmor"):
        profile = security.apparmor
        return f"{FIELD}.apparmor", profile.profile_type, profile.localhost_ref.removeprefix("localhost/")
    field = f"{FIELD}.apparmor_profile"
    text = security.apparmor_profile
    if text in ("", "runtime/default"):
        return field, cri.SecurityProfile.RuntimeDefault, ""
    if text == "unconfined":
        return field, cri.SecurityProfile.Unconfined, ""
    if text.startswith("localhost/"):
        return field, cri.SecurityProfile.Localhost, text.removeprefix("localhost/")
    raise InvalidConfig(field, f'"{text}" must be runtime/default, unconfined or localhost/NAME')
