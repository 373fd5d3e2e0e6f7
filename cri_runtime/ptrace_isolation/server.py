"""Runs the process that traces a container, and lets new processes ask this tracer to attach to them.

The pod's supervisor forks the tracer. If the tracer exits or dies, the kernel kills all processes of the container.
"""

import json
import os
import select
import signal
import socket
import sys
from contextlib import suppress

from knarr.cri_runtime.id_emulation import emulator
from knarr.cri_runtime.id_emulation.peers import Peers
from knarr.cri_runtime.id_emulation.threads import Threads
from knarr.cri_runtime.id_emulation.tracer import ORPHAN_TIMEOUT_S
from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.linux.container_pids import TRACER_NAME
from knarr.cri_runtime.ptrace_isolation import disconnection
from knarr.cri_runtime.ptrace_isolation.handlers.processes import remove_ipc_objects
from knarr.cri_runtime.ptrace_isolation.network import Network
from knarr.cri_runtime.ptrace_isolation.scratch import REGION_BYTES, Scratch
from knarr.cri_runtime.ptrace_isolation.tracee import Container, Tracee
from knarr.cri_runtime.ptrace_isolation.tracer import Tracer
from knarr.cri_runtime.ptrace_isolation.union import Union
from knarr.linux.constants import O_PATH, PR_SET_DUMPABLE, SO_PASSCRED
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.cri_runtime.shim.spec import Spec

PR_SET_PTRACER = 0x59616D61
_FORBIDDEN = "this host forbids ptrace(2), which containers need where namespaces are denied; run 'ctl doctor'"


class TracerProcess:
    """The object through which the pod's supervisor controls a container's tracer process."""

    def __init__(self, spec: Spec, union: Union, network: Callable[[], Network], hostname: str) -> None:
        """Fork the tracer process. Raises OSError."""
        self.socket, other_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with other_end:
            other_end.setsockopt(socket.SOL_SOCKET, SO_PASSCRED, 1)
            self.pid = os.fork()
            if self.pid == 0:
                try:
                    emulator.detach(TRACER_NAME, other_end)
                    # Open the container's directory as stdin. container_pids.py reads this descriptor's link in /proc
                    # to find out which container the tracer belongs to.
                    os.dup2(os.open(os.path.dirname(spec["upper"]), O_PATH), 0)
                    _serve(other_end, Container(union, network(), hostname), Peers(spec["emulation"]["peers"]))
                except BaseException:
                    sys.excepthook(*sys.exc_info())
                finally:
                    os._exit(0)


def join(spec: Spec, sock: int, tracer_pid: int) -> None:
    """Ask the container's tracer to attach to this process, and wait until it has done so. Raises OSError."""
    with suppress(OSError):  # this call fails if the kernel lacks the Yama security module
        this.prctl(PR_SET_PTRACER, tracer_pid)
    scratch = syscall("mmap", 0, REGION_BYTES, 3, 0x4022, -1, 0)  # readable, writable, private and anonymous
    message = json.dumps({**emulator.describe_user(spec["process"]), "scratch": scratch}).encode()
    answer, answering = os.pipe()
    with Held(answer), socket.socket(fileno=sock) as connection:
        with Held(answering):
            socket.send_fds(connection, [message], [answering])
        if not os.read(answer, 1):
            raise PermissionError(_FORBIDDEN)


def _serve(sock: socket.socket, container: Container, peers: Peers) -> None:
    # The container opens some files through the tracer's /proc/PID/fd, which requires the tracer to be dumpable.
    this.prctl(PR_SET_DUMPABLE, 1)
    os.umask(0)
    threads = Threads(peers)
    tracer = Tracer(threads, container)
    children = emulator.watch_children()
    poll = select.poll()
    changes = None if container.network.is_host else disconnection.listen(container.network.netns)
    for fd in (children, sock, changes) if changes else (children, sock):
        poll.register(fd, select.POLLIN)
    try:
        while not tracer.has_ended:
            timeout_s = tracer.measure_tmpfs()
            if tracer.has_newborn:
                timeout_s = ORPHAN_TIMEOUT_S
            for fd, _ in poll.poll(None if timeout_s is None else timeout_s * 1000):
                if fd == children:
                    os.read(children, 4096)
                elif changes and fd == changes.fileno():
                    for thread, steps in disconnection.errands(changes, container.network, threads):
                        tracer.send_on_errand(thread, steps)
                elif not _accept(sock, container, threads, tracer):
                    return
            tracer.handle_events()
    finally:
        for tid in threads.traced:
            with suppress(ProcessLookupError):
                os.kill(tid, signal.SIGKILL)
        remove_ipc_objects(container.ipc_objects)


def _accept(sock: socket.socket, container: Container, threads: Threads, tracer: Tracer) -> bool:
    """Receive a request from :func:`join`, and attach to the process that sent it.

    Return False if the supervisor has closed the socket.
    """
    if (request := emulator.receive(sock)) is None:
        return False
    pid, fd, fields = request
    thread = Tracee(pid, emulator.credentials_of(fields), container, threads)
    thread.scratch = Scratch(pid, fields["scratch"])
    # If attaching fails, the requesting process gets no reply and reports the error itself.
    with Held(fd), suppress(OSError):
        tracer.attach(thread)
        container.main_pid = container.main_pid or pid
        container.terminals.add(os.readlink(b"/proc/%d/fd/0" % pid))
        os.write(fd, b"+")
    return True
