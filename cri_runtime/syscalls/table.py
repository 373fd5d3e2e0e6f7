"""The table of system calls, which says for each call whether it is intercepted, and by which handler.

Related calls share the handler of the newest variant. For example, chmod(2) uses the handler of fchmodat2(2). In the
rows, "t" is the calling thread. Calls whose names end in 32 or 64 are made only by 32-bit programs.
"""

import errno
import os
import socket
from collections.abc import Callable, Iterable

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.syscalls.handlers import attributes, entries, ids, ipc, opening, processes, sockets, status
from knarr.cri_runtime.syscalls.handlers.arguments import AT_SYMLINK_NOFOLLOW as NOFOLLOW
from knarr.cri_runtime.syscalls.handlers.arguments import DESCRIPTOR, signed
from knarr.cri_runtime.syscalls.handlers.attributes import list_xattrs, set_times, use_xattr
from knarr.cri_runtime.syscalls.model.credentials import EFFECTIVE, REAL
from knarr.cri_runtime.syscalls.model.permissions import READ, WRITE
from knarr.cri_runtime.syscalls.results import Result
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import CWD, INT
from knarr.linux.constants import AF_NETLINK, AF_PACKET, RLIMITS, SO_PEERCRED

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.syscalls.one_sided import EmulatedParts, NativeParts

type Handler = Callable[..., Result]
type Test = tuple[int, int | None, int]
"""The position of an argument, the value that it must have (None for anything but 0), and a mask to apply first."""

_CREAT = os.O_CREAT | os.O_WRONLY | os.O_TRUNC
_UNTRACEABLE_CLONES = 0x7E820000
"""The flags of clone(2) that create a namespace, and CLONE_UNTRACED."""
_F_SETOWN, _IPV6_V6ONLY, _PROT_EXEC, _MAP_ANONYMOUS, _SOCKET_TYPE = 8, 26, 4, 0x20, 0xF
_LOCKING = 5, 6, 7, 36, 37, 38, 1024
"""The commands of fcntl(2) for record locks, open file description locks and leases."""
_ANCILLARY_OPTIONS = {socket.SOL_SOCKET: [16], socket.IPPROTO_IP: [8, 12, 13], socket.IPPROTO_IPV6: [49, 51, 66]}
"""The socket options that ask for credentials, a datagram's destination, its hop limit or its traffic class."""
_GROUP_OPTIONS = {
    socket.SOL_SOCKET: [6, 25],
    socket.IPPROTO_IP: [32, 34, 35, 36, 39, 40, 42, 45, 46, 47],
    socket.IPPROTO_IPV6: [17, 20, 21, 42, 45, 46, 47],
}
"""The socket options that allow broadcast, choose an interface, control multicast, or join or leave a group."""
_EMULATED_OPTIONS = [
    ((1, level, INT), (2, option, INT))
    for level, options in (*_ANCILLARY_OPTIONS.items(), *_GROUP_OPTIONS.items())
    for option in options
]
_V6_ONLY = (1, socket.IPPROTO_IPV6, INT), (2, _IPV6_V6ONLY, INT)
_MULTICAST_IF = (1, socket.IPPROTO_IP, INT), (2, 32, INT)


class Call:
    """How one system call is handled.

    If ``when`` is given, the call is intercepted only if its arguments pass all tests of one of these alternatives.
    ``may_wait`` tests whether the arguments may make the call block, in which case a signal may make it fail with
    EINTR. In all other cases, an intercepted call is restarted after a signal.
    """

    def __init__(
        self, handler: Handler, when: Iterable[tuple[Test, ...]] = (), may_wait: Callable[..., bool] | None = None
    ) -> None:
        self.handler = handler
        self.when = tuple(when)
        self.may_wait = may_wait


def _calls(rows: dict[str, Handler | Call]) -> dict[str, Call]:
    return {name: row if isinstance(row, Call) else Call(row) for name, row in rows.items()}


