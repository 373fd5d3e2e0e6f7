"""Start the first process of a container, up to where it waits for the start request.

The first process makes a root file system for itself, and waits. The supervisor enters its mount namespace, adds the
volumes, and returns to its own.
"""

import errno
import fcntl
import os
import signal
import socket
import struct
import time
from collections.abc import Callable

from cri_runtime.linux import calls
from cri_runtime.linux.namespace import setns
from cri_runtime.shim import hooks, messages, user, volumes
from cri_runtime.shim.stages import Failure, Steps, whole
from knarr.linux.constants import (
    AT_EMPTY_PATH,
    CLONE_NEWNS,
    CLONE_NEWPID,
    TIOCGPTPEER,
    TIOCSPTLCK,
    TIOCSWINSZ,
)
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from cri_runtime.shim.spec import Spec

LAST_FD = calls.REPORT_FD + 3
"""The highest descriptor that :func:`launch` gives to a first process: after the socket come those of ``TARGET_FD``.
``__main__.py`` keeps the numbers up to this one taken: what a supervisor gives away must not have one of them yet."""
PATIENCE_S = 10
"""How long a first process may take until it waits. The supervisor can do nothing else meanwhile."""
GLANCE_US = 100_000
"""How often the supervisor checks meanwhile whether somebody has stopped the process."""
STOPPED = "somebody stopped the first process before its program ran"
NOT_STARTED = messages.encode({"seq": 0, "error": {"step": "begin", "path": "", "text": ""}})


