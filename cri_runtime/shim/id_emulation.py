"""Lets root in a container become another user, on a node that has only one user ID and one group ID.

The kernel refuses setuid(999) there, since that ID is not mapped. To report success is not enough: an entrypoint that
runs ``gosu postgres "$0"`` while it is root would loop, and PostgreSQL compares its ID with the owner of its files. So
the process is moved to a new user namespace, in which the only ID is 999. It is then that user, and owns all files.

There is no way back from that namespace, but programs also change their IDs in steps, or only for a while. So a seccomp
filter (``pod/id_filters.py``) passes the calls that set IDs to the pod's supervisor, which applies the kernel's rules
(``set_ids.py``) to emulated IDs. A thread is in one of these states:

========  ==================================  ======================================================================
state     emulated IDs                        what happens
========  ==================================  ======================================================================
root      all 0                               nothing, until a call changes one
traced    not those that the kernel reports   getuid(2) and its relatives return them, and children inherit them;
                                              when root is given up, the thread is made to call unshare(2)
switched  those of its new user namespace     calls that would change one fail; it has lost root's capabilities
========  ==================================  ======================================================================

A process with threads, such as gosu, cannot enter a user namespace. It stays traced, and is switched when it executes a
program. The filter does not pass on the calls that read IDs: a signal would make them fail, which no program expects.

This separates nothing and grants nothing: on the host, the process has the same IDs before and after.
"""

import errno
import os
import select
import signal
import socket

from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.process import install_filter
from knarr.cri_runtime.linux.seccomp_notify import NEW_LISTENER, Notification
from knarr.cri_runtime.shim.id_tracee import CALLS_MAX, Tracee
from knarr.cri_runtime.shim.loop import Loop
from knarr.cri_runtime.shim.set_ids import GROUP_CALLS, USER_CALLS, Credentials
from knarr.linux import procfs
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.spec import IdFilters

NOTIFIED_CALLS = (*USER_CALLS, *GROUP_CALLS, "prctl")
STOP_SIGNALS = (signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)


def install(filters: "IdFilters", emulator: int) -> None:
    """Install the seccomp filters for user ID emulation, and send their notification descriptor to the supervisor.

    ``emulator`` is the supervisor's socket. Raises OSError.
    """
    if filters["faked"]:
        install_filter(bytes.fromhex(filters["faked"]))
    if not filters["notified"]:
        return
    try:
        listener = install_filter(bytes.fromhex(filters["notified"]), NEW_LISTENER)
    except OSError as err:
        if err.errno == errno.EBUSY:  # the whole node runs under a filter with a listener
            return
        raise
    with Held(listener), socket.socket(fileno=os.dup(emulator)) as sock:
        sock.sendmsg([b"."], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, listener.to_bytes(4, "little"))])


