"""Checks of kernel limits, and of how much of them is used. Pure."""

from collections.abc import Iterator

from ctl.doctor.facts import Facts
from ctl.doctor.finding import Finding, error, note, ok, warning

NEARLY = 0.8
INOTIFY_INSTANCES_FEW, INOTIFY_WATCHES_FEW = 256, 16_384
FILES_MIN, FILES_FEW = 1024, 8192


def inotify(facts: Facts) -> Iterator[Finding]:
    """Inotify limits. When they are reached, programs that watch files fail with "too many open files"."""
    instances, watches, used = facts.inotify_instances_max, facts.inotify_watches_max, facts.inotify_instances_used
    raise_it = f"sysctl -w fs.inotify.max_user_instances={max(instances * 4, 1024)}"
    if used >= instances * NEARLY:
        yield warning(f"{used} of {instances} inotify instances are used", raise_it)
    elif instances < INOTIFY_INSTANCES_FEW:
        yield note(f"{instances} inotify instances are few for many pods that watch files", raise_it)
    if watches < INOTIFY_WATCHES_FEW:
        yield note(f"{watches} inotify watches are few for pods that watch files", _WATCHES)
    if used < instances * NEARLY and instances >= INOTIFY_INSTANCES_FEW and watches >= INOTIFY_WATCHES_FEW:
        yield ok(f"{used} of {instances} inotify instances are used")


_WATCHES = "sysctl -w fs.inotify.max_user_watches=524288"


def open_files(facts: Facts) -> Iterator[Finding]:
    """Limits of open files. Each connection counts as one. Components raise their own limit as far as they may."""
    limit, used, most = facts.open_files_max, facts.files_used, facts.files_max
    if limit < FILES_FEW:
        what = f"a process may have {limit} open files, and a connection is one"
        yield (error if limit < FILES_MIN else warning)(what, "ulimit -n 65536")
    elif used >= most * NEARLY:
        yield warning(f"{used} of {most} files are open on this machine", f"sysctl -w fs.file-max={most * 2}")
    else:
        yield ok(f"a process may have {limit} open files")


def pids(facts: Facts) -> Iterator[Finding]:
    """The limit of threads."""
    used, most = facts.threads_used, facts.threads_max
    if used >= most * NEARLY:
        raise_it = f"sysctl -w kernel.pid_max={min(most * 4, 4_194_304)} kernel.threads-max={most * 4}"
        yield warning(f"{used} of {most} threads are running", raise_it)
    else:
        yield ok(f"{used} of {most} threads are running")


def connections(facts: Facts) -> Iterator[Finding]:
    """The limit of tracked connections. When it is reached, the kernel drops all new connections, not only the
    cluster's."""
    used, most = facts.conntrack_used, facts.conntrack_max
    if most and used >= most * NEARLY:
        raise_it = f"sysctl -w net.netfilter.nf_conntrack_max={most * 4}"
        yield warning(f"{used} of {most} connections are tracked; beyond that, new ones are dropped", raise_it)
    else:
        yield ok(f"{used} of {most} connections are tracked" if most else "no connections are tracked yet")
