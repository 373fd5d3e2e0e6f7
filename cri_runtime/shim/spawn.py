"""Forks a container's first process and monitors it until it is ready for the start request.

This code runs in the supervisor. The forked process runs ``init.py``.
"""

import errno
import fcntl
import json
import os
import signal
import socket
import struct
import time
from collections.abc import Callable, Sequence

from knarr.cri_runtime.linux.elf import sealed_memfd
from knarr.cri_runtime.linux.idle import idle_program
from knarr.cri_runtime.linux.namespace import clone3, setns
from knarr.cri_runtime.linux.user_namespace import KINDS
from knarr.cri_runtime.shim import hooks, init, messages, reaper, userns, volumes
from knarr.cri_runtime.shim.failures import Failure, Steps, complete_error
from knarr.linux import compat, procfs
from knarr.linux.constants import (
    CLONE_NEWNS,
    CLONE_NEWPID,
    O_PATH,
    SO_PASSCRED,
    TIOCGPTN,
    TIOCGPTPEER,
    TIOCSPTLCK,
    TIOCSWINSZ,
)
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message
    from knarr.cri_runtime.shim.spec import Spec

    SharedPidNamespace = tuple[int, volumes.ProcMount] | tuple[()]
    """A PID namespace to join and the source of its ``/proc``, or an empty tuple if there is none to join."""

SETUP_TIMEOUT_S = 10
"""The timeout for a container's first process to finish setup. The supervisor is blocked during this time."""
STARVED_TIMEOUT_S = 100
"""The longer setup timeout for a process that is starved of CPU, such as a BestEffort pod on a busy node."""
POLL_INTERVAL_US = 100_000
"""How often the supervisor checks whether a signal has stopped the process during setup."""
STOPPED = "a signal stopped the first process before its program ran"


def read_spec(directory: str, process: Message | None = None, tty: bool = False) -> Spec:
    """Read ``spec.json`` from a container's directory. Raises OSError or ValueError.

    For an exec, ``process`` overrides fields of the container's process and adds environment variables.
    """
    with open(f"{directory}/spec.json", "rb", 0) as file:
        spec = json.loads(file.read().decode())
    if process is not None:
        spec["process"] |= {**process, "env": spec["process"]["env"] + process["env"]}
        spec["tty"] = tty
    result: Spec = spec
    return result


def fork(spec: Spec, fds: init.InitDescriptors, flags: int = 0) -> tuple[int, int]:
    """Fork a process that runs ``init.py``, and return its pid and pidfd. Raises OSError.

    ``flags`` selects the namespaces to create. With cgroup v2, the process starts in the container's cgroup.
    """
    directory = spec["cgroup"]["directory"]
    with Held(os.open(directory or "/", os.O_RDONLY | os.O_DIRECTORY)) as cgroup:
        pid, pidfd = clone3(flags, cgroup if directory else -1)
        if pid == 0:
            init.main(spec, fds)
    return pid, pidfd