def _one_of(index: int, *values: int | None, mask: int = INT) -> list[tuple[Test, ...]]:
    return [((index, value, mask),) for value in values]


def emulated(find: Callable[[EmulatedParts], Handler], *first: object) -> Handler:
    """Return a handler that calls a method which exists only without namespaces. ``first`` precede the arguments."""
    return lambda thread, *args: find(thread)(thread, *first, *args)


def native(find: Callable[[NativeParts], Handler]) -> Handler:
    """Return a handler that calls a method which exists only with namespaces."""
    return lambda thread, *args: find(thread)(thread, *args)


def _also_when(name: str, *when: tuple[Test, ...]) -> Call:
    return Call(_ALWAYS[name].handler, (*_ALWAYS[name].when, *when))


def _fcntl(thread: Thread, fd: int, command: int, value: int, *_: int) -> Result:
    if command & INT != _F_SETOWN:
        return emulated(lambda t: t.files.lock, "fcntl")(thread, fd, command, value)
    processes.signal_one(thread, abs(signed(value)), 0)
    return None


def _about_processes(*names: str) -> dict[str, Handler | Call]:
    def row(name: str) -> Call:
        return Call(lambda t, *args: processes.about_process(t, name, *args), _one_of(0, None))

    return {name: row(name) for name in names}


def _waiting(handler: Handler) -> Call:
    return Call(handler, may_wait=lambda *_: True)


def _xattr_rows(call: str) -> dict[str, Handler | Call]:
    return {
        call: lambda t, path, *args: use_xattr(t, call, CWD, path, 0, *args),
        f"l{call}": lambda t, path, *args: use_xattr(t, call, CWD, path, NOFOLLOW, *args),
        f"f{call}": lambda t, fd, *args: use_xattr(t, call, fd, DESCRIPTOR, 0, *args),
    }


_IDS: dict[str, Handler | Call] = {
    "getuid": lambda t, *_: t.credentials.uids[REAL],
    "geteuid": lambda t, *_: t.credentials.uids[EFFECTIVE],
    "getresuid": lambda t, *addresses: ids.report_ids(t, t.credentials.uids, *addresses[:3]),
    "getgid": lambda t, *_: t.credentials.gids[REAL],
    "getegid": lambda t, *_: t.credentials.gids[EFFECTIVE],
    "getresgid": lambda t, *addresses: ids.report_ids(t, t.credentials.gids, *addresses[:3]),
    "setuid": lambda t, *uids: ids.set_uids(t, *uids[:1]),
    "setreuid": lambda t, *uids: ids.set_uids(t, *uids[:2]),
    "setresuid": lambda t, *uids: ids.set_uids(t, *uids[:3]),
    "setgid": lambda t, *gids: ids.set_gids(t, *gids[:1]),
    "setregid": lambda t, *gids: ids.set_gids(t, *gids[:2]),
    "setresgid": lambda t, *gids: ids.set_gids(t, *gids[:3]),
    "setfsuid": ids.setfsuid,
    "setfsgid": ids.setfsgid,
    "getgroups": ids.getgroups,
    "setgroups": ids.setgroups,
}

_IPC: dict[str, Handler | Call] = {
    "shmget": lambda t, *args: ipc.get(t, "shm", *args),
    "semget": lambda t, *args: ipc.get(t, "sem", *args),
    "msgget": lambda t, *args: ipc.get(t, "msg", *args),
    "shmctl": lambda t, number, command, status, *_: ipc.control(t, "shm", number, command, status),
    "semctl": lambda t, number, _index, command, status, *_: ipc.control(t, "sem", number, command, status),
    "msgctl": lambda t, number, command, status, *_: ipc.control(t, "msg", number, command, status),
    "shmat": ipc.shmat,
    "semop": _waiting(ipc.semop),
    "semtimedop": _waiting(ipc.semop),
    "msgsnd": _waiting(lambda t, number, *_: ipc.use(t, "msg", number, WRITE)),
    "msgrcv": _waiting(lambda t, number, *_: ipc.use(t, "msg", number, READ)),
}

