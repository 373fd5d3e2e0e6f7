"""Lets root in a container become another user, on a node that has only one user ID and one group ID.

The kernel refuses setuid(999) there, since that ID is not mapped. To report success is not enough: an entrypoint that
runs ``gosu postgres "$0"`` while it is root would loop, and PostgreSQL compares its ID with the owner of its files. So
the process is moved to a new user namespace, in which the only ID is 999. It is then that user, and owns all files.

There is no way back from that namespace, but programs also change their IDs in steps, or only for a while. So a seccomp
filter (``filters.py``) passes the calls that set IDs to the pod's supervisor, which applies the kernel's rules
(``set_ids.py``) to emulated IDs. A thread is in one of these states:

========  ==================================  ======================================================================
state     emulated IDs                        what happens
========  ==================================  ======================================================================
root      all 0                               nothing, until a call changes one
followed  not those that the kernel reports   getuid(2) and its relatives return them, and children inherit them;
                                              when root is given up, the thread is made to call unshare(2)
switched  those of its new user namespace     calls that would change one fail; it has lost root's capabilities
========  ==================================  ======================================================================

A process with threads, such as gosu, cannot enter a user namespace. It stays followed, and is switched when it executes
a program.

The same filter passes chown(2) to ``recorder.py``. README.md explains when and why a thread is traced.

This separates nothing and grants nothing: on the host, the process has the same IDs before and after.
"""

import errno
import json
import os
import select
import socket
import struct
from collections.abc import Callable
from contextlib import suppress

from knarr.cri_runtime.id_emulation import calls
from knarr.cri_runtime.id_emulation.caller import Caller
from knarr.cri_runtime.id_emulation.programs import Program
from knarr.cri_runtime.id_emulation.recorder import Recorder
from knarr.cri_runtime.id_emulation.set_ids import GROUP_CALLS, USER_CALLS, Credentials
from knarr.cri_runtime.id_emulation.tracee import CALLS_MAX
from knarr.cri_runtime.id_emulation.tracer import Tracer
from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.process import install_filter
from knarr.cri_runtime.linux.seccomp_notify import NEW_LISTENER, Notification, wake_on_same_cpu
from knarr.linux import procfs
from knarr.linux.constants import PR_SET_NAME
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.id_emulation.settings import IdFilters, Origin

NOTIFIED_CALLS = ptrace.names_by_number((*USER_CALLS, *GROUP_CALLS, *calls.CHOWN, "setgroups", "prctl", "ptrace"))
_MESSAGE_BYTES_MAX = 1 << 18
_GROUPS_MAX = 65536


def install(filters: "IdFilters", origin: "Origin | None", is_root: bool, emulator: int) -> bool:
    """Install the seccomp filters for ID emulation, and send their notification descriptor to the supervisor.

    ``emulator`` is the supervisor's socket. Return whether the supervisor will trace this process as soon as it sets
    its name, which it must do before it executes its program. Raises OSError.
    """
    chosen = origin["recording"] if origin else filters
    listener = -1
    try:
        if chosen["notified"]:
            listener = install_filter(bytes.fromhex(chosen["notified"]), NEW_LISTENER)
    except OSError as err:
        if err.errno != errno.EBUSY:  # the whole node runs under a filter with a listener
            raise
        chosen = filters
    if is_root and chosen["faked"]:
        install_filter(bytes.fromhex(chosen["faked"]))
    if listener < 0:
        return False
    with Held(listener), socket.socket(fileno=os.dup(emulator)) as sock:
        rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, listener.to_bytes(4, "little"))
        sock.sendmsg([json.dumps(origin).encode()], [rights])
    return bool(origin and origin["recording"]["traced"])


