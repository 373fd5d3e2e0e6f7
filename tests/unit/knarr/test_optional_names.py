"""knarr takes nothing from Python that only some of its builds have.

CPython defines a name of these modules only if the C library and the kernel headers of its build had it. So the source
may use only the names that are listed here, and takes all others from ``knarr.linux``.
"""

import ast
import importlib
import re
import resource
import signal
from pathlib import Path

import pytest

from knarr.installation.packages import PACKAGES
from knarr.linux import compat, constants

PROJECT = Path(__file__).parents[3]
POSIX = {
    "errno": """
        EACCES EADDRINUSE EADDRNOTAVAIL EAFNOSUPPORT EAGAIN EBADF EBUSY ECONNREFUSED ECONNRESET EDQUOT EEXIST EFBIG
        EHOSTUNREACH EINPROGRESS EINTR EINVAL EIO EISDIR ELOOP EMFILE ENAMETOOLONG ENETDOWN ENETUNREACH ENFILE ENOBUFS
        ENODEV ENOENT ENOMEM ENOSPC ENOSYS ENOTDIR ENOTEMPTY ENOTSUP ENOTTY ENXIO EOPNOTSUPP EPERM EPIPE EPROTO ERANGE
        EFAULT ENODATA ENOPROTOOPT EOVERFLOW EROFS ESRCH ETIMEDOUT EXDEV E2BIG ENOEXEC ENOTSOCK EPROTONOSUPPORT
        ETXTBSY""",
    "fcntl": "F_DUPFD_CLOEXEC F_SETFL F_WRLCK fcntl ioctl lockf",
    "os": """
        F_OK R_OK W_OK X_OK O_APPEND O_CLOEXEC O_CREAT O_DIRECTORY O_EXCL O_NOCTTY O_NOFOLLOW O_NONBLOCK O_RDONLY O_RDWR
        O_SYNC O_TRUNC O_WRONLY POSIX_SPAWN_CLOSE POSIX_SPAWN_DUP2 POSIX_SPAWN_OPEN PRIO_PROCESS P_PGID P_PID SEEK_CUR
        SEEK_END SEEK_SET ST_RDONLY WCONTINUED WEXITED WIFSTOPPED WNOHANG WNOWAIT WSTOPPED WSTOPSIG WUNTRACED P_ALL
        _exit CLD_STOPPED ST_NOSUID WIFSIGNALED access chdir chmod chown close dup dup2 execve execvpe fchdir fchmod
        fchown fdatasync fork fstat fstatvfs fsync ftruncate getcwd getegid geteuid getgid getgroups getpgid getpgrp
        getpid getppid getpriority getsid getuid isatty kill killpg lchown link lseek lstat mkdir mknod open pipe pipe2
        posix_fallocate posix_spawn pread pwrite read readlink rename rmdir sched_getparam sched_getscheduler setegid
        seteuid setresgid setresuid setsid stat statvfs strerror symlink sync sysconf tcgetpgrp truncate ttyname umask
        uname unlink utime wait waitid waitpid write execv""",
    "resource": "RLIMIT_FSIZE RLIMIT_NOFILE RLIM_INFINITY RUSAGE_SELF getrlimit getrusage setrlimit",
    "select": "POLLERR POLLHUP POLLIN poll select",
    "signal": """
        ITIMER_PROF ITIMER_VIRTUAL SIGCHLD SIGCONT SIGHUP SIGINT SIGKILL SIGPIPE SIGPROF SIGQUIT SIGRTMAX SIGRTMIN
        SIGSTOP SIGTERM SIGTSTP SIGTTIN SIGTTOU SIGURG SIGUSR1 SIGUSR2 SIGVTALRM SIGWINCH SIGXFSZ SIG_BLOCK SIG_DFL
        SIG_IGN SIG_SETMASK SIG_UNBLOCK pause pthread_kill pthread_sigmask setitimer signal sigtimedwait
        SIGALRM SIGBUS SIGFPE SIGILL SIGSEGV SIGSYS SIGTRAP alarm""",
    "socket": """
        AF_INET AF_INET6 AF_UNIX AF_UNSPEC AI_NUMERICHOST AI_PASSIVE CMSG_LEN CMSG_SPACE IPPROTO_IP IPPROTO_IPV6
        IPPROTO_TCP IPPROTO_UDP IPV6_V6ONLY MSG_CMSG_CLOEXEC MSG_NOSIGNAL MSG_PEEK SCM_RIGHTS SHUT_RD SHUT_WR
        SOCK_CLOEXEC SOCK_DGRAM SOCK_NONBLOCK SOCK_RAW SOCK_SEQPACKET SOCK_STREAM SOL_SOCKET SOMAXCONN SO_ERROR
        SO_ACCEPTCONN SO_KEEPALIVE SO_LINGER SO_RCVBUF SO_RCVTIMEO SO_SNDBUF SO_TYPE IPPROTO_ICMP
        SHUT_RDWR SO_REUSEADDR TCP_NODELAY MSG_CTRUNC getaddrinfo gethostbyname gethostname htons if_indextoname
        if_nameindex if_nametoindex inet_ntoa inet_ntop inet_pton socket socketpair""",
}
EVERY_LINUX = {
    "errno": "ESOCKTNOSUPPORT",
    "fcntl": "LOCK_EX LOCK_NB LOCK_SH LOCK_UN flock",
    "os": """chroot getxattr initgroups listxattr major makedev minor removexattr sched_getaffinity sendfile setgroups
        getgrouplist setxattr wait4 XATTR_CREATE""",
    "select": "EPOLLERR EPOLLET EPOLLHUP EPOLLIN EPOLLOUT epoll",
    "signal": "SIGIO",
    "socket": "MSG_DONTWAIT inet_aton",
}
"""What Linux and its C libraries have had since 2004, long before any system that can compile Python 3."""
PYTHON = {
    "errno": "errorcode",
    "os": """
        DirEntry PathLike closerange cpu_count defpath devnull environ environb fdopen fsdecode fsencode fspath fwalk
        get_blocking get_exec_path get_terminal_size listdir makedirs path pathsep replace scandir sep set_blocking
        set_inheritable stat_result statvfs_result terminal_size urandom waitstatus_to_exitcode walk""",
    "signal": "NSIG Signals default_int_handler getsignal raise_signal set_wakeup_fd valid_signals",
    "socket": "AddressFamily SocketKind create_connection create_server gaierror getdefaulttimeout recv_fds send_fds",
}
"""What Python implements itself."""
ALWAYS = {
    f"{module}.{name}" for table in (POSIX, EVERY_LINUX, PYTHON) for module in table for name in table[module].split()
}
FALLBACKS = {
    "knarr/installation/portable.py": {"getattr(socket)"},  # the options of other systems than Linux
}


