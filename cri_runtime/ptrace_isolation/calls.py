"""Lists the system calls that a container may make, and the handlers of those that the tracer must translate.

A call that is not listed here fails with ENOSYS. The exception is socket(2), whose rules are in ``filters.py``.
"""

import os
from collections.abc import Callable

from knarr.cri_runtime.id_emulation import calls as shared
from knarr.cri_runtime.id_emulation.handlers.arguments import AT_SYMLINK_NOFOLLOW as NOFOLLOW
from knarr.cri_runtime.id_emulation.handlers.arguments import DESCRIPTOR
from knarr.cri_runtime.id_emulation.handlers.attributes import SECONDS, TIMESPECS, TIMEVALS
from knarr.cri_runtime.id_emulation.handlers.entries import AT_REMOVEDIR
from knarr.cri_runtime.id_emulation.handlers.processes import signed
from knarr.cri_runtime.id_emulation.paths import CWD
from knarr.cri_runtime.ptrace_isolation.handlers import attributes, entries, opening, processes, sockets, space
from knarr.cri_runtime.ptrace_isolation.handlers.attributes import set_times
from knarr.cri_runtime.ptrace_isolation.scratch import Steps

Handler = Callable[..., int | Steps | None]

HARMLESS = """
    alarm arch_prctl brk cachestat clock_getres clock_gettime clock_nanosleep close close_range copy_file_range dup dup2
    dup3 epoll_create epoll_create1 epoll_ctl epoll_pwait epoll_pwait2 epoll_wait eventfd eventfd2 exit exit_group
    fadvise64 fallocate fdatasync flock fork fsync ftruncate futex futex_requeue futex_wait futex_waitv
    futex_wake get_mempolicy get_robust_list get_thread_area getcpu getitimer getpgid getpgrp getpid getppid getpriority
    getrandom getrlimit getrusage getsid gettid gettimeofday inotify_init inotify_init1 inotify_rm_watch io_cancel
    io_destroy io_getevents io_pgetevents io_setup io_submit ioprio_get lseek madvise map_shadow_stack mbind membarrier
    memfd_create mincore mlock mlock2 mlockall mprotect mremap mseal msgrcv msgsnd msync munlock munlockall munmap
    nanosleep pause personality pipe pipe2 pkey_alloc pkey_free pkey_mprotect poll ppoll pread64 preadv preadv2 pselect6
    pwrite64 pwritev pwritev2 read readahead readv restart_syscall rseq rt_sigaction rt_sigpending rt_sigprocmask
    rt_sigreturn rt_sigsuspend rt_sigtimedwait sched_get_priority_max sched_get_priority_min sched_getaffinity
    sched_getattr sched_getparam sched_getscheduler sched_rr_get_interval sched_yield seccomp select semop semtimedop
    sendfile set_mempolicy set_robust_list set_thread_area set_tid_address setitimer setpgid setrlimit setsid shmat
    shmdt shutdown sigaltstack signalfd signalfd4 splice sync sync_file_range syncfs sysinfo tee time timer_create
    timer_delete timer_getoverrun timer_gettime timer_settime timerfd_create timerfd_gettime timerfd_settime times vfork
    vmsplice wait4 waitid write writev
    clone fcntl ioctl mmap getsockopt setsockopt prctl prlimit64 recvfrom sendto msgctl semctl shmctl
"""
"""The system calls that the kernel executes without involving the tracer.

The calls in the last line are an exception: ``filters.py`` intercepts them if they have certain arguments.
"""

_CREAT = os.O_CREAT | os.O_WRONLY | os.O_TRUNC
_SHARED = """
    stat lstat fstat newfstatat statx fchdir listxattr llistxattr flistxattr getuid geteuid getresuid getgid getegid
    getresgid setuid setreuid setresuid setgid setregid setresgid setfsuid setfsgid getgroups setgroups capget capset
    socketpair chown fchown lchown fchownat
"""
"""The system calls for which the tracer reuses the handlers of ``id_emulation``.

Those handlers work unchanged, because they never let the kernel resolve a container's path.
"""
_SHARED_HANDLERS: dict[str, Handler] = shared.HANDLERS  # type: ignore[assignment]  # those above open no file
_UNSUPPORTED = "mount umount2 fsopen open_tree move_mount pivot_root unshare setns clone ptrace sethostname"


def _xattr_handlers(call: str) -> dict[str, Handler]:
    return {
        call: lambda t, path, *args: attributes.use_xattr(t, call, CWD, path, 0, *args),
        f"l{call}": lambda t, path, *args: attributes.use_xattr(t, call, CWD, path, NOFOLLOW, *args),
        f"f{call}": lambda t, fd, *args: attributes.use_xattr(t, call, fd, DESCRIPTOR, 0, *args),
    }