class InitProcess:
    """The first process of a container, before its program runs.

    ``socket`` is the supervisor's end of the status socket, on which the process reports failures and waits for its
    start. ``ends`` are the supervisor's ends of stdin, stdout and stderr: -1 for none, and an empty list with a
    terminal. ``terminal`` is the master side of its terminal, or -1.
    """

    def __init__(self) -> None:
        self.pid = self.pidfd = self.terminal = -1
        self.ends: list[int] = []
        self.warnings: list[str] = []
        self.socket, self.child_socket = status_socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 0, POLL_INTERVAL_US))
        # Read no more than one BORN message at a time: later reports of the process are for :class:`StatusPipe`.
        self._reader = messages.Reader(self.socket, len(messages.BORN), messages.CREDENTIALS_BYTES)

    def wait_for_mounts(self) -> None:
        """Wait until the process has set up its root file system. Raises Failure."""
        self.warnings = self._receive()["warnings"]

    def wait_for_pid_namespace(self) -> None:
        """Wait until the process has joined an existing PID namespace. Raises Failure or OSError.

        The process forks in order to join (see ``init.py``), so this object tracks the new process afterwards.
        """
        self._receive()
        child_pid = self._reader.sender
        # Fails unless it is a child: another process may have sent BORN.
        os.waitid(os.P_PID, child_pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        os.close(self.pidfd)
        self.pid = child_pid
        self.pidfd = -1
        self.pidfd = compat.pidfd_open(child_pid)

    def _receive(self) -> Message:
        started_at = runnable_at = time.monotonic()
        while True:
            try:
                for message, _ in self._reader.receive():
                    if "error" in message:
                        self._fail(message["error"])
                    return message
            except (EOFError, ConnectionResetError) as err:
                text = "the first process was killed; its memory limit may be too low"
                raise Failure("begin", errno.ESRCH, "", text) from err
            except BlockingIOError:
                if was_stopped(self.pid):
                    raise Failure("begin", errno.EINTR, "", STOPPED) from None
                now = time.monotonic()
                if _is_runnable(self.pid) and now - started_at < STARVED_TIMEOUT_S:
                    runnable_at = now
                if now - runnable_at > SETUP_TIMEOUT_S:
                    text = f"the first process does nothing for {SETUP_TIMEOUT_S} s"
                    raise Failure("begin", errno.ETIMEDOUT, "", text) from None

    def _fail(self, error: Message) -> None:
        _, status = os.waitpid(self.pid, os.WUNTRACED)
        if os.WIFSTOPPED(status):
            raise Failure("begin", errno.EINTR, "", STOPPED)
        self.pid = -1
        raise Failure(**complete_error(error, os.waitstatus_to_exitcode(status)))

    def proceed(self) -> None:
        """Let the process continue, unless it has been killed."""
        try:
            self.socket.send(b".")
        except BrokenPipeError:
            pass

    def discard(self) -> None:
        """Kill the process, unless it has exited, and close the supervisor's descriptors."""
        if self.pid > 0:
            kill(self.pid)  # not by cgroup.kill: Linux 6.18 would then kill at once whatever starts in that cgroup next
            kill(self.pid, os.killpg)
        self.pid = -1
        self.socket.close()
        self.child_socket.close()
        for fd in (self.pidfd, self.terminal, *self.ends):
            if fd >= 0:
                os.close(fd)


def status_socket() -> tuple[socket.socket, socket.socket]:
    """Create a socket pair and return (supervisor end, child end). The supervisor end receives sender pids."""
    supervisor_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    supervisor_end.setsockopt(socket.SOL_SOCKET, SO_PASSCRED, 1)
    return supervisor_end, child_end


class HostNamespaces:
    """Holds descriptors of the host's namespaces, so that a process can return to them from a pod."""

    def __init__(self) -> None:
        self.mounts = os.open("/proc/self/ns/mnt", os.O_RDONLY)
        self._others = [os.open(f"/proc/self/ns/{kind}", os.O_RDONLY) for kind in KINDS]

    def enter(self) -> None:
        """Leave the pod's namespaces permanently. Raises OSError."""
        for fd in (self.mounts, *self._others):
            setns(fd)

    def close(self) -> None:
        for fd in (self.mounts, *self._others):
            os.close(fd)


def spawn_init(
    host_namespaces: HostNamespaces,
    spec: Spec,
    user_namespace: int,
    others: SharedPidNamespace = (),
    emulator: int = -1,
) -> InitProcess:
    """Fork a container's first process, which sets itself up and waits for the start request. Raises Failure.

    ``others`` is the existing PID namespace to join, if any. For ``emulator``, see :class:`init.InitDescriptors`.
    """
    step = Steps()
    process = InitProcess()
    streams: list[int] = []
    fds = init.InitDescriptors(streams, process.child_socket.fileno())
    fds.users = user_namespace
    fds.processes = others[0] if others else -1
    fds.emulator = emulator
    fds.volumes = volumes.plan(spec, *others[1:])
    try:
        if "swapped_ids" in spec:
            step("create the user namespace for keep-id")
            fds.users = userns.create_swapped_namespace(*spec["swapped_ids"])
        step("open mount sources")
        for volume in fds.volumes:
            volume.prepare(user_namespace)
        require_null()
        step("make the streams")
        if spec["tty"]:
            _terminal(process, streams, fds.volumes)
        else:
            make_pipes(process, streams, spec["stdin"])
        userns.chown_streams(spec, tuple(streams))
        step("begin")
        if spec.get("stand_in"):
            fds.keeper = sealed_memfd("stand-in", idle_program(spec["stop"]["signal"]))
        elif spec["init"]:
            fds.keeper = reaper.executable(spec["process"])
        own = CLONE_NEWNS | (CLONE_NEWPID if spec["pid"] == "container" else 0)
        process.pid, process.pidfd = fork(spec, fds, own)
        process.child_socket.close()
        process.wait_for_mounts()
        step("run hooks")
        hooks.run(spec, "prestart", process.pid, host_namespaces.enter)
        hooks.run(spec, "createRuntime", process.pid, host_namespaces.enter)
        hooks.run(spec, "createContainer", process.pid, lambda: setns(process.pidfd, CLONE_NEWNS))
        process.proceed()
        if others:
            process.wait_for_pid_namespace()
    except BaseException as err:
        process.discard()
        raise step.failure(err) from err
    finally:
        for fd in {*streams, fds.keeper, fds.users} - {-1, user_namespace}:
            os.close(fd)
        for volume in fds.volumes:
            volume.close()
    return process


def require_null() -> None:
    """Raise OSError unless the node's /dev/null, which is used to mask files, really is the null device."""
    if os.stat("/dev/null").st_rdev != os.makedev(1, 3):
        raise OSError(errno.ENODEV, "the node's is another device", "/dev/null")


def kill(pid: int, send: Callable[[int, int], None] = os.kill, number: int = signal.SIGKILL) -> None:
    """Signal the process, or with ``os.killpg`` the process group that it leads. If it is gone, do nothing."""
    try:
        send(pid, number)
    except ProcessLookupError:
        pass


def open_process(pid: int, ticks: int, step: str = "find the process") -> Held:
    """Open a pidfd for a process, checking its start time (``ticks``) to detect pid reuse. Raises Failure."""
    pidfd = -1
    try:
        pidfd = compat.pidfd_open(pid)
        if procfs.Stat(pid).started_ticks == ticks:
            return Held(pidfd)
    except ProcessLookupError, FileNotFoundError:
        pass
    if pidfd >= 0:
        os.close(pidfd)
    raise Failure(step, 0, "", "it is not running")


def _is_runnable(pid: int) -> bool:
    try:
        return procfs.Stat(pid).state == "R"
    except OSError:
        return False


def was_stopped(pid: int) -> bool:
    """Return whether a signal has stopped a child or another child in its group, even if it has since resumed."""
    options = os.WSTOPPED | os.WCONTINUED | os.WNOHANG | os.WNOWAIT
    for id_type in (os.P_PID, os.P_PGID):
        try:
            if os.waitid(id_type, pid, options):
                return True
        except ChildProcessError:  # the child has exited, or leads no group yet
            pass
    return False


def make_pipes(process: InitProcess, child_ends: list[int], stdin: bool) -> None:
    """Create the stdin, stdout and stderr pipes, and append the container's ends to ``child_ends``."""
    for number in range(3):
        if number == 0 and not stdin:
            child_ends.append(os.open("/dev/null", os.O_RDONLY | os.O_CLOEXEC))
            process.ends.append(-1)
            continue
        read, write = os.pipe2(os.O_CLOEXEC)
        child_ends.append(write if number else read)
        process.ends.append(read if number else write)


def _terminal(process: InitProcess, child_ends: list[int], operations: list[volumes.Tree]) -> None:
    """Create the container's terminal, using the node's devpts if a volume replaces ``/dev/pts``."""
    own = next((operation for operation in operations if isinstance(operation, volumes.DevptsMount)), None)
    if own is not None:
        multiplexer = os.open("ptmx", O_PATH | os.O_CLOEXEC, dir_fd=own.tree)
    else:
        multiplexer = os.open("/dev/pts/ptmx", O_PATH | os.O_CLOEXEC)
    with Held(multiplexer):
        process.terminal, slave = open_terminal(multiplexer)
    child_ends += [slave] * 3
    operations.append(volumes.Console(slave))
    if own is None:
        operations[-1].prepare(-1)


def set_size(terminal: int, size: Sequence[int] | None) -> None:
    """Set a terminal's (width, height), if there is a terminal and a size. Raises OSError."""
    if terminal >= 0 and size:
        fcntl.ioctl(terminal, TIOCSWINSZ, struct.pack("HHHH", size[1], size[0], 0, 0))


def open_terminal(multiplexer: int) -> tuple[int, int]:
    """Open a new terminal and return (master, slave). ``multiplexer`` is an O_PATH descriptor of ``ptmx``."""
    if os.stat(multiplexer).st_rdev != os.makedev(5, 2):
        raise OSError(errno.ENOTTY, "not a terminal multiplexer", "/dev/pts/ptmx")
    master = os.open(f"/proc/self/fd/{multiplexer}", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
    try:
        fcntl.ioctl(master, TIOCSPTLCK, b"\0\0\0\0")
        return master, open_slave(master)
    except OSError:
        os.close(master)
        raise


def open_slave(master: int) -> int:
    """Open the slave side of a terminal. Raises OSError."""
    flags = os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC
    # gVisor lacks TIOCGPTPEER. Opening the terminal by path works there, because containers share the node's /dev/pts.
    if compat.IS_GVISOR:
        (number,) = struct.unpack("I", fcntl.ioctl(master, TIOCGPTN, bytes(4)))
        return os.open(f"/dev/pts/{number}", flags)
    return fcntl.ioctl(master, TIOCGPTPEER, flags)
