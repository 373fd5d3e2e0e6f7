"""The zygote process, which preloads all modules so that starting a pod's supervisor only takes a fork."""

import array  # noqa: F401 -- socket.recv_fds would import it after the fork
import gc
import os
import signal
import socket

from knarr.cri_runtime.linux.calls import REPORT_FD
from knarr.cri_runtime.linux.process import prctl, set_name
from knarr.cri_runtime.shim import inheritance, messages, supervisor
from knarr.linux.constants import PR_SET_DUMPABLE


def main(supervisor_class: type[supervisor.Supervisor]) -> None:
    """Handle the runtime daemon's requests, which arrive on standard input. This function never returns."""
    while (null := os.open("/dev/null", os.O_RDWR)) < REPORT_FD:
        # Occupy the lowest descriptor numbers, because a process that enters a container needs them for its own use.
        pass
    connection = socket.socket(fileno=os.dup(0))
    os.dup2(null, 0)
    _serve(connection, supervisor_class)
    os._exit(0)


def _serve(connection: socket.socket, supervisor_class: type[supervisor.Supervisor]) -> None:
    """Fork a supervisor per request until the daemon is gone. Supervisors outlive this process."""
    set_name("knarr-zygote")
    inheritance.reset()
    # Forbid others to trace this process and all that it forks: a container may share the node's processes, or see a
    # process that is about to enter it.
    prctl(PR_SET_DUMPABLE, 0)
    for number in (signal.SIGCHLD, signal.SIGINT, signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # SIGCHLD: the kernel reaps the supervisors
    supervisor_class.prepare_zygote()
    os.dup2(1, 2)  # the daemon's log; until now, the daemon has kept the errors in order to report a failed start
    reader = messages.Reader(connection)
    # Forked pages stay shared until they are written to. The garbage collector writes to every object that it checks:
    # excluding those of this process saves 1.8 MiB per supervisor.
    gc.freeze()
    while True:
        try:
            reader.fill()  # one message: the socket is a SOCK_SEQPACKET
        except EOFError, OSError:  # the daemon is gone
            return
        if os.fork() == 0:
            break
        reader.close()
    connection.close()
    os.setsid()
    ((request, (fd,)),) = reader.cut()
    supervisor.main(request["kind"], socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0, fd), supervisor_class())
