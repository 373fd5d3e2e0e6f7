"""Defines the default seccomp profile, and parses profiles in the OCI and Docker JSON formats.

The default profile allows the same calls as containerd and Docker, including for 32-bit programs. Other calls fail with
EPERM, or with ENOSYS if they are newer than the profile. This module is pure (it does no I/O).
"""

import re
from collections.abc import Set
from functools import lru_cache
from typing import Any

from knarr.cri_runtime.linux import bpf
from knarr.cri_runtime.linux.bpf import Arg, Op, Profile, Rule
from knarr.formats import go_json

ALWAYS = """
    accept accept4 access adjtimex alarm arch_prctl bind brk cachestat capget capset chdir chmod chown clock_adjtime
    clock_getres clock_gettime clock_nanosleep close close_range connect copy_file_range creat dup dup2 dup3
    epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old eventfd
    eventfd2 execve execveat exit exit_group faccessat faccessat2 fadvise64 fallocate fanotify_mark fchdir fchmod
    fchmodat fchmodat2 fchown fchownat fcntl fdatasync fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat
    fstatfs fsync ftruncate futex futex_requeue futex_wait futex_waitv futex_wake futimesat get_robust_list
    get_thread_area getcpu getcwd getdents getdents64 getegid geteuid getgid getgroups getitimer getpeername getpgid
    getpgrp getpid getppid getpriority getrandom getresgid getresuid getrlimit getrusage getsid getsockname
    getsockopt gettid gettimeofday getuid getxattr getxattrat inotify_add_watch inotify_init inotify_init1
    inotify_rm_watch io_cancel io_destroy io_getevents io_pgetevents io_setup io_submit ioctl ioprio_get ioprio_set
    kill landlock_add_rule landlock_create_ruleset landlock_restrict_self lchown lgetxattr link linkat listen
    listmount listxattr listxattrat llistxattr lremovexattr lseek lsetxattr lsm_get_self_attr lsm_list_modules
    lsm_set_self_attr lstat madvise map_shadow_stack membarrier memfd_create memfd_secret mincore mkdir mkdirat
    mknod mknodat mlock mlock2 mlockall mmap modify_ldt mprotect mq_getsetattr mq_notify mq_open mq_timedreceive
    mq_timedsend mq_unlink mremap mseal msgctl msgget msgrcv msgsnd msync munlock munlockall munmap
    name_to_handle_at nanosleep newfstatat open openat openat2 pause pidfd_open pidfd_send_signal pipe pipe2
    pkey_alloc pkey_free pkey_mprotect poll ppoll prctl pread64 preadv preadv2 prlimit64 process_mrelease
    process_vm_readv process_vm_writev pselect6 ptrace pwrite64 pwritev pwritev2 read readahead readlink readlinkat
    readv recvfrom recvmmsg recvmsg remap_file_pages removexattr removexattrat rename renameat renameat2
    restart_syscall rmdir rseq rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend
    rt_sigtimedwait rt_tgsigqueueinfo sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr
    sched_getparam sched_getscheduler sched_rr_get_interval sched_setaffinity sched_setattr sched_setparam
    sched_setscheduler sched_yield seccomp select semctl semget semop semtimedop sendfile sendmmsg sendmsg sendto
    set_robust_list set_thread_area set_tid_address setfsgid setfsuid setgid setgroups setitimer setpgid setpriority
    setregid setresgid setresuid setreuid setrlimit setsid setsockopt setuid setxattr setxattrat shmat shmctl shmdt
    shmget shutdown sigaltstack signalfd signalfd4 socketpair splice stat statfs statmount statx symlink symlinkat
    sync sync_file_range syncfs sysinfo tee tgkill time timer_create timer_delete timer_getoverrun timer_gettime
    timer_settime timerfd_create timerfd_gettime timerfd_settime times tkill truncate umask uname unlink unlinkat
    uretprobe utime utimensat utimes vfork vmsplice wait4 waitid write writev
"""
"""The system calls that the default profile allows for every container."""
ALWAYS_32_BIT = """
    _llseek _newselect arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush chown32 clock_adjtime64
    clock_getres_time64 clock_gettime64 clock_nanosleep_time64 fadvise64_64 fchown32 fcntl64 fstat64 fstatat64
    fstatfs64 ftruncate64 futex_time64 getegid32 geteuid32 getgid32 getgroups32 getresgid32 getresuid32 getuid32
    io_pgetevents_time64 ipc lchown32 lstat64 mmap2 mq_timedreceive_time64 mq_timedsend_time64 ppoll_time64
    pselect6_time64 recv recvmmsg_time64 rt_sigtimedwait_time64 sched_rr_get_interval_time64 semtimedop_time64 send
    sendfile64 set_tls setfsgid32 setfsuid32 setgid32 setgroups32 setregid32 setresgid32 setresuid32 setreuid32
    setuid32 sigprocmask sigreturn socketcall stat64 statfs64 timer_gettime64 timer_settime64 timerfd_gettime64
    timerfd_settime64 truncate64 ugetrlimit utimensat_time64 waitpid
"""
"""The system calls specific to 32-bit ABIs that the default profile allows for every container."""

