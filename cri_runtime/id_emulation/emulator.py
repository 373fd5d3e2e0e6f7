"""The emulator, which is the process that handles the intercepted system calls of a pod's containers.

The pod's supervisor forks the emulator when the first container starts. The supervisor cannot handle the calls itself,
because access to a volume may hang, and because the supervisor blocks while it sets up a container. If the emulator
dies, the kernel kills all threads that the emulator was tracing.
"""

import errno
import gc
import json
import os
import resource
import select
import signal
import socket
import sys
from contextlib import suppress

from knarr.cri_runtime.id_emulation import calls
from knarr.cri_runtime.id_emulation.descriptors import NewDescriptor
from knarr.cri_runtime.id_emulation.files import mount_id
from knarr.cri_runtime.id_emulation.model.credentials import Credentials
from knarr.cri_runtime.id_emulation.mounts import Mounts
from knarr.cri_runtime.id_emulation.paths import Caller, Unknown
from knarr.cri_runtime.id_emulation.peers import Peers
from knarr.cri_runtime.id_emulation.threads import Thread, Threads
from knarr.cri_runtime.id_emulation.tracer import ORPHAN_TIMEOUT_S, Tracer
from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.seccomp_notify import Listener, install_listener
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.linux import procfs
from knarr.linux.constants import O_PATH, PR_SET_PDEATHSIG, SO_PASSCRED
from knarr.linux.libc import syscall
from knarr.linux.paths import Held, openat2

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from knarr.cri_runtime.id_emulation.settings import Emulation

NAME = "knarr-users"
_MESSAGE_BYTES_MAX = 1 << 18
_CAPABILITY_SETS = ("effective", "permitted", "inheritable", "bounding", "ambient", "no_new_privs")
_OTHER_LISTENER = (
    "another program already intercepts knarr's system calls, so users cannot be emulated: get subordinate IDs as "
    "'ctl doctor' shows, or start knarr with 'ctl up --no-id-emulation'"
)
_NUMBERS = numbers_of(ptrace.MACHINE)
_NUMBERS_32 = numbers_of("x86" if ptrace.IS_X86 else "arm")


class Emulator:
    """The object that a pod's supervisor uses to start the emulator process and to connect to that process."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None

    def socket(self, peers: str) -> int:
        """Start the emulator if it is not running, and return the descriptor of a socket that is connected to it.

        Pass that descriptor to :func:`join`. Raises OSError.
        """
        if self._socket and select.select([self._socket], [], [], 0)[0]:  # the emulator has died
            self._socket.close()
            self._socket = None
        if self._socket is None:
            own_end, other_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            with other_end:
                other_end.setsockopt(socket.SOL_SOCKET, SO_PASSCRED, 1)
                if os.fork() == 0:
                    _main(other_end, peers)
            self._socket = own_end
        return self._socket.fileno()


def join(process: Mapping[str, object], settings: Emulation, emulator: int) -> None:
    """Install the seccomp filter in the current process, and ask the emulator to handle the intercepted calls.

    A process calls this function while it is setting up a container. Raises OSError.
    """
    message = json.dumps({**describe_user(process), "mounts": settings["mounts"]}).encode()
    with socket.socket(fileno=os.dup(emulator)) as sock:
        try:
            listener = install_listener(bytes.fromhex(settings["filter"]))
        except OSError as err:
            raise OSError(err.errno, _OTHER_LISTENER) if err.errno == errno.EBUSY else err from None
        with Held(listener):
            socket.send_fds(sock, [message], [listener])
    # Wait until the emulator is tracing this process, so that it misses no fork. getuid(2) is intercepted, and
    # therefore blocks until then.
    os.getuid()


def describe_user(process: Mapping[str, object]) -> dict[str, object]:
    """Return the user, the groups and the capabilities from the ``process`` section of a container's spec."""
    return {name: process[name] for name in ("uid", "gid", "groups", *_CAPABILITY_SETS)}


def credentials_of(fields: Mapping[str, Any]) -> Credentials:
    """Build the initial credentials of a container's process from the fields that :func:`describe_user` returns."""
    credentials = Credentials(fields["uid"], fields["gid"], fields["groups"])
    return credentials.changed(**{name: fields[name] for name in _CAPABILITY_SETS})


def receive(sock: socket.socket) -> tuple[int, int, dict[str, Any]] | None:
    """Receive the message that :func:`join` sends, or return None if the socket is closed.

    The result is the sender's pid, the attached file descriptor and the message's fields.
    """
    message, ancillary, _, _ = sock.recvmsg(_MESSAGE_BYTES_MAX, 128)
    if not message:
        return None
    values = {kind: int.from_bytes(data[:4], sys.byteorder) for _, kind, data in ancillary}
    fd = values.pop(socket.SCM_RIGHTS)
    (pid,) = values.values()
    return pid, fd, json.loads(message.decode())


def detach(name: str, sock: socket.socket) -> None:
    """Set up a process that has just been forked from the pod's supervisor, and change its process name to ``name``.

    All inherited file descriptors are closed, except for ``sock`` and the standard streams. Raises OSError.
    """
    this.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    this.set_name(name)
    signal.set_wakeup_fd(-1)
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGCHLD, signal.SIGTERM))
    this.close_all_but([sock.fileno()], above=2)
    # If the supervisor's objects were garbage-collected, they would close descriptor numbers that have been reused.
    gc.freeze()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    os.chdir("/proc/self/fd")