class IdEmulator:
    """Emulates setuid(2) and related calls for all processes of a pod, without blocking the event loop."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._sockets: tuple[socket.socket, ...] = ()
        self._tracees: dict[int, Tracee] = {}
        self._early_stops: dict[int, int] = {}
        """The wait statuses of new threads that stopped before their parent's fork event arrived."""

    def socket(self) -> int:
        """Return the socket to which container processes send their seccomp notification descriptors.

        Raises OSError.
        """
        if not self._sockets:
            self._sockets = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
            self._loop.watch(self._sockets[0].fileno(), self._on_listener)
        return int(self._sockets[1].fileno())

    def _on_listener(self) -> None:
        for listener in socket.recv_fds(self._sockets[0], 1, 1)[1]:
            os.set_inheritable(listener, False)
            self._loop.watch(listener, lambda listener=listener: self._on_readable(listener))

    def _on_readable(self, listener: int) -> None:
        poll = select.poll()
        poll.register(listener, select.POLLIN)
        events = dict(poll.poll(0)).get(listener, 0)
        if events & select.POLLHUP:  # its last process has exited
            self._loop.forget(listener)
            os.close(listener)
        elif events & select.POLLIN:
            try:
                self._on_call(Notification(listener))
            except FileNotFoundError:
                pass  # a signal has canceled the call

    def _on_call(self, call: Notification) -> None:
        name = ptrace.name_of(call.number, NOTIFIED_CALLS) if call.architecture == ptrace.ARCHITECTURE else None
        before = self._credentials(call.tid)
        if name is None or before is None:
            return call.execute()
        try:
            after = before.after_call(name, call.args)
        except OSError as err:
            return call.respond(err.errno or errno.EPERM)
        tracee = self._tracees.get(call.tid)
        if after != before and not (tracee and tracee.calls_left):
            return self._start_following(call, before)
        # PR_SET_KEEPCAPS needs no mapped ID, so the kernel can run it. It would refuse the other calls.
        if name == "prctl":
            call.execute()
        else:
            call.respond()
        if tracee and after != before:  # only now, since a call that a signal has canceled comes again
            tracee.emulated = after
            tracee.calls_left = CALLS_MAX

    def _credentials(self, tid: int) -> "Credentials | None":
        """Return a thread's emulated IDs, or None if the thread is gone or has created its own user namespace."""
        try:
            if tid in self._tracees:
                if int(procfs.status(tid)["TracerPid"]) == os.getpid():
                    return self._tracees[tid].emulated
                del self._tracees[tid]  # an untraced thread has executed a program, and has taken the ID of its process
            if os.path.samefile(f"/proc/{tid}/ns/user", "/proc/self/ns/user"):
                return Credentials.of(0, 0)
            uid, gid = (int(procfs.read(tid, file).split()[0]) for file in ("uid_map", "gid_map"))
            return Credentials.of(uid, gid) if uid else None
        except (OSError, IndexError):
            return None

    def _start_following(self, call: Notification, credentials: Credentials) -> None:
        """Start tracing a thread. This interrupts its pending system call, which restarts when the thread resumes."""
        try:
            if call.tid not in self._tracees:
                ptrace.request(ptrace.SEIZE, call.tid, ptrace.O_TRACESYSGOOD | ptrace.O_TRACEEXEC | ptrace.O_CHILDREN)
                self._tracees[call.tid] = Tracee(call.tid, credentials, credentials)
            self._tracees[call.tid].calls_left = CALLS_MAX
            ptrace.request(ptrace.INTERRUPT, call.tid)
        except OSError:  # a debugger traces the thread, the host forbids ptrace(2), or the thread is gone
            call.execute()

    def on_status(self, tid: int, status: int) -> bool:
        """Handle a result of waitpid(2). Return True if it was a ptrace stop, which the caller should then ignore."""
        if not os.WIFSTOPPED(status):
            self._tracees.pop(tid, None)
            self._early_stops.pop(tid, None)
            return False
        event = status >> 16
        if tid in self._tracees or event == ptrace.EVENT_EXEC:
            try:
                self._resume(tid, os.WSTOPSIG(status), event)
            except OSError:
                pass  # it was killed; its exit follows
            return True
        if event == ptrace.EVENT_STOP:
            self._early_stops[tid] = status
        return event == ptrace.EVENT_STOP

    def _resume(self, tid: int, number: int, event: int) -> None:
        if event == ptrace.EVENT_EXEC:
            # A thread that executes a program takes the ID of its process. The event has its former ID.
            self._tracees[tid] = self._tracees.pop(ptrace.event_message(tid)).after_exec(tid)
        tracee = self._tracees[tid]
        if event in ptrace.EVENTS_OF_CHILDREN:
            child = ptrace.event_message(tid)
            self._tracees[child] = tracee.child(child)
            if child in self._early_stops:
                self.on_status(child, self._early_stops.pop(child))
        if event == ptrace.EVENT_STOP and number in STOP_SIGNALS:
            # CONT would undo the stop signal. With LISTEN, the thread stays stopped until it gets SIGCONT.
            ptrace.request(ptrace.LISTEN, tid)
        elif number == ptrace.SYSCALL_STOP and not tracee.on_syscall_stop():
            del self._tracees[tid]
            ptrace.request(ptrace.DETACH, tid)
        else:
            # The SIGTRAP of these stops comes from ptrace(2). Any other signal is lost unless it is passed on.
            pending_signal = 0 if event or number == ptrace.SYSCALL_STOP else number
            ptrace.request(ptrace.SYSCALL if tracee.calls_left else ptrace.CONT, tid, pending_signal)