# In this table, "t" is the calling thread.
HANDLERS: dict[str, Handler] = {
    **{name: _SHARED_HANDLERS[name] for name in _SHARED.split()},
    **{name: processes.unsupported(name) for name in _UNSUPPORTED.split()},
    "openat": opening.openat,
    "open": lambda t, *args: opening.openat(t, CWD, *args),
    "creat": lambda t, path, mode, *_: opening.openat(t, CWD, path, _CREAT, mode),
    "execveat": opening.execveat,
    "execve": lambda t, path, argv, envp, *_: opening.execveat(t, CWD, path, argv, envp, 0),
    "getdents64": entries.getdents,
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
    "rmdir": lambda t, path, *_: entries.unlinkat(t, CWD, path, AT_REMOVEDIR),
    "renameat2": entries.renameat,
    "renameat": lambda t, old_dirfd, old, dirfd, new, *_: entries.renameat(t, old_dirfd, old, dirfd, new, 0),
    "rename": lambda t, old, new, *_: entries.renameat(t, CWD, old, CWD, new, 0),
    "faccessat2": attributes.faccessat,
    "faccessat": lambda t, dirfd, path, requested, *_: attributes.faccessat(t, dirfd, path, requested, 0),
    "access": lambda t, path, requested, *_: attributes.faccessat(t, CWD, path, requested, 0),
    "readlinkat": attributes.readlinkat,
    "readlink": lambda t, *args: attributes.readlinkat(t, CWD, *args),
    "statfs": lambda t, path, result, *_: space.statfs(t, CWD, path, result),
    "fstatfs": lambda t, fd, result, *_: space.statfs(t, fd, DESCRIPTOR, result),
    "mmap": space.map_code,
    "inotify_add_watch": attributes.add_watch,
    "truncate": attributes.truncate,
    "fchmodat2": attributes.fchmodat,
    "fchmodat": lambda t, dirfd, path, mode, *_: attributes.fchmodat(t, dirfd, path, mode, 0),
    "fchmod": lambda t, fd, mode, *_: attributes.fchmodat(t, fd, DESCRIPTOR, mode, 0),
    "chmod": lambda t, path, mode, *_: attributes.fchmodat(t, CWD, path, mode, 0),
    "utimensat": lambda t, dirfd, path, times, flags, *_: set_times(t, dirfd, path, times, flags, TIMESPECS),
    "futimesat": lambda t, dirfd, path, times, *_: set_times(t, dirfd, path, times, 0, TIMEVALS),
    "utimes": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, TIMEVALS),
    "utime": lambda t, path, times, *_: set_times(t, CWD, path, times, 0, SECONDS),
    **_xattr_handlers("getxattr"),
    **_xattr_handlers("setxattr"),
    **_xattr_handlers("removexattr"),
    "chdir": attributes.chdir,
    "getcwd": attributes.getcwd,
    "chroot": attributes.chroot,
    "umask": attributes.umask,
    "kill": processes.kill,
    "tkill": processes.signal_thread,
    "rt_sigqueueinfo": processes.signal_thread,
    "tgkill": lambda t, _pid, *args: processes.signal_thread(t, *args),
    "rt_tgsigqueueinfo": lambda t, _pid, *args: processes.signal_thread(t, *args),
    "pidfd_send_signal": processes.signal_pidfd,
    **dict.fromkeys(("pidfd_open", "prlimit64", "process_vm_readv", "process_vm_writev"), processes.about_process),
    **{f"sched_set{name}": processes.about_process for name in ("affinity", "attr", "param", "scheduler")},
    "setpriority": lambda t, kind, pid, *_: processes.about_selection(t, kind, 0, pid),
    "ioprio_set": lambda t, kind, pid, *_: processes.about_selection(t, kind, 1, pid),
    "fcntl": lambda t, _fd, _command, pid, *_: processes.about_process(t, abs(signed(pid))),
    "prctl": processes.prctl,
    "uname": processes.uname,
    "shmget": lambda t, *args: processes.get_ipc_object(t, "shmget", *args),
    "semget": lambda t, *args: processes.get_ipc_object(t, "semget", *args),
    "msgget": lambda t, *args: processes.get_ipc_object(t, "msgget", *args),
    "shmctl": lambda t, number, *_: processes.remove_ipc_object(t, "shmget", number),
    "semctl": lambda t, number, *_: processes.remove_ipc_object(t, "semget", number),
    "msgctl": lambda t, number, *_: processes.remove_ipc_object(t, "msgget", number),
    "bind": sockets.bind,
    "listen": sockets.listen,
    "accept4": sockets.accept,
    "accept": lambda t, fd, address, size, *_: sockets.accept(t, fd, address, size, 0),
    "connect": sockets.connect,
    "getsockname": lambda t, *args: sockets.report_name(t, "getsockname", *args[:3]),
    "getpeername": lambda t, *args: sockets.report_name(t, "getpeername", *args[:3]),
    "getsockopt": sockets.describe_peer,
    "setsockopt": sockets.set_v6_only,
    "sendto": sockets.sendto,
    "sendmsg": sockets.sendmsg,
    "sendmmsg": sockets.sendmmsg,
    "recvfrom": sockets.recvfrom,
    "recvmsg": sockets.recvmsg,
    "recvmmsg": sockets.recvmmsg,
}