BY_CAPABILITY = {
    "DAC_READ_SEARCH": "open_by_handle_at",
    "SYS_ADMIN": """bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr
        move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog umount umount2
        unshare""",
    "SYS_BOOT": "reboot",
    "SYS_CHROOT": "chroot",
    "SYS_MODULE": "delete_module finit_module init_module",
    "SYS_NICE": "get_mempolicy mbind set_mempolicy set_mempolicy_home_node",
    "SYS_PACCT": "acct",
    "SYS_PTRACE": "kcmp pidfd_getfd process_madvise",
    "SYS_RAWIO": "ioperm iopl",
    "SYS_TIME": "clock_settime clock_settime64 settimeofday stime",
    "SYS_TTY_CONFIG": "vhangup",
    "SYSLOG": "syslog",
    "BPF": "bpf",
    "PERFMON": "perf_event_open",
}
"""The additional system calls that the default profile allows for each capability."""

REFUSED_FAMILIES = (38, 40)
"""The denied socket families. AF_ALG has had kernel vulnerabilities, and AF_VSOCK bypasses network namespaces.

As in Docker and containerd, i386 programs can bypass this rule through socketcall(2), which glibc requires.
"""
INT = 0xFFFFFFFF
"""The bits of an int argument that the kernel uses."""
DENY = bpf.ERRNO | bpf.EPERM
PERSONALITIES = (0x0, 0x8, 0x20000, 0x20008, 0xFFFFFFFF)
"""The allowed arguments of personality(2).

These are PER_LINUX and PER_LINUX32, with or without UNAME26, and the query value.
"""
NEW_NAMESPACES = 0x7E020000
"""The mask of all clone(2) flags that create a namespace."""

ACTIONS = {
    "SCMP_ACT_KILL": bpf.KILL_THREAD,
    "SCMP_ACT_KILL_THREAD": bpf.KILL_THREAD,
    "SCMP_ACT_KILL_PROCESS": bpf.KILL_PROCESS,
    "SCMP_ACT_TRAP": bpf.TRAP,
    "SCMP_ACT_ERRNO": bpf.ERRNO,
    "SCMP_ACT_TRACE": bpf.TRACE,
    "SCMP_ACT_LOG": bpf.LOG,
    "SCMP_ACT_ALLOW": bpf.ALLOW,
}
ABIS = {"SCMP_ARCH_X86": "x86", "SCMP_ARCH_X32": "x32", "SCMP_ARCH_ARM": "arm"}
DOCKER_ARCHES = {"x86_64": "amd64", "aarch64": "arm64"}
"""The architecture names that Docker's seccomp profiles use, by kernel machine name."""
_CONDITIONS = go_json.Pointer({"caps": [str], "arches": [str], "minKernel": go_json.Pointer(str)})
_RULE = {
    **dict.fromkeys(("name", "action"), str),
    **dict.fromkeys(("includes", "excludes"), _CONDITIONS),
    "names": [str],
    "errnoRet": object,
    "args": [{"index": int, "value": int, "valueTwo": int, "op": str}],
}
_PROFILE = {
    "defaultAction": str,
    "defaultErrnoRet": object,
    "architectures": [str],
    "archMap": [{"architecture": str, "subArchitectures": [str]}],
    "syscalls": [_RULE],
}


def default_profile(capabilities: Set[str]) -> Profile:
    """Return the RuntimeDefault seccomp profile for a set of capabilities, named without the ``CAP_`` prefix."""
    rules = [Rule((*ALWAYS.split(), *ALWAYS_32_BIT.split()))]
    rules += [Rule(("personality",), args=(Arg(0, Op.EQ, value),)) for value in PERSONALITIES]
    rules += [Rule(("socket",), DENY, (Arg(0, Op.MASKED_EQ, INT, family),)) for family in REFUSED_FAMILIES]
    rules.append(Rule(("socket",)))
    rules += [Rule(tuple(names.split())) for name, names in BY_CAPABILITY.items() if name in capabilities]
    if "SYS_ADMIN" not in capabilities:
        rules.append(Rule(("clone",), args=(Arg(0, Op.MASKED_EQ, NEW_NAMESPACES, 0),)))
        # The flags of clone3 are in memory, which a filter cannot read. ENOSYS makes C libraries fall back to clone.
        rules.append(Rule(("clone3",), bpf.ERRNO | bpf.ENOSYS))
    return Profile(DENY, tuple(rules), tuple(ABIS.values()))