_ALWAYS = _calls(
    {
        "newfstatat": status.fstatat,
        "stat": lambda t, path, result, *_: status.fstatat(t, CWD, path, result, 0),
        "lstat": lambda t, path, result, *_: status.fstatat(t, CWD, path, result, NOFOLLOW),
        "fstat": lambda t, fd, result, *_: status.fstatat(t, fd, DESCRIPTOR, result, 0),
        "statx": status.extended_stat,
        "faccessat2": status.faccessat,
        "faccessat": lambda t, dirfd, path, requested, *_: status.faccessat(t, dirfd, path, requested, 0),
        "access": lambda t, path, requested, *_: status.faccessat(t, CWD, path, requested, 0),
        "readlinkat": status.readlinkat,
        "readlink": lambda t, *args: status.readlinkat(t, CWD, *args),
        "statfs": lambda t, path, result, *_: status.statfs(t, CWD, path, result),
        "inotify_add_watch": status.add_watch,
        "chdir": lambda t, path, *_: status.chdir(t, CWD, path),
        "fchdir": lambda t, fd, *_: status.chdir(t, fd, DESCRIPTOR),
        "chroot": status.chroot,
        "truncate": attributes.truncate,
        "openat": Call(opening.openat, may_wait=opening.may_wait),
        "open": Call(
            lambda t, *args: opening.openat(t, CWD, *args), (), lambda t, *args: opening.may_wait(t, CWD, *args)
        ),
        "creat": Call(
            lambda t, path, mode, *_: opening.openat(t, CWD, path, _CREAT, mode),
            may_wait=lambda t, path, *_: opening.may_wait(t, CWD, path, _CREAT),
        ),
        "execveat": opening.execveat,
        "execve": lambda t, path, argv, envp, *_: opening.execveat(t, CWD, path, argv, envp, 0),
        "mkdirat": entries.mkdirat,
        "mkdir": lambda t, *args: entries.mkdirat(t, CWD, *args),
        "mknodat": entries.mknodat,
        "mknod": lambda t, *args: entries.mknodat(t, CWD, *args),
        "symlinkat": entries.symlinkat,
        "symlink": lambda t, target, path, *_: entries.symlinkat(t, target, CWD, path),
        "linkat": entries.linkat,
        "link": lambda t, old, new, *_: entries.linkat(t, CWD, old, CWD, new, 0),
        "unlinkat": entries.unlinkat,
        "unlink": lambda t, path, *_: entries.unlinkat(t, CWD, path, 0),
        "rmdir": lambda t, path, *_: entries.unlinkat(t, CWD, path, entries.AT_REMOVEDIR),
        "renameat2": entries.renameat,
        "renameat": lambda t, old_dirfd, old, dirfd, new, *_: entries.renameat(t, old_dirfd, old, dirfd, new, 0),
        "rename": lambda t, old, new, *_: entries.renameat(t, CWD, old, CWD, new, 0),
        "fchmodat2": attributes.fchmodat,
        "fchmodat": lambda t, dirfd, path, mode, *_: attributes.fchmodat(t, dirfd, path, mode, 0),
        "fchmod": lambda t, fd, mode, *_: attributes.fchmodat(t, fd, DESCRIPTOR, mode, 0),
        "chmod": lambda t, path, mode, *_: attributes.fchmodat(t, CWD, path, mode, 0),
        "fchownat": attributes.fchownat,
        "fchown": lambda t, fd, uid, gid, *_: attributes.fchownat(t, fd, DESCRIPTOR, uid, gid, 0),
        "chown": lambda t, path, uid, gid, *_: attributes.fchownat(t, CWD, path, uid, gid, 0),
        "lchown": lambda t, path, uid, gid, *_: attributes.fchownat(t, CWD, path, uid, gid, NOFOLLOW),
        "utimensat": lambda t, dirfd, path, times, flags, *_: set_times(
            t, dirfd, path, times, flags, attributes.TIMESPECS
        ),
        "futimesat": lambda t, dirfd, path, times, *_: set_times(t, dirfd, path, times, 0, attributes.TIMEVALS),
        "utimes": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, attributes.TIMEVALS),
        "utime": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, attributes.SECONDS),
        **_xattr_rows("getxattr"),
        **_xattr_rows("setxattr"),
        **_xattr_rows("removexattr"),
        "listxattr": lambda t, path, result, size, *_: list_xattrs(t, CWD, path, 0, result, size),
        "llistxattr": lambda t, path, result, size, *_: list_xattrs(t, CWD, path, NOFOLLOW, result, size),
        "flistxattr": lambda t, fd, result, size, *_: list_xattrs(t, fd, DESCRIPTOR, 0, result, size),
        **_IDS,
        "capget": ids.capget,
        "capset": ids.capset,
        "prctl": Call(ids.prctl, _one_of(0, *ids.PRCTL_OPTIONS)),
        "kill": processes.kill,
        "tkill": processes.signal_one,
        "rt_sigqueueinfo": processes.signal_one,
        "tgkill": lambda t, _pid, *args: processes.signal_one(t, *args),
        "rt_tgsigqueueinfo": lambda t, _pid, *args: processes.signal_one(t, *args),
        "pidfd_send_signal": processes.signal_pidfd,
        "prlimit64": Call(processes.prlimit, _one_of(0, None)),
        **_about_processes("process_vm_readv", "process_vm_writev"),
        **_about_processes("sched_setaffinity", "sched_setattr", "sched_setparam", "sched_setscheduler"),
        "setpriority": lambda t, *args: processes.about_selection(t, "setpriority", 0, *args),
        "ioprio_set": lambda t, *args: processes.about_selection(t, "ioprio_set", 1, *args),
        **_IPC,
        "socket": Call(
            sockets.create,
            [
                *_one_of(0, AF_PACKET),
                *(
                    ((0, family, INT), (1, socket.SOCK_RAW, _SOCKET_TYPE))
                    for family in (socket.AF_INET, socket.AF_INET6)
                ),
            ],
        ),
        "bind": sockets.bind,
        "connect": Call(sockets.connect, may_wait=sockets.may_wait),
        "listen": sockets.listen,
        "socketpair": sockets.socketpair,
        "getsockopt": Call(
            sockets.getsockopt,
            (((1, socket.SOL_SOCKET, INT), (2, option, INT)) for option in (SO_PEERCRED, sockets.SO_PEERGROUPS)),
        ),
    }
)
"""The calls that both kinds of container intercept."""

