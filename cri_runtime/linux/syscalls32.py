"""System call numbers of the 32-bit ABIs that x86-64 and aarch64 kernels also serve: i386, x32 and arm.

Only seccomp needs them. The lists read like an enum in C: a name without a number follows the one before it.
Source: the kernel's syscall_32.tbl, syscall_64.tbl and arch/arm/tools/syscall.tbl.
"""

from functools import cache

from knarr.linux.syscalls import NUMBERS

_I386 = """
    restart_syscall=0 exit fork read write open close waitpid creat link unlink execve chdir time mknod chmod lchown
    break oldstat lseek getpid mount umount setuid getuid stime ptrace alarm oldfstat pause utime stty gtty access nice
    ftime sync kill rename mkdir rmdir dup pipe times prof brk setgid getgid signal geteuid getegid acct umount2 lock
    ioctl fcntl mpx setpgid ulimit oldolduname umask chroot ustat dup2 getppid getpgrp setsid sigaction sgetmask
    ssetmask setreuid setregid sigsuspend sigpending sethostname setrlimit getrlimit getrusage gettimeofday settimeofday
    getgroups setgroups select symlink oldlstat readlink uselib swapon reboot readdir mmap munmap truncate ftruncate
    fchmod fchown getpriority setpriority profil statfs fstatfs ioperm socketcall syslog setitimer getitimer stat lstat
    fstat olduname iopl vhangup idle vm86old wait4 swapoff sysinfo ipc fsync sigreturn clone setdomainname uname
    modify_ldt adjtimex mprotect sigprocmask create_module init_module delete_module get_kernel_syms quotactl getpgid
    fchdir bdflush sysfs personality afs_syscall setfsuid setfsgid _llseek getdents _newselect flock msync readv writev
    getsid fdatasync _sysctl mlock munlock mlockall munlockall sched_setparam sched_getparam sched_setscheduler
    sched_getscheduler sched_yield sched_get_priority_max sched_get_priority_min sched_rr_get_interval nanosleep mremap
    setresuid getresuid vm86 query_module poll nfsservctl setresgid getresgid prctl rt_sigreturn rt_sigaction
    rt_sigprocmask rt_sigpending rt_sigtimedwait rt_sigqueueinfo rt_sigsuspend pread64 pwrite64 chown getcwd capget
    capset sigaltstack sendfile getpmsg putpmsg vfork ugetrlimit mmap2 truncate64 ftruncate64 stat64 lstat64 fstat64
    lchown32 getuid32 getgid32 geteuid32 getegid32 setreuid32 setregid32 getgroups32 setgroups32 fchown32 setresuid32
    getresuid32 setresgid32 getresgid32 chown32 setuid32 setgid32 setfsuid32 setfsgid32 pivot_root mincore madvise
    getdents64 fcntl64 gettid=224 readahead setxattr lsetxattr fsetxattr getxattr lgetxattr fgetxattr listxattr
    llistxattr flistxattr removexattr lremovexattr fremovexattr tkill sendfile64 futex sched_setaffinity
    sched_getaffinity set_thread_area get_thread_area io_setup io_destroy io_getevents io_submit io_cancel fadvise64
    exit_group=252 lookup_dcookie epoll_create epoll_ctl epoll_wait remap_file_pages set_tid_address timer_create
    timer_settime timer_gettime timer_getoverrun timer_delete clock_settime clock_gettime clock_getres clock_nanosleep
    statfs64 fstatfs64 tgkill utimes fadvise64_64 vserver mbind get_mempolicy set_mempolicy mq_open mq_unlink
    mq_timedsend mq_timedreceive mq_notify mq_getsetattr kexec_load waitid add_key=286 request_key keyctl ioprio_set
    ioprio_get inotify_init inotify_add_watch inotify_rm_watch migrate_pages openat mkdirat mknodat fchownat futimesat
    fstatat64 unlinkat renameat linkat symlinkat readlinkat fchmodat faccessat pselect6 ppoll unshare set_robust_list
    get_robust_list splice sync_file_range tee vmsplice move_pages getcpu epoll_pwait utimensat signalfd timerfd_create
    eventfd fallocate timerfd_settime timerfd_gettime signalfd4 eventfd2 epoll_create1 dup3 pipe2 inotify_init1 preadv
    pwritev rt_tgsigqueueinfo perf_event_open recvmmsg fanotify_init fanotify_mark prlimit64 name_to_handle_at
    open_by_handle_at clock_adjtime syncfs sendmmsg setns process_vm_readv process_vm_writev kcmp finit_module
    sched_setattr sched_getattr renameat2 seccomp getrandom memfd_create bpf execveat socket socketpair bind connect
    listen accept4 getsockopt setsockopt getsockname getpeername sendto sendmsg recvfrom recvmsg shutdown userfaultfd
    membarrier mlock2 copy_file_range preadv2 pwritev2 pkey_mprotect pkey_alloc pkey_free statx arch_prctl io_pgetevents
    rseq semget=393 semctl shmget shmctl shmat shmdt msgget msgsnd msgrcv msgctl
"""
_ARM = """
    restart_syscall=0 exit fork read write open close creat=8 link unlink execve chdir mknod=14 chmod lchown lseek=19
    getpid mount setuid=23 getuid ptrace=26 pause=29 access=33 nice sync=36 kill rename mkdir rmdir dup pipe times
    brk=45 setgid getgid geteuid=49 getegid acct umount2 ioctl=54 fcntl setpgid=57 umask=60 chroot ustat dup2 getppid
    getpgrp setsid sigaction setreuid=70 setregid sigsuspend sigpending sethostname setrlimit getrusage=77 gettimeofday
    settimeofday getgroups setgroups symlink=83 readlink=85 uselib swapon reboot munmap=91 truncate ftruncate fchmod
    fchown getpriority setpriority statfs=99 fstatfs syslog=103 setitimer getitimer stat lstat fstat vhangup=111
    wait4=114 swapoff sysinfo fsync=118 sigreturn clone setdomainname uname adjtimex=124 mprotect sigprocmask
    init_module=128 delete_module quotactl=131 getpgid fchdir bdflush sysfs personality setfsuid=138 setfsgid _llseek
    getdents _newselect flock msync readv writev getsid fdatasync _sysctl mlock munlock mlockall munlockall
    sched_setparam sched_getparam sched_setscheduler sched_getscheduler sched_yield sched_get_priority_max
    sched_get_priority_min sched_rr_get_interval nanosleep mremap setresuid getresuid poll=168 nfsservctl setresgid
    getresgid prctl rt_sigreturn rt_sigaction rt_sigprocmask rt_sigpending rt_sigtimedwait rt_sigqueueinfo rt_sigsuspend
    pread64 pwrite64 chown getcwd capget capset sigaltstack sendfile vfork=190 ugetrlimit mmap2 truncate64 ftruncate64
    stat64 lstat64 fstat64 lchown32 getuid32 getgid32 geteuid32 getegid32 setreuid32 setregid32 getgroups32 setgroups32
    fchown32 setresuid32 getresuid32 setresgid32 getresgid32 chown32 setuid32 setgid32 setfsuid32 setfsgid32 getdents64
    pivot_root mincore madvise fcntl64 gettid=224 readahead setxattr lsetxattr fsetxattr getxattr lgetxattr fgetxattr
    listxattr llistxattr flistxattr removexattr lremovexattr fremovexattr tkill sendfile64 futex sched_setaffinity
    sched_getaffinity io_setup io_destroy io_getevents io_submit io_cancel exit_group lookup_dcookie epoll_create
    epoll_ctl epoll_wait remap_file_pages set_tid_address=256 timer_create timer_settime timer_gettime timer_getoverrun
    timer_delete clock_settime clock_gettime clock_getres clock_nanosleep statfs64 fstatfs64 tgkill utimes
    arm_fadvise64_64 pciconfig_iobase pciconfig_read pciconfig_write mq_open mq_unlink mq_timedsend mq_timedreceive
    mq_notify mq_getsetattr waitid socket bind connect listen accept getsockname getpeername socketpair send sendto recv
    recvfrom shutdown setsockopt getsockopt sendmsg recvmsg semop semget semctl msgsnd msgrcv msgget msgctl shmat shmdt
    shmget shmctl add_key request_key keyctl semtimedop vserver ioprio_set ioprio_get inotify_init inotify_add_watch
    inotify_rm_watch mbind get_mempolicy set_mempolicy openat mkdirat mknodat fchownat futimesat fstatat64 unlinkat
    renameat linkat symlinkat readlinkat fchmodat faccessat pselect6 ppoll unshare set_robust_list get_robust_list
    splice arm_sync_file_range tee vmsplice move_pages getcpu epoll_pwait kexec_load utimensat signalfd timerfd_create
    eventfd fallocate timerfd_settime timerfd_gettime signalfd4 eventfd2 epoll_create1 dup3 pipe2 inotify_init1 preadv
    pwritev rt_tgsigqueueinfo perf_event_open recvmmsg accept4 fanotify_init fanotify_mark prlimit64 name_to_handle_at
    open_by_handle_at clock_adjtime syncfs sendmmsg setns process_vm_readv process_vm_writev kcmp finit_module
    sched_setattr sched_getattr renameat2 seccomp getrandom memfd_create bpf execveat userfaultfd membarrier mlock2
    copy_file_range preadv2 pwritev2 pkey_mprotect pkey_alloc pkey_free statx rseq io_pgetevents migrate_pages
    kexec_file_load breakpoint=983041 cacheflush usr26 usr32 set_tls get_tls
"""
_TIME64 = """
    clock_gettime64=403 clock_settime64 clock_adjtime64 clock_getres_time64 clock_nanosleep_time64 timer_gettime64
    timer_settime64 timerfd_gettime64 timerfd_settime64 utimensat_time64 pselect6_time64 ppoll_time64
    io_pgetevents_time64=416 recvmmsg_time64 mq_timedsend_time64 mq_timedreceive_time64 semtimedop_time64
    rt_sigtimedwait_time64 futex_time64 sched_rr_get_interval_time64
"""
"""Calls of i386 and arm that take 64-bit times."""
_X32 = """
    rt_sigaction=512 rt_sigreturn ioctl readv writev recvfrom sendmsg recvmsg execve ptrace rt_sigpending
    rt_sigtimedwait rt_sigqueueinfo sigaltstack timer_create mq_notify kexec_load waitid set_robust_list get_robust_list
    vmsplice move_pages preadv pwritev rt_tgsigqueueinfo recvmmsg sendmmsg process_vm_readv process_vm_writev setsockopt
    getsockopt io_setup io_submit execveat preadv2 pwritev2
"""
"""The x32 system calls whose numbers differ from x86-64."""
_NOT_X32 = """
    _sysctl create_module epoll_ctl_old epoll_wait_old get_kernel_syms get_thread_area nfsservctl query_module
    set_thread_area uselib vserver
"""
FIRST_COMMON = 424
"""The first system call number that is shared by all architectures."""
FIRST_SPECIAL = 512
"""The start of the ABI-specific system call numbers, which are not assigned in chronological order."""