class IdEmulator:
    """Emulates setuid(2), chown(2) and related calls for all processes of a pod, without blocking the event loop."""

    def __init__(self, watch: Callable[[int, Callable[[], None]], None], forget: Callable[[int], None]) -> None:
        """``watch`` registers a callback for a readable descriptor with the event loop, and ``forget`` removes it."""
        self._watch = watch
        self._forget = forget
        self._sockets: tuple[socket.socket, ...] = ()
        self.tracer = Tracer(NOTIFIED_CALLS.keys())

    def socket(self) -> int:
        """Return the socket to which container processes send their seccomp notification descriptors.

        Raises OSError.
        """
        if not self._sockets:
            self._sockets = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            self._watch(self._sockets[0].fileno(), self._on_listener)
        return int(self._sockets[1].fileno())

    def _on_listener(self) -> None:
        message, listeners, _, _ = socket.recv_fds(self._sockets[0], _MESSAGE_BYTES_MAX, 1)
        recorder = None
        with suppress(OSError):  # the container has already been removed
            origin = json.loads(message.decode())
            recorder = Recorder(origin) if origin else None
        for listener in listeners:
            self._serve(listener, recorder)

    def _serve(self, listener: int, recorder: Recorder | None) -> None:
        os.set_inheritable(listener, False)
        wake_on_same_cpu(listener)
        poll = select.poll()
        poll.register(listener, select.POLLIN)

        def on_readable() -> None:
            events = dict(poll.poll(0)).get(listener, 0)
            if events & select.POLLHUP:  # its last process has exited
                self.tracer.forget_calls(listener)
                self._forget(listener)
                os.close(listener)
            elif events & select.POLLIN:
                with suppress(FileNotFoundError):  # a signal has canceled the call
                    self._on_call(Notification(listener), recorder)

        self._watch(listener, on_readable)

    def _on_call(self, call: Notification, recorder: Recorder | None) -> None:
        if call.architecture == ptrace.ARCHITECTURE:
            name = NOTIFIED_CALLS.get(call.number)
        else:
            name = recorder.settings["compat_chowns"].get(str(call.number)) if recorder else None
        if name in calls.CHOWN and recorder:
            self._on_chown(call, name, recorder)
        elif name == "prctl" and call.args[0] & 0xFFFFFFFF == PR_SET_NAME and recorder:
            self._on_new_name(call, recorder)
        elif name == "setgroups":
            self._on_setgroups(call)
        elif name == "ptrace":
            self.tracer.give_way(call)
        elif name in (*USER_CALLS, *GROUP_CALLS, "prctl"):
            self._on_id_call(call, name, recorder)
        else:
            call.execute()

    # --- owners

    def _on_chown(self, call: Notification, name: str, recorder: Recorder) -> None:
        tracee = self.tracer.tracees.get(call.tid)
        if tracee is None:
            credentials = _actual_credentials(call.tid) or Credentials.of(*recorder.owners.user)
            self.tracer.attach(call.tid, credentials, recorder)  # this protects its further calls from signals
            groups, is_blind = recorder.first_groups, True
        else:
            credentials, groups, is_blind = tracee.emulated, tracee.groups, tracee.is_blind
        uid, gid = credentials.effective
        is_switched = not (tracee and tracee.is_emulated)
        if uid and (credentials.keeps_capabilities or (is_switched and _has_cap_chown(call.tid))):
            uid = 0
        call.respond(recorder.chown(name, Caller(call.tid, call.args), uid, [gid, *groups], is_blind))

    def _on_setgroups(self, call: Notification) -> None:
        count, address = call.args[0] & 0xFFFFFFFF, call.args[1]
        if (tracee := self.tracer.tracees.get(call.tid)) and count <= _GROUPS_MAX:
            with suppress(OSError, struct.error):  # the address is wrong
                tracee.groups = [*struct.unpack(f"={count}I", Caller(call.tid, call.args).read(address, 4 * count))]
        call.respond()

    def _on_new_name(self, call: Notification, recorder: Recorder) -> None:
        """Handle the first call of a container's process, or one by which BusyBox runs an applet without an exec."""
        if recorder.first_ids:
            if not self.tracer.attach(call.tid, Credentials.of(*recorder.first_ids), recorder):
                recorder.owners.records.note_incomplete()
            recorder.first_ids = None
        elif tracee := self.tracer.tracees.get(call.tid):
            with suppress(OSError):
                program = Program([Caller(call.tid, call.args).text(1)], knows_arguments=False)
                if program.traced - tracee.program.traced:
                    tracee.program = program
                    if self.tracer.start_stepping(call.tid):
                        return
        call.execute()

    # --- users

    def _on_id_call(self, call: Notification, name: str, recorder: Recorder | None) -> None:
        tracee = self.tracer.find(call.tid)
        before = tracee.emulated if tracee and tracee.is_emulated else _actual_credentials(call.tid)
        if before is None:
            return call.execute()
        try:
            after = before.after_call(name, call.args)
        except OSError as err:
            return call.respond(err.errno or errno.EPERM)
        if after != before:
            if tracee is None and (tracee := self.tracer.attach(call.tid, before, recorder)):
                tracee.is_released = True  # the caller needs a tracer only until it is switched
            if tracee is None:  # a debugger traces the thread, the host forbids ptrace(2), or the thread is gone
                return call.execute()
            tracee.calls_left = CALLS_MAX
            if self.tracer.start_stepping(call.tid):
                return None
        # PR_SET_KEEPCAPS needs no mapped ID, so the kernel can run it. It would refuse the other calls.
        if name == "prctl":
            call.execute()
        else:
            call.respond()
        if tracee and after != before:  # only now, since a call that a signal has canceled comes again
            tracee.emulated = after
        return None


def _has_cap_chown(tid: int) -> bool:
    with suppress(OSError):  # the thread is gone
        return bool(int(procfs.status(tid)["CapEff"], 16) & 1)
    return False


def _actual_credentials(tid: int) -> Credentials | None:
    """Return a thread's IDs in the kernel, or None if the thread is gone or has created its own user namespace."""
    try:
        if os.path.samefile(f"/proc/{tid}/ns/user", "/proc/self/ns/user"):
            return Credentials.of(0, 0)
        uid, gid = (int(procfs.read(tid, file).split()[0]) for file in ("uid_map", "gid_map"))
        return Credentials.of(uid, gid) if uid else None
    except (OSError, IndexError):
        return None