_OF_NAMESPACES = _calls(
    {
        "ptrace": Call(native(lambda t: t.processes.give_way), _one_of(0, ptrace.TRACEME, ptrace.ATTACH, ptrace.SEIZE)),
        "unshare": native(lambda t: t.processes.unshare),
        "setns": native(lambda t: t.processes.setns),
        "mount": native(lambda t: t.processes.mount),
        **dict.fromkeys(("umount2", "move_mount", "pivot_root"), native(lambda t: t.processes.change_mounts)),
        **dict.fromkeys(
            ("sethostname", "setdomainname", "fsopen", "fspick", "mount_setattr"),
            native(lambda t: t.processes.administer),
        ),
    }
)
"""The calls that work only with namespaces. A container without them gets an error that explains why."""

WITH_NAMESPACES = _ALWAYS | _OF_NAMESPACES | _calls({"openat2": opening.open_restricted})
"""The calls that a container with namespaces and a single ID intercepts. The kernel executes all others."""

WITH_PTRACE = _ALWAYS | _calls(
    {
        **{
            name: Call(emulated(lambda t: t.processes.refuse, name), call.when) for name, call in _OF_NAMESPACES.items()
        },
        "open_tree": emulated(lambda t: t.processes.refuse, "open_tree"),
        "ptrace": emulated(lambda t: t.processes.trace),
        "prlimit64": _also_when("prlimit64", ((1, RLIMITS["RLIMIT_NPROC"], INT), (2, None, INT))),
        "setrlimit": Call(
            lambda t, which, new, *_: processes.prlimit(t, 0, which, new, 0), _one_of(0, RLIMITS["RLIMIT_NPROC"])
        ),
        "clone": Call(
            emulated(lambda t: t.processes.clone),
            (((0, 1 << bit, 1 << bit),) for bit in range(32) if _UNTRACEABLE_CLONES >> bit & 1),
        ),
        **{name: emulated(lambda t: t.files.list, name) for name in ("getdents", "getdents64")},
        "flock": emulated(lambda t: t.files.lock, "flock"),
        "fstatfs": lambda t, fd, result, *_: status.statfs(t, fd, DESCRIPTOR, result),
        "mmap": Call(emulated(lambda t: t.files.map_code), [((2, _PROT_EXEC, _PROT_EXEC), (3, 0, _MAP_ANONYMOUS))]),
        "getcwd": emulated(lambda t: t.paths.getcwd),
        "umask": emulated(lambda t: t.paths.umask),
        "prctl": _also_when("prctl", *_one_of(0, ids.PR_GET_AUXV)),
        "getppid": emulated(lambda t: t.processes.get_parent),
        **_about_processes("pidfd_open", "getpgid", "getsid"),
        "fcntl": Call(_fcntl, _one_of(1, _F_SETOWN, *_LOCKING)),
        "uname": emulated(lambda t: t.processes.uname),
        **{name: emulated(lambda t: t.processes.ipc.use_queue, name) for name in ("mq_open", "mq_unlink")},
        "accept4": emulated(lambda t: t.sockets.accept4),
        "accept": emulated(lambda t: t.sockets.accept),
        "getsockname": emulated(lambda t: t.sockets.report_name, "getsockname"),
        "getpeername": emulated(lambda t: t.sockets.report_name, "getpeername"),
        "setsockopt": Call(emulated(lambda t: t.sockets.set_option), [_V6_ONLY, *_EMULATED_OPTIONS]),
        "getsockopt": _also_when("getsockopt", _V6_ONLY, _MULTICAST_IF),
        "socket": _also_when("socket", ((0, AF_NETLINK, INT), (2, 0, INT))),
        "ioctl": Call(emulated(lambda t: t.sockets.control), _one_of(1, 0x8900, mask=0xFFFFFF00)),
        "sendto": Call(emulated(lambda t: t.sockets.sendto), _one_of(4, None)),
        "recvfrom": Call(emulated(lambda t: t.sockets.recvfrom), _one_of(4, None)),
        "sendmsg": emulated(lambda t: t.sockets.sendmsg),
        "sendmmsg": emulated(lambda t: t.sockets.sendmmsg),
        "recvmsg": emulated(lambda t: t.sockets.recvmsg),
        "recvmmsg": emulated(lambda t: t.sockets.recvmmsg),
    }
)
"""The calls that a container without namespaces intercepts."""

