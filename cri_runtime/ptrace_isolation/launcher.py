"""Runs a container's *launcher*, the process that forks the container's tracer, its first process and its execs.

Each container has its own Landlock rules, and Landlock lets a tracer trace only processes that have inherited the
tracer's rules. These processes therefore need a common ancestor other than the pod's supervisor. The launcher forks the
container's processes as its siblings, so the supervisor still waits for them as it does with namespaces.
"""

import errno
import gc
import os
import signal
import socket
from contextlib import suppress

from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.linux.calls import REPORT_FD
from knarr.cri_runtime.linux.namespace import fork_sibling
from knarr.cri_runtime.ptrace_isolation import server
from knarr.cri_runtime.ptrace_isolation.server import TracerProcess
from knarr.cri_runtime.shim import init, messages
from knarr.cri_runtime.shim.failures import ENTER_CWD, Failure, Steps
from knarr.cri_runtime.shim.loop import close_all
from knarr.linux import compat
from knarr.linux import constants as linux
from knarr.linux.libc import syscall

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from knarr.cri_runtime.shim.messages import Message
    from knarr.cri_runtime.shim.spec import Spec

NAME = "knarr-launcher"


class Launcher:
    """The object through which the pod's supervisor controls a container's launcher."""

    def __init__(self, enter: Callable[[Steps], TracerProcess]) -> None:
        """Fork the launcher, which calls ``enter`` to confine itself and to start the tracer. Raises OSError."""
        self._socket, other_end = socket.socketpair()
        self._reader = messages.Reader(self._socket)
        with other_end:
            if os.fork() == 0:
                _main(other_end, enter)

    def fork(self, spec: Spec, is_exec: bool, status: int, streams: Sequence[int], keeper: int = -1) -> int:
        """Start a process of the container, and return its pid. Raises Failure.

        The descriptors are those of :class:`init.InitDescriptors`.
        """
        fds = (status, *streams) if keeper < 0 else (status, *streams, keeper)
        with suppress(ConnectionError):  # the launcher has exited, and may have left the reason in the socket
            messages.send(self._socket, {"seq": 0, "spec": spec, "is_exec": is_exec}, fds)
        try:
            answer, _ = _receive(self._reader)
        except EOFError, ConnectionError:
            raise Failure("begin", errno.ESRCH, "", "the container's launcher was killed") from None
        if "error" in answer:
            raise Failure(**answer["error"])
        return int(answer["pid"])

    def close(self) -> None:
        """Make the launcher and the tracer exit, which kills all remaining processes of the container."""
        self._socket.close()


def _receive(reader: messages.Reader) -> tuple[Message, list[int]]:
    while not (received := reader.receive()):
        pass
    return received[0]


def _main(connection: socket.socket, enter: Callable[[Steps], TracerProcess]) -> None:
    """Run as the launcher until the supervisor closes ``connection``. This function never returns."""
    step = Steps()
    try:
        # If the supervisor's objects were garbage-collected, they would close descriptor numbers that have been reused.
        gc.freeze()
        signal.set_wakeup_fd(-1)
        this.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
        this.set_name(NAME)
        this.close_all_but([connection.fileno()], above=REPORT_FD)
        tracer = enter(step)
        reader = messages.Reader(connection)
        with suppress(EOFError, ConnectionError):
            while True:
                messages.send(connection, _fork(*_receive(reader), tracer))
        # Wait for the tracer, because the kernel would otherwise kill it before it has cleaned up.
        tracer.socket.close()
        os.waitpid(tracer.pid, 0)
    except BaseException as err:
        messages.send(connection, {"seq": 0, "error": step.failure(err).to_dict()})
    finally:
        os._exit(0)


def _fork(request: Message, received: list[int], tracer: TracerProcess) -> Message:
    """Handle a request of :meth:`Launcher.fork`, and return the answer."""
    fds = init.InitDescriptors(received[1:4], received[0])
    fds.keeper = received[4] if received[4:] else -1
    fds.emulator = tracer.socket.fileno()
    is_exec = request["is_exec"]
    try:
        if (pid := _fork_orphan() if compat.IS_GVISOR else fork_sibling(wait=False)) == 0:
            init.main(request["spec"], fds, lambda spec, fds, step: _set_up(spec, fds, step, is_exec, tracer.pid))
    except OSError as err:
        return {"seq": 0, "error": Failure.of("begin", err).to_dict()}
    finally:
        close_all(received)
    return {"seq": 0, "pid": pid}


def _fork_orphan() -> int:
    """Fork a process that the supervisor adopts, because gVisor ignores CLONE_PARENT. Return as fork(2) does."""
    own_end, other_end = socket.socketpair()
    with own_end:
        with other_end:
            if (middle := os.fork()) == 0:
                try:
                    own_end.close()
                    if (pid := os.fork()) == 0:
                        other_end.recv(1)  # returns after the adoption, which would trigger a parent-death signal
                        return 0
                    other_end.send(b"%d" % pid)
                except OSError:
                    os._exit(1)
                os._exit(0)
        if os.waitpid(middle, 0)[1]:
            raise OSError(errno.EAGAIN, "cannot fork")
        return int(own_end.recv(16))


def _set_up(spec: Spec, fds: init.InitDescriptors, step: Steps, is_exec: bool, tracer_pid: int) -> None:
    """Set up this newly forked process as a container's first process or as an exec, and execute its command.

    This function replaces ``init.run``, which needs namespaces.
    """
    process = spec["process"]
    init.detach_from_supervisor(fds)
    this.close_all_but([fds.keeper, fds.emulator], above=REPORT_FD)
    # The tracer is unprivileged, so it can read this process's memory only if the process is dumpable.
    this.prctl(linux.PR_SET_DUMPABLE, 1)
    warnings = init.set_oom_score(spec["oom_score_adj"])
    step("set resource limits")
    for name, soft, hard in process["rlimits"]:
        if name != "RLIMIT_NPROC":  # the tracer emulates this limit, because the kernel would count the host's threads
            init.set_limit(name, soft, hard)
    if is_exec:  # an exec needs no second fork here, because there is no PID namespace to join
        os.write(REPORT_FD, messages.BORN)
    else:  # the first process adopts the container's orphaned processes, as PID 1 would
        this.prctl(linux.PR_SET_CHILD_SUBREAPER, 1)
    if spec["tty"]:
        step("take the terminal")
        syscall("ioctl", 0, linux.TIOCSCTTY, 0)
    step("join the tracer")
    server.join(spec, fds.emulator, tracer_pid)
    for program in filter(None, (spec["emulation"]["filter"], process["seccomp"])):
        this.install_filter(bytes.fromhex(program))
    step(ENTER_CWD, process["cwd"])
    if is_exec and not process.get("stays_out"):
        os.makedirs(process["cwd"], exist_ok=True)
    os.chdir(process["cwd"])
    if not is_exec:
        os.write(REPORT_FD, messages.encode({"seq": 0, "warnings": warnings}))
        step("wait for the start")
        init.wait()
    init.execute(process, fds, step)
