"""Checks of kernel limits, and of how much of them is used. This module is pure (it does no I/O)."""

from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.finding import Finding, as_root, error, note, ok, warning

WARNING_RATIO = 0.8
INOTIFY_INSTANCES_LOW, INOTIFY_WATCHES_LOW = 256, 16_384
FILES_MIN, FILES_LOW = 1024, 8192


def inotify(facts: Facts) -> Iterator[Finding]:
    """Check that the inotify limits are high enough, and not nearly reached."""
    instances = facts.inotify_instances_max
    watches = facts.inotify_watches_max
    used = facts.inotify_instances_used
    remedy = as_root(f"sysctl -w fs.inotify.max_user_instances={max(instances * 4, 1024)}")
    if used >= instances * WARNING_RATIO:
        yield warning(f"{used} of {instances} inotify instances are used", remedy)
    elif instances < INOTIFY_INSTANCES_LOW:
        yield note(f"the limit of {instances} inotify instances is low for many pods that watch files", remedy)
    if watches < INOTIFY_WATCHES_LOW:
        yield note(f"the limit of {watches} inotify watches is low for pods that watch files", _WATCHES)
    if used < instances * WARNING_RATIO and instances >= INOTIFY_INSTANCES_LOW and watches >= INOTIFY_WATCHES_LOW:
        yield ok(f"{used} of {instances} inotify instances are used")


_WATCHES = as_root("sysctl -w fs.inotify.max_user_watches=524288")


def open_files(facts: Facts) -> Iterator[Finding]:
    """Check the per-process and system-wide limits on open files."""
    limit = facts.open_files_max
    used = facts.files_used
    host_limit = facts.files_max
    if limit < FILES_LOW:
        message = f"a process may have only {limit} open files, including connections"
        # Only root may raise a hard limit, and sudo cannot run ulimit, which is built into the shell.
        remedy = "ulimit -n 65536" if facts.has_root_shell else "sudo prlimit --pid $$ --nofile=65536"
        yield (error if limit < FILES_MIN else warning)(message, remedy)
    elif used >= host_limit * WARNING_RATIO:
        yield warning(
            f"{used} of {host_limit} files are open on this host", as_root(f"sysctl -w fs.file-max={host_limit * 2}")
        )
    else:
        yield ok(f"a process may have {limit} open files")


def pids(facts: Facts) -> Iterator[Finding]:
    """Check that the host is not close to its limit on threads."""
    used = facts.threads_used
    limit = facts.threads_max
    if used >= limit * WARNING_RATIO:
        remedy = as_root(f"sysctl -w kernel.pid_max={min(limit * 4, 4_194_304)} kernel.threads-max={limit * 4}")
        yield warning(f"{used} of {limit} threads are running", remedy)
    else:
        yield ok(f"{used} of {limit} threads are running")


def connections(facts: Facts) -> Iterator[Finding]:
    """Check that the conntrack table is not nearly full, because the kernel would then drop all new connections."""
    used = facts.conntrack_used
    limit = facts.conntrack_max
    if limit and used >= limit * WARNING_RATIO:
        remedy = as_root(f"sysctl -w net.netfilter.nf_conntrack_max={limit * 4}")
        yield warning(f"{used} of {limit} connections are tracked; beyond that, new ones are dropped", remedy)
    else:
        yield ok(f"{used} of {limit} connections are tracked" if limit else "no connections are tracked yet")
