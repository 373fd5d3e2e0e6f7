"""Hides the differences between Linux and other POSIX systems, such as macOS.

Only the client, envtest and test clusters without containers work outside Linux. Other features fail with the message
from :func:`needs_linux`. ``tests/contract/portability`` checks this on a simulation of macOS. To keep short commands
fast, this module imports only what the interpreter has already loaded.
"""
# ruff: noqa: PTH115, PTH208 -- pathlib takes long to load

import os
import stat
import sys
import time
lazy import _socket
lazy import fcntl
lazy import select
lazy import tempfile
lazy import termios
lazy from subprocess import DEVNULL, call

from knarr.linux import procfs
from knarr.linux.constants import CLOCK_BOOTTIME, POLLRDHUP, TCP_KEEPCNT, TCP_KEEPIDLE, TCP_KEEPINTVL
lazy from knarr.linux import compat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from asyncio.trsock import TransportSocket

LINUX = sys.platform == "linux"
HAS_FORK_SERVER = LINUX
"""Whether a fork server can be used. It needs SOCK_SEQPACKET and /proc, and macOS libraries can crash after a fork."""
CAN_RESERVE_PORTS = LINUX
"""Whether SO_REUSEADDR lets a server listen on an address to which an idle socket is bound."""
OPEN_FILES_MAX = sys.maxsize if LINUX else 10240
"""The highest open-file limit to request. macOS may reject more than OPEN_MAX, although it reports no hard limit."""

_SUSPEND_CLOCK = CLOCK_BOOTTIME if LINUX else time.CLOCK_MONOTONIC
_SO_NWRITE = 0x1024
_REMOVE_AT_EOF = 'exec 3<&0; (read -r line <&3; rm -f -- "$0") &'


def needs_linux(subject: str) -> str:
    """The error message for a command or feature that cannot work on this system."""
    system = "macOS" if sys.platform == "darwin" else sys.platform
    page = " (docs/start/macos.md has a template)" if sys.platform == "darwin" else ""
    return (
        f"{subject} needs Linux, and this is {system}: run knarr in a Linux VM{page}.\n"
        "These work without a VM: kubectl's commands such as 'ctl get', 'ctl envtest', and test clusters without "
        "containers ('ctl test-cluster --no-containers', 'pytest --knarr-no-containers')."
    )


def exit_unless_linux(program: str) -> None:
    """Outside Linux, exit with the message of :func:`needs_linux`."""
    if not LINUX:
        sys.exit(f"error: {needs_linux(program)}")


def uptime_s() -> float:
    """Seconds since boot, including the time during which the host was suspended."""
    return time.clock_gettime(_SUSPEND_CLOCK)


def boot_id() -> str:
    """The random ID that the kernel generated at boot. Outside Linux, the hostname identifies the host instead."""
    return procfs.read("", "sys/kernel/random/boot_id").strip() if LINUX else os.uname().nodename


def network_id() -> str:
    """Return a string that uniquely identifies the current network namespace, even across hosts."""
    return f"{boot_id()}\n{os.readlink('/proc/self/ns/net') if LINUX else ''}"


def has_exited(pid: int) -> bool:
    """Return whether a process has exited.

    Outside Linux, this call reaps the process if it is a child. Other processes count as running until they are reaped.
    """
    try:
        if LINUX:
            return procfs.Stat(pid).has_exited
        os.kill(pid, 0)
        return os.waitpid(pid, os.WNOHANG)[0] == pid
    except ChildProcessError:
        return False
    except FileNotFoundError, ProcessLookupError, PermissionError:  # PermissionError: another user reused the pid
        return True


def process_usage() -> tuple[int, int, int] | None:
    """Return this process's virtual bytes, resident bytes and number of open files, or None outside Linux."""
    if not LINUX:
        return None
    sizes = procfs.sizes("self", "status")
    return sizes["VmSize"], sizes["VmRSS"], len(os.listdir("/proc/self/fd"))


def sync_data(fd: int) -> None:
    """Flush a file's data to disk. On macOS the data may stay in the drive's cache, which is good enough for tests."""
    (os.fdatasync if LINUX else os.fsync)(fd)


def pwrite_durably(fd: int, data: bytes | memoryview, offset: int) -> int:
    """Write data at ``offset`` and flush it to disk. Return the number of bytes written."""
    if LINUX:
        return compat.pwrite_durably(fd, data, offset)
    written = os.pwrite(fd, data, offset)
    sync_data(fd)
    return written


def extend_file(fd: int, old_size: int, new_size: int) -> None:
    """Append zeros to a file. Only Linux also reserves their space on the disk."""
    if LINUX:
        os.posix_fallocate(fd, old_size, new_size - old_size)
    else:
        os.ftruncate(fd, new_size)


def private_file(content: bytes) -> str:
    """Return the path of a new file that other users cannot read. It vanishes when this process exits or is killed."""
    if LINUX:
        fd = compat.memfd_create("credentials")
        path = f"/proc/self/fd/{fd}"
    else:
        # An unlinked file would not work, because on macOS all readers of /dev/fd/N share one offset.
        fd, path = tempfile.mkstemp(prefix="knarr-credentials-")
        _remove_after_exit(path)
    with open(fd, "wb", closefd=not LINUX) as file:
        file.write(content)
    return path


def _remove_after_exit(path: str) -> None:
    """Start a background shell that deletes ``path`` when this process exits.

    The shell waits for EOF on a pipe that this process keeps open. ``atexit`` would not work, because ``ctl`` skips
    exit handlers.
    """
    reader, _ = os.pipe()
    argv = ["/bin/sh", "-c", _REMOVE_AT_EOF, path]
    call(argv, stdin=reader, stdout=DEVNULL, stderr=DEVNULL, env={"PATH": os.defpath}, start_new_session=True)
    os.close(reader)


def can_poll(fd: int) -> bool:
    """Return False if ``fd`` cannot be polled outside Linux, where kqueue rejects /dev/null and misses EOF on files."""
    return LINUX or os.isatty(fd) or stat.S_IFMT(os.fstat(fd).st_mode) in (stat.S_IFIFO, stat.S_IFSOCK)


def keepalive_options(idle_s: int, interval_s: int, probes: int) -> dict[int, int]:
    """Return the TCP socket options for these keep-alive settings, omitting any that the system does not support."""
    if LINUX:
        return {TCP_KEEPIDLE: idle_s, TCP_KEEPINTVL: interval_s, TCP_KEEPCNT: probes}
    values = {"TCP_KEEPALIVE": idle_s, "TCP_KEEPINTVL": interval_s, "TCP_KEEPCNT": probes}
    return {getattr(_socket, name): value for name, value in values.items() if hasattr(_socket, name)}


def has_peer_closed(fd: int) -> bool:
    """Whether the peer of a socket has closed it, even if there is unread input."""
    poll = select.poll()
    poll.register(fd, POLLRDHUP if LINUX else select.POLLHUP)
    return bool(poll.poll(0))


def unsent_bytes(sock: TransportSocket) -> int:
    """Return the number of bytes that the TCP peer has not acknowledged, or 0 if the system does not report it."""
    if LINUX:
        return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    try:
        return sock.getsockopt(_socket.SOL_SOCKET, _SO_NWRITE)
    except OSError:
        return 0