SOCKETCALL = """
    socket=1 bind connect listen accept getsockname getpeername socketpair send recv sendto recvfrom shutdown setsockopt
    getsockopt sendmsg recvmsg accept4 recvmmsg sendmmsg
"""
IPC = "semop=1 semget semctl semtimedop msgsnd=11 msgrcv msgget msgctl shmat=21 shmdt shmget shmctl"
"""The operation numbers of ipc(2), through which i386 programs can make System V IPC calls."""


def parse_numbers(text: str) -> dict[str, int]:
    """Parse a list such as ``read=3 write open`` into numbers by name, counting up as in a C enum."""
    numbers = {}
    number = 0
    for word in text.split():
        name, _, explicit = word.partition("=")
        numbers[name] = number = int(explicit) if explicit else number + 1
    return numbers


@cache
def numbers_of(abi: str) -> dict[str, int]:
    """The numbers of all calls of ``x86_64``, ``aarch64``, ``x86``, ``x32`` (without its flag bit) or ``arm``."""
    column = 1 if abi in ("aarch64", "arm") else 0
    native = {name: number for name, row in NUMBERS.items() if (number := row[column]) is not None}
    if abi in ("x86_64", "aarch64"):
        return native
    if abi == "x32":
        absent = _NOT_X32.split()
        return {name: number for name, number in native.items() if name not in absent} | parse_numbers(_X32)
    common = {name: number for name, number in native.items() if number >= FIRST_COMMON}
    return parse_numbers(_I386 if abi == "x86" else _ARM) | parse_numbers(_TIME64) | common