def watch_children() -> int:
    """Return a descriptor that becomes readable when a traced thread stops or exits. Raises OSError."""
    return syscall("signalfd4", -1, (1 << signal.SIGCHLD - 1).to_bytes(8, sys.byteorder), 8, os.O_NONBLOCK)


def _main(sock: socket.socket, peers: str) -> None:
    try:
        detach(NAME, sock)
        _Server(sock, Peers(peers)).run()
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(0)


class _Server:
    def __init__(self, sock: socket.socket, peers: Peers) -> None:
        self._socket = sock
        self._threads = Threads(peers)
        self._tracer = Tracer(self._threads)
        self._listeners: dict[int, tuple[Listener, Thread]] = {}
        """The seccomp listener and the first process of each container and exec, by the listener's file descriptor."""
        self._handlers = {
            architecture: {numbers[name]: handler for name, handler in handlers.items() if name in numbers}
            for architecture, numbers, handlers in (
                (ptrace.ARCHITECTURE, _NUMBERS, calls.HANDLERS | {"ptrace": self._tracer.give_way}),
                (ptrace.ARCHITECTURE_32, _NUMBERS_32, calls.HANDLERS_32 | {"ptrace": self._tracer.give_way}),
            )
        }
        self._always = {self._tracer.give_way, calls.HANDLERS["execve"], calls.HANDLERS["execveat"]}
        """The handlers that run even while a container is still being set up."""
        # Unlike epoll, poll(2) lets the kernel wake the emulator on the same CPU as the thread that makes a call.
        self._poll = select.poll()

    def run(self) -> None:
        """Handle intercepted calls and ptrace events until the pod's supervisor has exited."""
        children = watch_children()
        for fd in (children, self._socket.fileno()):
            self._poll.register(fd, select.POLLIN)
        tracer = self._tracer
        while True:
            for fd, events in self._poll.poll(ORPHAN_TIMEOUT_S * 1000 if tracer.has_newborn else None):
                if fd == children:
                    os.read(children, 4096)
                    tracer.handle_events()
                elif fd not in self._listeners:
                    if not self._accept():
                        return
                elif events & select.POLLIN:
                    self._on_call(*self._listeners[fd])
                elif events & select.POLLHUP:  # the last process that used this listener has exited
                    self._poll.unregister(fd)
                    del self._listeners[fd]
                    os.close(fd)
            if tracer.has_newborn:
                tracer.handle_events()

    def _accept(self) -> bool:
        """Register the process that has just called :func:`join`. Return False if the pod's supervisor has exited."""
        if (request := receive(self._socket)) is None:
            return False
        pid, fd, fields = request
        try:
            thread = Caller(pid, credentials_of(fields), _read_mounts(pid, fields["mounts"]), self._threads)
            self._listeners[fd] = Listener(fd), thread.child(pid)
            thread.is_set_up = False
            self._tracer.attach(thread)
        except OSError:  # the process was killed
            self._listeners.pop(fd, None)
            os.close(fd)
        else:
            self._poll.register(fd, select.POLLIN)
        return True

    def _on_call(self, listener: Listener, first: Thread) -> None:
        try:
            call, tid, number, architecture, *args = listener.receive()
        except FileNotFoundError:  # a signal has canceled the call
            return
        thread = result = None
        try:
            thread = self._threads.traced.get(tid) or self._threads.inherit(tid, first)
            handler = self._handlers[architecture].get(number)
            if thread.unanswered:
                result = _repeated_result(thread, number, args)
            if result is None and handler and ((thread.is_set_up and thread.is_emulated) or handler in self._always):
                result = handler(thread, *args)
        except OSError as err:
            result = -(err.errno or errno.EIO)
        except Unknown:
            pass
        try:
            _answer(listener, call, result)
        except FileNotFoundError:
            # Before Linux 5.19, a signal can cancel a call that the emulator has already executed. The thread then
            # repeats the call. Save the result for that repetition, because a second mkdir(2) would fail.
            if thread and result is not None:
                thread.unanswered = number, args, result


def _answer(listener: Listener, call: int, result: int | NewDescriptor | None) -> None:
    if result is None:
        listener.execute(call)
    elif isinstance(result, int):
        listener.respond(call, result)
    else:
        try:
            listener.respond_with_file(call, result.fd, result.closes_on_exec)
        except ProcessLookupError:
            raise FileNotFoundError from None
        except OSError as err:
            if result.undo and err.errno != errno.ENOENT:  # another thread has taken the last descriptor
                with suppress(OSError):
                    result.undo()
            listener.respond(call, -(err.errno or errno.EIO))


def _repeated_result(thread: Thread, number: int, args: list[int]) -> int | NewDescriptor | None:
    """Return the saved result of an earlier system call if the thread is now repeating that call, or else None.

    A result is saved if a signal cancels the call after the emulator has executed it.
    """
    assert thread.unanswered
    known_number, known_args, result = thread.unanswered
    if (known_number, known_args) != (number, args):
        return None  # this is a different call, made by a signal handler
    thread.unanswered = None
    return result


def _read_mounts(pid: int, kinds: dict[str, str]) -> Mounts:
    given: dict[int, str] = {}
    with Held(os.open(f"/proc/{pid}/root", O_PATH)) as root:
        for target, kind in kinds.items():
            # Skip a mount point that is hidden by another mount, or that the container has removed.
            with suppress(OSError), Held(openat2(root, target, O_PATH)) as fd:
                given.setdefault(mount_id(fd), kind)
        return Mounts(os.fstat(root).st_dev, given, procfs.mounts(pid))
