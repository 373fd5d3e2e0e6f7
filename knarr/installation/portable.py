"""What differs outside Linux, for the parts of knarr that need only POSIX.

These are the client, envtest and the test cluster without containers. All others report :func:`needs_linux`.
``tests/contract/portability`` runs them on an imitation of macOS. Short commands load this module, so it imports only
what the interpreter has loaded already.
"""
# ruff: noqa: PTH115, PTH208 -- pathlib takes long to load

from __future__ import annotations

import os
import sys
import time

from knarr.linux import procfs
from knarr.linux.constants import CLOCK_BOOTTIME, POLLRDHUP, TCP_KEEPCNT, TCP_KEEPIDLE, TCP_KEEPINTVL

TYPE_CHECKING = False
if TYPE_CHECKING:
    from asyncio.trsock import TransportSocket

LINUX = sys.platform == "linux"
HAS_FORK_SERVER = LINUX
"""The fork server needs SOCK_SEQPACKET and /proc. Besides, macOS's system libraries can crash after a fork."""
CAN_RESERVE_PORTS = LINUX
"""Whether SO_REUSEADDR lets a server listen on an address to which an idle socket is bound."""
OPEN_FILES_MAX = sys.maxsize if LINUX else 10240
"""macOS may refuse a higher limit on open files than its OPEN_MAX, although it reports no hard limit."""

_SUSPEND_CLOCK = CLOCK_BOOTTIME if LINUX else time.CLOCK_MONOTONIC
_SO_NWRITE = 0x1024
_REMOVE_AT_EOF = 'exec 3<&0; (read -r line <&3; rm -f -- "$0") &'


def needs_linux(subject: str) -> str:
    """The error message for a command or feature that cannot work on this system."""
    system = "macOS" if sys.platform == "darwin" else sys.platform
    return (
        f"{subject} needs Linux, and this is {system}: install knarr in a Linux VM, and run it there.\n"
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
    """Identifies the network namespace among those of all hosts."""
    return f"{boot_id()}\n{os.readlink('/proc/self/ns/net') if LINUX else ''}"


def has_exited(pid: int) -> bool:
    """Whether a process has exited. Outside Linux, this reaps a child, and sees other exits once they are reaped."""
    try:
        if LINUX:
            return procfs.Stat(pid).has_exited
        os.kill(pid, 0)
        return os.waitpid(pid, os.WNOHANG)[0] == pid
    except ChildProcessError:
        return False
    except (FileNotFoundError, ProcessLookupError, PermissionError):  # the last: another user has the pid by now
        return True


def process_usage() -> tuple[int, int, int] | None:
    """This process's virtual and resident memory in bytes, and its number of open files; None outside Linux."""
    if not LINUX:
        return None
    sizes = procfs.sizes("self", "status")
    return sizes["VmSize"], sizes["VmRSS"], len(os.listdir("/proc/self/fd"))


def sync_data(fd: int) -> None:
    """fdatasync(2). macOS's fsync leaves the data in the drive's cache, which suffices for the store of a test."""
    (os.fdatasync if LINUX else os.fsync)(fd)


def pwrite_durably(fd: int, data: bytes | memoryview, offset: int) -> int:
    """A write that includes :func:`sync_data`. Returns the number of bytes written."""
    if LINUX:
        from knarr.linux import compat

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
    """The path of a new file that other users cannot read, and that vanishes when this process exits or is killed."""
    if LINUX:
        from knarr.linux import compat

        fd = compat.memfd_create("credentials")
        path = f"/proc/self/fd/{fd}"
    else:
        import tempfile

        # An unlinked file would not do: all who open macOS's /dev/fd/N share one offset.
        fd, path = tempfile.mkstemp(prefix="knarr-credentials-")
        _remove_after_exit(path)
    with open(fd, "wb", closefd=not LINUX) as file:
        file.write(content)
    return path


def _remove_after_exit(path: str) -> None:
    """Leave a shell that waits on a pipe whose other end stays open in this process. ``ctl`` runs no exit handlers."""
    from subprocess import DEVNULL, call

    reader, _ = os.pipe()
    argv = ["/bin/sh", "-c", _REMOVE_AT_EOF, path]
    call(argv, stdin=reader, stdout=DEVNULL, stderr=DEVNULL, env={"PATH": os.defpath}, start_new_session=True)
    os.close(reader)


def can_poll(fd: int) -> bool:
    """False if an event loop must not wait for ``fd``: kqueue refuses /dev/null, and ignores the end of a file."""
    import stat

    return LINUX or os.isatty(fd) or stat.S_IFMT(os.fstat(fd).st_mode) in (stat.S_IFIFO, stat.S_IFSOCK)


def keepalive_options(idle_s: int, interval_s: int, probes: int) -> dict[int, int]:
    """The TCP socket options for these keep-alive settings, as far as the system has them."""
    if LINUX:
        return {TCP_KEEPIDLE: idle_s, TCP_KEEPINTVL: interval_s, TCP_KEEPCNT: probes}
    import _socket

    values = {"TCP_KEEPALIVE": idle_s, "TCP_KEEPINTVL": interval_s, "TCP_KEEPCNT": probes}
    return {getattr(_socket, name): value for name, value in values.items() if hasattr(_socket, name)}


def has_peer_closed(fd: int) -> bool:
    """Whether the peer of a socket has closed it, even if there is unread input."""
    import select

    poll = select.poll()
    poll.register(fd, POLLRDHUP if LINUX else select.POLLHUP)
    return bool(poll.poll(0))


def unsent_bytes(sock: TransportSocket) -> int:
    """How much of the output of a TCP socket the peer has not acknowledged; 0 if the system does not report it."""
    import _socket
    import fcntl
    import termios

    if LINUX:
        return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    try:
        return sock.getsockopt(_socket.SOL_SOCKET, _SO_NWRITE)
    except OSError:
        return 0