class Newborn:
    """The first process of a container, before its program runs.

    ``socket`` is the supervisor's end of the status socket, on which the process reports failures and waits for its
    start. ``ends`` are the supervisor's ends of stdin, stdout and stderr: -1 for none, and an empty list with a
    terminal. ``terminal`` is the master side of its terminal, or -1.
    """

    def __init__(self) -> None:
        self.pid = self.pidfd = self.terminal = -1
        self.ends: list = []
        self.warnings: list = []
        self._calls: object = None
        self.socket, self._theirs = status_socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 0, GLANCE_US))
        # Read no more than one BORN message at a time: what the process reports after that is for :class:`Hearing`.
        self._reader = messages.Reader(self.socket, len(messages.BORN), messages.CREDENTIALS_BYTES)

    def start(self, programs: tuple, streams: list, namespaces: list, cgroup: str, flags: int) -> None:
        """Start the process, which runs until it waits for its volumes. ``cgroup``: the directory of its v2 cgroup, or
        empty; ``namespaces``: descriptors of those that it enters by itself. Raises OSError."""
        given = (*streams, self._theirs.fileno(), *programs[1:], *namespaces)
        try:
            self.pid, self._calls = launch(b"begin", programs[0], given, cgroup, flags)
            self.pidfd = os.pidfd_open(self.pid)
        finally:
            self._theirs.close()

    def ready(self, spec: "Spec") -> str:
        """Wait until the process has made its root; the path of that root. Raises Failure, OSError."""
        try:
            message = self._hear()
            self._calls = None
            if spec["oom_score_adj"] is not None:
                self._set_oom_score(spec["oom_score_adj"])
            return f"/proc/{self.pid}/fd/{message['root']}"
        except (ProcessLookupError, FileNotFoundError) as err:
            raise _killed() from err

    def join_others(self) -> None:
        """Wait until the process has entered the process namespace of others. From there on a child continues in its
        place (see :func:`process.join_others`), so refer to that child. Raises Failure, OSError."""
        self._hear()
        born = self._reader.sender
        # Fails unless it is a child: others may have sent BORN.
        os.waitid(os.P_PID, born, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        os.close(self.pidfd)
        self.pid, self.pidfd = born, -1
        self.pidfd = os.pidfd_open(born)

    def _hear(self) -> dict:
        end = time.monotonic() + PATIENCE_S
        while True:
            try:
                for message, _ in self._reader.receive():
                    if "error" in message:
                        self._fail(message["error"])
                    return message
            except EOFError as err:
                raise _killed() from err
            except BlockingIOError:
                if was_stopped(self.pid):
                    raise Failure("begin", errno.EINTR, "", STOPPED) from None
                if time.monotonic() > end:
                    text = f"the first process does nothing for {PATIENCE_S} s"
                    raise Failure("begin", errno.ETIMEDOUT, "", text) from None

    def _fail(self, error: dict) -> None:
        _, status = os.waitpid(self.pid, os.WUNTRACED)
        if os.WIFSTOPPED(status):
            raise Failure("begin", errno.EINTR, "", STOPPED)
        self.pid = -1
        raise Failure(**whole(error, os.waitstatus_to_exitcode(status)))

    def _set_oom_score(self, adjustment: int) -> None:
        """Lowering the score needs CAP_SYS_RESOURCE. Without that it stays as it is, and a warning says so."""
        try:
            with open(f"/proc/{self.pid}/oom_score_adj", "w") as file:
                file.write(str(adjustment))
        except PermissionError:
            text = f"oom_score_adj stays as it is: this host lacks CAP_SYS_RESOURCE, which {adjustment} needs"
            self.warnings.append(text)

    def proceed(self) -> None:
        """Let the process continue, unless it has been killed."""
        try:
            self.socket.send(b".")
        except BrokenPipeError:
            pass

    def discard(self) -> None:
        """Kill the process, unless it has ended, and close the supervisor's descriptors."""
        if self.pid > 0:
            kill(self.pid)  # not by cgroup.kill: Linux 6.18 would then kill at once whatever starts in that cgroup next
            kill(self.pid, os.killpg)
            if self._calls is not None:
                os.waitpid(self.pid, 0)  # it still reads its calls from this process's memory
        self.pid = -1
        self.socket.close()
        self._theirs.close()
        for fd in (self.pidfd, self.terminal, *self.ends):
            if fd >= 0:
                os.close(fd)


def status_socket() -> tuple:
    """A socket pair: the supervisor's end, which tells the sender of each message, and the end for a process to be
    started."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    return ours, theirs


class Home:
    """The namespaces in which this object was made.

    At the end of a ``with`` block the process returns to their mounts. If it cannot, it exits, since it must not go
    on among the mounts of a container. Files made in the block get exactly the mode that is asked for (umask 0).
    """

    def __init__(self) -> None:
        self._mounts = os.open("/proc/self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
        self._others = [os.open(f"/proc/self/ns/{kind}", os.O_RDONLY | os.O_CLOEXEC) for kind in user.KINDS]

    def enter_all(self) -> None:
        """Leave the pod's namespaces for good. Raises OSError."""
        for fd in (self._mounts, *self._others):
            setns(fd)

    def __enter__(self) -> None:
        self._umask = os.umask(0)

    def __exit__(self, *_: object) -> None:
        os.umask(self._umask)
        try:
            setns(self._mounts, CLONE_NEWNS)
        except OSError:
            os._exit(1)

    def close(self) -> None:
        """Close the descriptors; no ``with`` block may follow."""
        for fd in (self._mounts, *self._others):
            os.close(fd)


def bear(home: Home, spec: "Spec", programs: tuple, user_namespace: int, others: tuple = ()) -> Newborn:
    """Start the first process of a container and add its volumes. It then continues by itself until it waits for the
    start request.

    ``programs``: descriptors of what :func:`cri_runtime.shim.init.programs` makes. ``others``: for a container that
    joins an existing process namespace, that namespace and its ``/proc``. Raises Failure.
    """
    step, newborn = Steps(), Newborn()
    theirs: list = []
    operations = volumes.plan(spec, *others[1:])
    namespaces = [*([user_namespace] if user_namespace >= 0 else []), *others[:1]]
    try:
        with home:
            step("open mount sources")
            for operation in operations:
                operation.prepare(user_namespace)
            require_null()
            step("make the streams")
            if spec["tty"]:
                _terminal(newborn, theirs, operations)
            else:
                _pipes(newborn, theirs, spec["stdin"])
            user.give_streams(spec, tuple(theirs))
            step("begin")
            own = CLONE_NEWNS | (CLONE_NEWPID if spec["pid"] == "container" else 0)
            newborn.start(programs, theirs, namespaces, spec["cgroup"]["directory"], own)
            place = newborn.ready(spec)
            setns(newborn.pidfd, CLONE_NEWNS)
            with Held(os.open(place, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)) as root:
                volumes.add(root, operations, step)
                step("run hooks")
                hooks.run(spec, "prestart", newborn.pid, home.enter_all)
                hooks.run(spec, "createRuntime", newborn.pid, home.enter_all)
                hooks.run(spec, "createContainer", newborn.pid)
                volumes.seal(root, spec, step)
            newborn.proceed()
            if others:
                newborn.join_others()
    except BaseException as err:
        newborn.discard()
        raise Failure.of(step.current, err) from err
    finally:
        for fd in set(theirs):
            os.close(fd)
        for operation in operations:
            operation.close()
    return newborn


def _killed() -> Failure:
    return Failure("begin", errno.ESRCH, "", "the first process was killed; its memory limit may be too low")


def require_null() -> None:
    """Check the node's /dev/null, which is mounted over masked files. Raises OSError when something else is there."""
    if os.stat("/dev/null").st_rdev != os.makedev(1, 3):
        raise OSError(errno.ENODEV, "the node's is another device", "/dev/null")


def launch(name: bytes, program: int, given: tuple, cgroup: str, flags: int = 0) -> tuple:
    """Start ``program`` with the descriptors ``given`` as 0, 1 and so on. ``cgroup``: the directory of its v2 cgroup,
    or empty for that of this process. ``flags`` and the result are those of :func:`calls.spawn`. Raises OSError."""
    begin = [calls.Call("dup3", fd, number, 0) for number, fd in enumerate(given)]
    begin.append(calls.Call("execveat", program, b"", (name, 0), (0,), AT_EMPTY_PATH, report=NOT_STARTED))
    if not cgroup:
        return calls.spawn(begin, flags=flags)
    with Held(os.open(cgroup, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as directory:
        return calls.spawn(begin, directory, flags)


def kill(pid: int, send: Callable = os.kill, number: int = signal.SIGKILL) -> None:
    """Signal the process, or with ``os.killpg`` the process group that it leads. If it is gone, do nothing."""
    try:
        send(pid, number)
    except ProcessLookupError:
        pass


def was_stopped(pid: int) -> bool:
    """Whether somebody has stopped this child, or another child in its process group. They may run again by now."""
    how = os.WSTOPPED | os.WCONTINUED | os.WNOHANG | os.WNOWAIT
    for whom in (os.P_PID, os.P_PGID):
        try:
            if os.waitid(whom, pid, how):
                return True
        except ChildProcessError:  # the child has ended, or leads no group yet
            pass
    return False


def _pipes(newborn: Newborn, theirs: list, stdin: bool) -> None:
    """Make pipes for the streams; ``theirs`` gets the container's ends: stdin, stdout, stderr. Raises OSError."""
    for number in range(3):
        if number == 0 and not stdin:
            theirs.append(os.open("/dev/null", os.O_RDONLY | os.O_CLOEXEC))
            newborn.ends.append(-1)
            continue
        read, write = os.pipe2(os.O_CLOEXEC)
        theirs.append(write if number else read)
        newborn.ends.append(read if number else write)


def _terminal(newborn: Newborn, theirs: list, operations: list) -> None:
    """Make a terminal for the streams: from the container's own devpts, or from the node's if a volume of the container
    takes the place of ``/dev/pts``. Raises OSError."""
    own = next((operation for operation in operations if isinstance(operation, volumes.Terminals)), None)
    if own is not None:
        multiplexer = os.open("ptmx", os.O_PATH | os.O_CLOEXEC, dir_fd=own.tree)
    else:
        multiplexer = os.open("/dev/pts/ptmx", os.O_PATH | os.O_CLOEXEC)
    with Held(multiplexer):
        newborn.terminal, slave = open_terminal(multiplexer)
    theirs += [slave] * 3
    operations.append(volumes.Console(slave))
    if own is None:
        operations[-1].prepare(-1)


def set_size(terminal: int, size: "list | tuple | None") -> None:
    """Give a terminal its (width, height), if there are both. Raises OSError."""
    if terminal >= 0 and size:
        fcntl.ioctl(terminal, TIOCSWINSZ, struct.pack("HHHH", size[1], size[0], 0, 0))


def open_terminal(multiplexer: int) -> tuple:
    """Open a new terminal, (master, slave), from the devpts whose ``ptmx`` the descriptor (O_PATH) refers to. Raises
    OSError."""
    if os.stat(multiplexer).st_rdev != os.makedev(5, 2):
        raise OSError(errno.ENOTTY, "not a terminal multiplexer", "/dev/pts/ptmx")
    master = os.open(f"/proc/self/fd/{multiplexer}", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
    try:
        fcntl.ioctl(master, TIOCSPTLCK, b"\0\0\0\0")
        return master, fcntl.ioctl(master, TIOCGPTPEER, os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
    except OSError:
        os.close(master)
        raise