WITH_PROCESS_LIMIT = _calls(
    {
        **{name: WITH_PTRACE[name].handler for name in ("clone", "prlimit64")},
        **{name: emulated(lambda t: t.processes.limits.fork, name) for name in ("fork", "vfork")},
        "getrlimit": lambda t, which, old, *_: processes.prlimit(t, 0, which, 0, old),
    }
)
"""The calls that such a container also intercepts if the number of its processes is limited."""

WHILE_DEBUGGING = _calls({"wait4": emulated(lambda t: t.processes.debugging.wait)})
"""The calls that are also intercepted in a thread that has attached to another one with ptrace(2)."""

HARMLESS = """
    adjtimex alarm arch_prctl brk cachestat clock_adjtime clock_getres clock_gettime clock_nanosleep close close_range
    copy_file_range dup dup2 dup3 epoll_create epoll_create1 epoll_ctl epoll_pwait epoll_pwait2 epoll_wait eventfd
    eventfd2 exit exit_group fadvise64 fallocate fdatasync fork fsync ftruncate futex futex_requeue futex_wait
    futex_waitv futex_wake get_mempolicy get_robust_list get_thread_area getcpu getitimer getpgrp getpid getpriority
    getrandom getrlimit getrusage gettid gettimeofday inotify_init inotify_init1 inotify_rm_watch io_cancel io_destroy
    io_getevents io_pgetevents io_setup io_submit ioprio_get lseek madvise map_shadow_stack mbind membarrier
    memfd_create memfd_secret mincore mlock mlock2 mlockall modify_ldt mprotect mq_getsetattr mq_notify mq_timedreceive
    mq_timedsend mremap mseal msync munlock munlockall munmap nanosleep pause personality pipe pipe2 pkey_alloc
    pkey_free pkey_mprotect poll ppoll pread64 preadv preadv2 process_mrelease pselect6 pwrite64 pwritev pwritev2 read
    readahead readv remap_file_pages restart_syscall rseq rt_sigaction rt_sigpending rt_sigprocmask rt_sigreturn
    rt_sigsuspend rt_sigtimedwait sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr
    sched_getparam sched_getscheduler sched_rr_get_interval sched_yield seccomp select sendfile set_mempolicy
    set_robust_list set_thread_area set_tid_address setitimer setpgid setsid shmdt shutdown sigaltstack
    signalfd signalfd4 splice sync sync_file_range syncfs sysinfo tee time timer_create timer_delete timer_getoverrun
    timer_gettime timer_settime timerfd_create timerfd_gettime timerfd_settime times uretprobe vfork vmsplice wait4
    waitid write writev
"""
"""The calls that the kernel executes for a container without namespaces. An unlisted call fails with ENOSYS."""

