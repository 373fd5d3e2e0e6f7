"""The process that handles intercepted system calls, and the way in which a container's processes join it.

A pod's supervisor forks this process. The supervisor cannot handle the calls itself, because access to a volume may
hang, and because it blocks while it sets up a container. If this process dies, the kernel kills the traced threads.
"""

import gc
import json
import os
import resource
import select
import signal
import socket
import sys
from collections.abc import Callable, Mapping

from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.syscalls.model.credentials import Credentials
from knarr.cri_runtime.syscalls.tracer import Tracer
from knarr.linux.constants import PR_SET_PDEATHSIG, SO_PASSCRED
from knarr.linux.libc import syscall

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_MESSAGE_BYTES_MAX = 1 << 18
_TURNS_PER_STOP = 8
"""While other descriptors are ready too, the stopped threads are handled only in one of this many turns."""
_CAPABILITY_SETS = ("effective", "permitted", "inheritable", "bounding", "ambient", "no_new_privs")


def start(name: str, serve: Callable[[socket.socket], None]) -> tuple[int, socket.socket]:
    """Fork a process that runs ``serve``, and return its pid and the socket for :func:`join`. Raises OSError."""
    own_end, other_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with other_end:
        other_end.setsockopt(socket.SOL_SOCKET, SO_PASSCRED, 1)
        if pid := os.fork():
            return pid, own_end
        try:
            _detach(name, other_end)
            serve(other_end)
        except BaseException:
            sys.excepthook(*sys.exc_info())
        finally:
            os._exit(0)


def _detach(name: str, sock: socket.socket) -> None:
    this.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    this.set_name(name)
    signal.set_wakeup_fd(-1)
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGCHLD, signal.SIGTERM))
    this.close_all_but([sock.fileno()], above=2)
    # If the supervisor's objects were garbage-collected, they would close descriptor numbers that have been reused.
    gc.freeze()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    os.chdir("/proc/self/fd")


def join(sock: socket.socket, process: Mapping[str, object], fds: list[int], **more: object) -> None:
    """Ask the server to handle the calls of this process, and send it the descriptors ``fds``. Raises OSError.

    ``process`` is that section of the container's spec.
    """
    user = {name: process[name] for name in ("uid", "gid", "groups", *_CAPABILITY_SETS)}
    socket.send_fds(sock, [json.dumps(user | more).encode()], fds)


class Server:
    """The event loop. ``admit`` receives the pid, credentials, descriptors and other fields of each :func:`join`."""

    def __init__(
        self, sock: socket.socket, tracer: Tracer, admit: Callable[[int, Credentials, list[int], dict[str, Any]], None]
    ) -> None:
        self._socket = sock
        self._tracer = tracer
        self._admit = admit
        # Unlike epoll, poll(2) lets the kernel wake this process on the same CPU as the thread that makes a call.
        self._poll = select.poll()
        self._callbacks: dict[int, Callable[[int], object]] = {}
        self.listeners: set[int] = set()
        """The watched descriptors that are seccomp listeners."""
        self._stops = syscall("signalfd4", -1, (1 << signal.SIGCHLD - 1).to_bytes(8, sys.byteorder), 8, os.O_NONBLOCK)
        self.watch(self._stops, self._on_stops)
        self.watch(sock.fileno(), self._on_join)

    def watch(self, fd: int, callback: Callable[[int], object]) -> None:
        """Call ``callback`` with the events of poll(2) whenever ``fd`` is readable or has been hung up."""
        self._callbacks[fd] = callback
        self._poll.register(fd, select.POLLIN)

    def close(self, fd: int) -> None:
        """Close a descriptor that is being watched."""
        del self._callbacks[fd]
        self.listeners.discard(fd)
        self._poll.unregister(fd)
        os.close(fd)

    def close_listeners(self) -> bool:
        """Close all seccomp listeners, and return whether there were any."""
        for fd in (fds := [*self.listeners]):
            self.close(fd)
        return bool(fds)

    def run(self) -> None:
        """Handle events until the tracer has ended, or the pod's supervisor has closed the socket."""
        tracer, callbacks = self._tracer, self._callbacks
        turns = 0
        while not tracer.has_ended:
            ready = self._poll.poll(tracer.run_timers())
            # Signals from a fast timer cause several stops each, which would leave almost no time for the calls.
            if len(ready) > 1 and ready[0][0] == self._stops and (turns := turns + 1) % _TURNS_PER_STOP:
                del ready[0]
            for fd, events in ready:
                if callback := callbacks.get(fd):  # an earlier callback may have closed the descriptor
                    callback(events)

    def _on_stops(self, _: int) -> None:
        os.read(self._stops, 4096)
        self._tracer.handle_events()

    def _on_join(self, _events: int) -> None:
        message, ancillary, *_ = self._socket.recvmsg(_MESSAGE_BYTES_MAX, 128)
        if not message:
            self._tracer.has_ended = True
            return
        values = {kind: memoryview(data).cast("i").tolist() for _, kind, data in ancillary}
        fds = values.pop(socket.SCM_RIGHTS)
        ((pid, *_),) = values.values()
        fields = json.loads(message.decode())
        credentials = Credentials(fields["uid"], fields["gid"], fields["groups"])
        self._admit(pid, credentials.changed(**{name: fields[name] for name in _CAPABILITY_SETS}), fds, fields)
