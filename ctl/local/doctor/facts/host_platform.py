"""Facts about the platform that the cluster runs on, such as a container, and about the user's privileges there."""

import errno
import grp
import json
import os
import subprocess
import sys
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path
from typing import Any
lazy import pwd

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.doctor.errors import FactUnavailable
from knarr.ctl.local.doctor.facts.kernel import Kernel
from knarr.ctl.local.host.port_forwarder import start as outside
from knarr.ctl.local.host.rootless import cgroup, id_mapping, isolation, restrictions, sandbox
from knarr.ctl.local.state.isolation import Isolation, last_isolation
from knarr.linux import compat, host_profiles, procfs
from knarr.linux.constants import CLONE_NEWUSER
from knarr.linux.privileges import PRIVILEGES
from knarr.processes.child import Child
lazy from knarr.containers.gpus import HostGpus, find_gpus
lazy from knarr.ctl.local.host.rootless.namespaces import keeper_command, read_record
lazy from knarr.ctl.local.host.systemd import is_installed, unit_name

CONTAINER = "a container"
CHROOT = "a chroot"
USER_NAMESPACE = "a user namespace"
GVISOR = "gVisor"
WSL = "WSL"
PI = "a Raspberry Pi"


class Platform(Kernel):
    """The platform that the cluster runs on."""

    @cached_property
    def gpus(self) -> HostGpus:
        """The host's GPUs, and what their driver lacks."""
        return find_gpus()

    @cached_property
    def places(self) -> list[str]:
        """The special environments that this process runs in, such as a chroot, a container or WSL, innermost first."""
        is_in = {
            USER_NAMESPACE: PRIVILEGES.is_confined and not rootless_user(),
            CHROOT: sandbox.is_chroot(),
            CONTAINER: sandbox.is_container(),
            GVISOR: compat.IS_GVISOR,
            WSL: "microsoft" in self.release.lower(),
            PI: "Raspberry Pi" in _text(Path("/sys/firmware/devicetree/base/model")),
        }
        return [place for place in is_in if is_in[place]]

    @cached_property
    def may_be_restricted(self) -> bool:
        """Whether something may deny a step of a container's start, even to a process with all capabilities."""
        return sandbox.may_be_restricted()

    @cached_property
    def refusal(self) -> tuple[str, str] | None:
        """The failed step and its error from a trial container start, or None if the trial succeeds."""
        if os.geteuid() and not self.user:
            raise PermissionError(errno.EPERM, "the cluster belongs to root")
        try:
            return sandbox.try_namespaces()
        except ChildProcessError as err:
            raise FactUnavailable(str(err)) from err

    @cached_property
    def uses_ptrace(self) -> bool:
        """Whether the node isolates its containers with ptrace, or would if it started. Raises LocalClusterError."""
        return isolation.uses_ptrace(self.layout, isolation.Need.CONTAINERS)

    @cached_property
    def pod_isolation(self) -> Isolation:
        """The isolation that the cluster's pods have, or would get."""
        return isolation.pod_isolation(self.layout)

    @cached_property
    def may_administer(self) -> bool:
        """Whether the user is likely to control the host, which someone in a container or sandbox does not."""
        if CONTAINER in self.places or GVISOR in self.places:
            return False
        groups = {group.gr_name for group in grp.getgrall() if group.gr_gid in os.getgroups()}
        return not self.user or not groups.isdisjoint(("sudo", "wheel", "admin"))

    @cached_property
    def ptrace_refusal(self) -> str:
        """The error message from trying ptrace(2) on this host, or an empty string if ptrace works."""
        return sandbox.ptrace_refusal()

    @cached_property
    def blocking_sysctls(self) -> list[str]:
        """The names of the sysctls that currently block unprivileged user namespaces."""
        return restrictions.blocking_sysctls()

    @cached_property
    def has_subordinate_ids(self) -> bool:
        """Whether a rootless cluster can use subordinate IDs. Raises LocalClusterError if newuidmap fails."""
        if self.has_live_namespaces:
            return bool(self._record.ranges)
        if ranges := id_mapping.subordinate_ranges():
            argv = keeper_command("doctor", CLONE_NEWUSER)
            with closing(Child(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)) as keeper:
                if keeper.stdout and keeper.stdout.readline() == b"0\n":
                    id_mapping.write_maps(keeper.pid, ranges)
        return bool(ranges)

    @cached_property
    def has_cgroup(self) -> bool:
        """Whether a rootless cluster has, or would get, a cgroup from the user's systemd."""
        return bool(
            self._record.has_cgroup if self.has_live_namespaces else cgroup.scope_command(unit_name(self.layout))
        )

    @cached_property
    def delegated(self) -> frozenset[str]:
        """The cgroup controllers that are delegated to the user's systemd instance."""
        init_cgroup = ""
        with suppress(OSError):  # /proc may hide the processes of other users
            init_cgroup = procfs.cgroups(1).get("", "")
        service = cgroup.user_service(self.user, init_cgroup) if os.geteuid() else cgroup.TOP
        return frozenset((service / "cgroup.controllers").read_text().split())

    @cached_property
    def lingers(self) -> bool:
        """Whether the user's systemd keeps running after the last logout."""
        with suppress(KeyError):
            return Path("/var/lib/systemd/linger", pwd.getpwuid(self.user).pw_name).exists()
        return False

    @cached_property
    def starts_at_boot(self) -> bool:
        """Whether the cluster has a systemd unit."""
        return is_installed(self.layout)

    @cached_property
    def apparmor_profiles(self) -> list[host_profiles.HostProfile]:
        """The enforced AppArmor profiles that attach to programs by their path."""
        return host_profiles.read_enforced()

    @cached_property
    def enforces_selinux(self) -> bool:
        """Whether SELinux is in enforcing mode."""
        return _text(Path("/sys/fs/selinux/enforce")).strip() == "1"

    @cached_property
    def interpreter_paths(self) -> tuple[Path, Path]:
        """The path of the Python interpreter, before and after resolving symlinks."""
        return Path(sys.executable), Path(sys.executable).resolve()

    @cached_property
    def has_live_namespaces(self) -> bool:
        """Whether the namespaces of a rootless cluster exist."""
        return bool(self._record.holder.alive())

    @cached_property
    def forwarded(self) -> dict[str, Any] | None:
        """The port forwarder's status report, or None if the forwarder is not running."""
        if not outside.is_running(self._record.pid):
            return None
        return dict(json.loads((self.layout.logs / outside.REPORT).read_text()))

    @cached_property
    def proxied_ports(self) -> list[dict[str, str]]:
        """The ports that the proxy of a running node has opened on the host, because the node uses ptrace."""
        is_running = last_isolation(self.layout).opens_ports_on_host and self.layout.pid_file("proxy").exists()
        return outside.forwarded_ports(self.layout.logs) if is_running else []

    @cached_property
    def _record(self) -> Any:
        return read_record(self.layout)


def _text(path: Path) -> str:
    with suppress(OSError):
        return path.read_text(errors="replace")
    return ""