_WITH_IDS = (*_IDS, "chown", "fchown", "lchown")
WITH_NAMESPACES_32 = WITH_NAMESPACES | _calls(
    {
        **{f"{name}32": _ALWAYS[name] for name in _WITH_IDS},
        # In 32-bit programs, these are obsolete calls with 16-bit IDs, which C libraries stopped using in 2001.
        **dict.fromkeys((*_WITH_IDS, "stat", "lstat", "fstat"), lambda *_: -errno.ENOSYS),
        # The structures of System V IPC have other layouts in 32-bit programs, so the kernel's owners apply.
        **dict.fromkeys(_IPC, lambda *_: None),
        "fstatat64": status.fstatat64,
        "stat64": lambda t, path, result, *_: status.fstatat64(t, CWD, path, result, 0),
        "lstat64": lambda t, path, result, *_: status.fstatat64(t, CWD, path, result, NOFOLLOW),
        "fstat64": lambda t, fd, result, *_: status.fstatat64(t, fd, DESCRIPTOR, result, 0),
        "statfs64": _ALWAYS["statfs"],
        "truncate64": _ALWAYS["truncate"],
        "utimensat_time64": _ALWAYS["utimensat"],
        "utimensat": lambda t, fd, path, times, flags, *_: set_times(
            t, fd, path, times, flags, attributes.TIMESPECS_32
        ),
        "futimesat": lambda t, dirfd, path, times, *_: set_times(t, dirfd, path, times, 0, attributes.TIMEVALS_32),
        "utimes": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, attributes.TIMEVALS_32),
        "utime": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, attributes.SECONDS_32),
    }
)
"""The same as ``WITH_NAMESPACES`` for 32-bit programs, which do not run without namespaces."""