@lru_cache(32)  # compiling takes a quarter of the CPU time that the runtime needs for a container
def default_program(capabilities: frozenset[str], machine: str) -> bytes:
    """Compile the default seccomp profile to BPF."""
    return bpf.assemble(default_profile(capabilities & BY_CAPABILITY.keys()), machine)


class InvalidProfile(ValueError):
    """The JSON is not a valid OCI seccomp profile. The message identifies the invalid field."""


def parse_profile(
    text: str, capabilities: Set[str] = frozenset(), machine: str = "x86_64", kernel: str = "5.10"
) -> Profile:
    """Parse a JSON seccomp profile, keeping the rules that apply to the given capabilities, machine and kernel.

    Capabilities are named without the ``CAP_`` prefix. Raises InvalidProfile.
    """
    try:
        document = go_json.loads(text, _PROFILE)
        default = _action(document["defaultAction"], document.get("defaultErrnoRet"))
        rows = [row for row in document.get("syscalls") or () if _applies(row, capabilities, machine, kernel)]
        return Profile(default, tuple(rule for row in rows for rule in _rules(row)), _abis(document, machine))
    except KeyError as err:
        raise InvalidProfile(f"not an OCI seccomp profile: the field {err} is missing") from err
    except (TypeError, AttributeError, ValueError) as err:
        raise InvalidProfile(f"not an OCI seccomp profile: {err}") from err


def _abis(document: dict[str, Any], machine: str) -> tuple[str, ...]:
    names = _strings(document, "architectures")
    if names and document.get("archMap"):
        raise ValueError("it has both architectures and archMap: use only one")
    for entry in document.get("archMap") or ():
        if entry["architecture"] == f"SCMP_ARCH_{machine.upper()}":
            names += _strings(entry, "subArchitectures")
    return tuple(ABIS[name] for name in names if name in ABIS)


def _applies(row: dict[str, Any], capabilities: Set[str], machine: str, kernel: str) -> bool:
    """Whether all conditions of a rule's ``includes`` hold, and none of its ``excludes``."""

    def check(conditions: dict[str, Any]) -> list[bool]:
        results = [name.removeprefix("CAP_") in capabilities for name in _strings(conditions, "caps")]
        if arches := _strings(conditions, "arches"):
            results.append(DOCKER_ARCHES[machine] in arches)
        if oldest := conditions.get("minKernel"):
            results.append(_version(kernel) >= _version(oldest))
        return results

    return all(check(row.get("includes") or {})) and not any(check(row.get("excludes") or {}))


def _version(release: str) -> tuple[int, int]:
    if not (match := re.match(r"([0-9]+)\.([0-9]+)", release)):
        raise ValueError(f'minKernel must look like "5.10", not "{release}"')
    return int(match[1]), int(match[2])


def _rules(row: dict[str, Any]) -> list[Rule]:
    """Parse one ``syscalls`` entry.

    As in runc, the conditions are combined with OR if two of them test the same argument.
    """
    if row.get("name") and row.get("names"):
        raise ValueError("a rule has both name and names: use only one")
    names = tuple(_strings(row, "names") if "names" in row and not row.get("name") else [str(row["name"])])
    action = _action(row["action"], row.get("errnoRet"))
    args = tuple(map(_arg, row.get("args") or ()))
    if len({arg.index for arg in args}) < len(args):
        return [Rule(names, action, (arg,)) for arg in args]
    return [Rule(names, action, args)]


def _arg(arg: dict[str, Any]) -> Arg:
    values = (_number(name, arg.get(name, 0), 1 << 64) for name in ("value", "valueTwo"))
    return Arg(_number("index", arg.get("index", 0), 6), Op(arg["op"]), *values)


def _action(name: str, errno: int | None) -> int:
    if name not in ACTIONS:
        raise ValueError(f"the action {name} is not supported: use one of {', '.join(ACTIONS)}")
    if ACTIONS[name] not in (bpf.ERRNO, bpf.TRACE):
        return ACTIONS[name]
    return ACTIONS[name] | (bpf.EPERM if errno is None else _number("errnoRet", errno, 1 << 16))


def _number(field: str, value: int | float | str, limit: int) -> int:
    if not 0 <= int(value) < limit:
        raise ValueError(f"{field} must be a number from 0 to {limit - 1}, not {value}")
    return int(value)


def _strings(parent: dict[str, Any], field: str) -> list[str]:
    values = parent.get(field) or []
    if not isinstance(values, list) or not all(isinstance(value, str) for value in values):
        raise ValueError(f"{field} must be a list of strings")
    return values