def names_in(code):
    """The names that the code takes from the modules, such as ``os.O_PATH``."""
    if not re.search(rf"^ *(import|from) .*({'|'.join(POSIX)})\b", code, re.MULTILINE):
        return  # parsing every file would take seconds
    nodes = [*ast.walk(ast.parse(code))]
    imported = [alias for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    modules = {alias.asname or alias.name: alias.name.lstrip("_") for alias in imported}
    modules = {name: module for name, module in modules.items() if module in POSIX}
    for node in nodes:
        match node:
            case ast.Attribute(value=ast.Name(id=name)) if name in modules:
                if hasattr(importlib.import_module(modules[name]), node.attr) or node.attr.isupper():  # or a variable
                    yield f"{modules[name]}.{node.attr}"
            case ast.ImportFrom(module=str(module)) if module.lstrip("_") in POSIX:
                yield from (f"{module.lstrip('_')}.{alias.name}" for alias in node.names)
            case ast.Call(func=ast.Name(id="getattr"), args=[ast.Name(id=name), *_]) if name in modules:
                yield f"getattr({modules[name]})"
            case ast.keyword(arg="setsid"):  # of os.posix_spawn
                yield "setsid"


def test_each_way_of_taking_a_name_is_found():
    code = (
        "import _socket, os as system\nfrom fcntl import F_NOTIFY\nsystem.O_PATH, _socket.SO_MARK, getattr(system, x)"
    )
    assert {*names_in(code)} == {"fcntl.F_NOTIFY", "os.O_PATH", "socket.SO_MARK", "getattr(os)"}


@pytest.mark.parametrize("package", ["knarr", *PACKAGES])
@pytest.mark.slow
def test_the_source_uses_only_names_that_every_build_has(package):
    optional = {}
    for path in (PROJECT / package).rglob("*.py"):
        file = str(path.relative_to(PROJECT))
        if names := {*names_in(path.read_text())} - ALWAYS - FALLBACKS.get(file, set()):
            optional[file] = names
    assert optional == {}, "take these from knarr.linux, or list them above if POSIX has them"


def test_the_constants_have_the_values_of_the_headers_of_this_python():
    ours = {**vars(constants), **vars(compat), **constants.SIGNALS, **constants.RLIMITS}
    modules = [importlib.import_module(name) for name in (*POSIX, "time", "termios")]
    pairs = {name: getattr(module, name) for module in modules for name in ours if hasattr(module, name)}
    theirs = {name: value for name, value in pairs.items() if name.isupper()}
    assert {name: ours[name] for name in theirs} == theirs
    assert len(theirs) > 70 and signal.SIGPWR in theirs.values() and resource.RLIMIT_RTTIME in theirs.values()
