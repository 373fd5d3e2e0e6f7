"""Runs a program of the host so that it reaches pods and Services: ``python -m MODULE TABLE COMMAND...``.

This is ``ctl enter`` for a cluster without namespaces. A tracer translates the cluster's addresses, as it does for a
pod on the host's network, and leaves all other system calls alone. The tracer is detached from this process, which
becomes the program. It exits when the program and all of the program's descendants have exited.
"""

import os
import signal
import socket
import sys
from contextlib import suppress

from knarr.cri_runtime.linux import bpf, ptrace
from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.ptrace_isolation import loader
from knarr.cri_runtime.ptrace_isolation.datagram_relay import DatagramRelay
from knarr.cri_runtime.ptrace_isolation.injection import InjectingTracer
from knarr.cri_runtime.ptrace_isolation.messages import MessagingSockets
from knarr.cri_runtime.ptrace_isolation.network import Network
from knarr.cri_runtime.ptrace_isolation.server import PR_SET_PTRACER
from knarr.cri_runtime.ptrace_isolation.unix_names import HostUnixNames
from knarr.cri_runtime.syscalls import table
from knarr.cri_runtime.syscalls.filters import rules_for
from knarr.cri_runtime.syscalls.handlers.sockets import UNIX, read_address
from knarr.cri_runtime.syscalls.model.credentials import ALL_CAPABILITIES, Credentials
from knarr.cri_runtime.syscalls.peers import Peers
from knarr.cri_runtime.syscalls.results import Result
from knarr.cri_runtime.syscalls.threads import Container, Thread, Threads
from knarr.linux.constants import PR_SET_NO_NEW_PRIVS
from knarr.linux.libc import syscall

ENTERED = "KNARR_ENTERED"
"""The environment variable with the address table that a tracer is already applying to this process."""
_UNCHANGED = "getsockname", "getpeername", "sendto", "recvfrom", "sendmsg", "sendmmsg", "recvmsg", "recvmmsg"


def _connect(thread: Thread, fd: int, address: int, size: int, *_: int) -> Result:
    data = read_address(thread, address, size)
    return None if data.startswith(UNIX) else thread.sockets.connect(thread, fd, data, None)


_CALLS = {"connect": table.Call(_connect), **{name: table.WITH_PTRACE[name] for name in _UNCHANGED}}


class _AddressTracer(InjectingTracer):
    def _on_exec(self, thread: Thread) -> None:
        thread.load = lambda thread, _entry: loader.map_scratch(thread.scratch)
        super()._on_exec(thread)

    def run(self) -> None:
        while self._threads.traced:
            timeout_ms = self.run_timers()
            signal.sigtimedwait([signal.SIGCHLD], 60 if timeout_ms is None else timeout_ms / 1000)
            self.handle_events()


def _trace(pid: int, scratch: int, address_table: str, channel: socket.socket) -> None:
    """Attach to the process ``pid`` once it allows that, and serve it and its descendants."""
    os.setsid()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
    threads = Threads(Peers(os.devnull))
    tracer = _AddressTracer(threads, {name: call.handler for name, call in _CALLS.items()})
    network = Network("", address_table)
    sockets = MessagingSockets(network, HostUnixNames(), b"", DatagramRelay(network, tracer.send_on_errand))
    # The kernel checks all permissions, so the handlers must check none.
    credentials = Credentials(0, 0, ()).changed(effective=ALL_CAPABILITIES)
    thread = Thread(pid, credentials, Container(None, None, None, sockets, is_native=True), threads)  # type: ignore[arg-type]
    thread.scratch.address = scratch
    with channel:
        channel.send(b"%d" % os.getpid())
        channel.recv(1)
        tracer.attach(thread)
        channel.send(b"+")
    null = os.open(os.devnull, os.O_RDWR)
    for fd in range(3):  # a pipeline must end with the program, even if a descendant lives on
        os.dup2(null, fd)
    os.chdir("/")
    tracer.run()


def _start_tracer(address_table: str) -> None:
    """Put this process under a new tracer. Raises OSError."""
    scratch = syscall(*loader.SCRATCH_CALL)
    pid = os.getpid()
    channel, other_end = socket.socketpair()
    if (child := os.fork()) == 0:
        try:
            if os.fork() == 0:  # the program must not find a child that it has not started
                channel.close()
                _trace(pid, scratch, address_table, other_end)
        except OSError as err:
            print(f"error: cannot trace the command: {err}", file=sys.stderr)
        finally:
            os._exit(0)
    other_end.close()
    os.waitpid(child, 0)
    with channel:
        tracer_pid = int(channel.recv(16) or 0)
        with suppress(OSError):  # this call fails if the kernel lacks the Yama security module
            this.prctl(PR_SET_PTRACER, tracer_pid)
        if not (tracer_pid and channel.send(b"+") and channel.recv(1)):
            sys.exit(1)
        this.prctl(PR_SET_NO_NEW_PRIVS, 1)
        this.install_filter(bpf.assemble(bpf.Profile(bpf.ALLOW, tuple(rules_for(_CALLS, bpf.TRACE))), ptrace.MACHINE))
        channel.getpeername()  # the tracer learns from the first call how this kernel stops a thread


def main(address_table: str, *command: str) -> None:
    """Execute ``command`` under a tracer."""
    if os.environ.get(ENTERED) != address_table:
        _start_tracer(address_table)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, {**os.environ, ENTERED: address_table})
    except OSError as err:
        sys.exit(f"error: cannot run {command[0]}: {err.strerror}")


if __name__ == "__main__":
    main(*sys.argv[1:])
