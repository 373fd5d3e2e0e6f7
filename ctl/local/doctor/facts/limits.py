"""Facts about the host's limits, and about the programs that run on it."""

import errno
import os
import resource
import sys
from contextlib import suppress
from functools import cached_property

from knarr.ctl.local.doctor.facts.installation import Program
from knarr.ctl.local.doctor.facts.kernel import PROC, read_sysctl
from knarr.linux import procfs


class Limits(Program):
    """Kernel limits and their current usage."""

    @cached_property
    def inotify_instances_max(self) -> int:
        """The limit of inotify instances per user."""
        return read_sysctl("fs/inotify/max_user_instances")

    @cached_property
    def inotify_watches_max(self) -> int:
        """The limit of inotify watches per user."""
        return read_sysctl("fs/inotify/max_user_watches")

    @cached_property
    def inotify_instances_used(self) -> int:
        """The number of inotify instances that the cluster's owner uses. Raises PermissionError for other users."""
        if os.geteuid() != self.user:
            raise PermissionError(errno.EPERM, "root's files", "/proc/PID/fd")
        used = 0
        for pid in procfs.pids():
            with suppress(OSError):
                if procfs.owner(pid) == self.user:
                    used += sum(file == "anon_inode:inotify" for file in procfs.open_files(pid))
        return used

    @cached_property
    def open_files_max(self) -> int:
        """The highest limit of open files that a process may set for itself."""
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        return sys.maxsize if hard == resource.RLIM_INFINITY else hard

    @cached_property
    def files_used(self) -> int:
        """The number of open files on the host."""
        return read_sysctl("fs/file-nr")

    @cached_property
    def files_max(self) -> int:
        """The host's limit of open files."""
        return read_sysctl("fs/file-max")

    @cached_property
    def threads_used(self) -> int:
        """The number of threads on the host."""
        return procfs.thread_count()

    @cached_property
    def threads_max(self) -> int:
        """The host's limit of threads."""
        return min(read_sysctl("kernel/pid_max"), read_sysctl("kernel/threads-max"))

    @cached_property
    def conntrack_used(self) -> int:
        """The number of tracked connections."""
        with suppress(FileNotFoundError):
            return read_sysctl("net/netfilter/nf_conntrack_count")
        return 0

    @cached_property
    def conntrack_max(self) -> int:
        """The maximum number of tracked connections, or 0 if connection tracking is not active."""
        with suppress(FileNotFoundError):
            return read_sysctl("net/netfilter/nf_conntrack_max")
        return 0

    @cached_property
    def programs(self) -> frozenset[str]:
        """The names of the processes in this network namespace. The kernel keeps 15 characters of each."""
        names = set()
        for pid in procfs.pids():
            with suppress(OSError):
                # Any user may stat this file, unlike ns/net, and each network namespace has its own.
                if (PROC / str(pid) / "net" / "dev").stat().st_ino == (PROC / "self" / "net" / "dev").stat().st_ino:
                    names.add(procfs.name(pid))
        return frozenset(names)
