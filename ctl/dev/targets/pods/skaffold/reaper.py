"""The program that runs one hook or builder, and stops all of its processes when ``ctl dev`` exits or is killed.

A ``ChildGroup`` cannot do this job, because a hook must stay in the terminal's foreground process group. Otherwise
``sudo`` and ``ssh`` could not use the terminal. Instead, this program becomes a subreaper, which means that the kernel
makes it the parent of the hook's orphans. All of the hook's processes are therefore its descendants.

The only argument is the descriptor of a socket. ``processes.py`` sends the command there as a line of JSON. The reply
is a line with the exit code, or with the arguments of an OSError. The end of the socket's input means "stop".
"""

import json
import os
import signal
import socket
import sys
import threading
from collections import defaultdict
from contextlib import suppress

from knarr.linux import procfs
from knarr.linux.constants import PR_SET_CHILD_SUBREAPER
from knarr.linux.libc import libc
from knarr.linux.signals import signal_every, signal_found
from knarr.processes.child import Child, stop


class _Descendants:
    """The hook's process ``pid``, and this process's other descendants, except those that have called ``setsid``."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def alive(self) -> bool:
        return bool(self._find())

    def send_signal(self, number: int) -> None:
        if number == signal.SIGKILL:  # repeat the search, because a process may fork just before it is killed
            signal_every(self._find, number)
        else:  # search only once, to spare any cleanup programs that the hook starts in response to the signal
            signal_found(self._find(), number, self._find)

    def _find(self) -> set[int]:
        children = defaultdict(list)
        stoppable = set()
        for pid in procfs.pids():
            with suppress(OSError):
                if pid == self.pid or os.getsid(pid) == os.getsid(0):
                    stat = procfs.Stat(pid)
                    children[stat.parent].append(pid)
                    os.kill(pid, 0)  # this fails for a process that sudo has started
                    if not stat.has_exited:
                        stoppable.add(pid)
        descendants = children.pop(os.getpid(), [])
        for pid in descendants:  # the list grows during the loop
            descendants += children.pop(pid, [])
        return stoppable.intersection(descendants)


def _stop_at_eof(owner: socket.socket, hook: Child, grace_s: float) -> None:
    with suppress(ConnectionError):
        owner.recv(1)
    stop(_Descendants(hook.pid), grace_s)
    os._exit(1)  # the main thread may be waiting for a process that has left the session


def _has_children() -> bool:
    with suppress(ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return True
    return False


def _reply(owner: socket.socket, value: object) -> None:
    with suppress(ConnectionError):
        owner.sendall(f"{json.dumps(value)}\n".encode())


def main() -> None:
    """Run the requested command, and exit when none of its processes is left."""
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGTERM):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: None)  # unlike SIG_IGN, a handler is not inherited by the hook
    libc("prctl", PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    owner = socket.socket(fileno=int(sys.argv[1]))
    command, directory, environment, grace_s = json.loads(owner.makefile("rb").readline())
    try:
        hook = Child(command, cwd=directory, env=environment)
    except OSError as err:
        return _reply(owner, {"error": [err.errno, err.strerror, err.filename]})
    for output in (1, 2):  # ctl reads the hook's output until every process has closed it
        os.dup2(os.open(os.devnull, os.O_WRONLY), output)
    threading.Thread(target=_stop_at_eof, args=(owner, hook, grace_s), daemon=True).start()
    with suppress(ChildProcessError):
        while True:
            pid, status = os.wait()
            if pid == hook.pid:
                _reply(owner, {"code": os.waitstatus_to_exitcode(status), "has_orphans": _has_children()})


if __name__ == "__main__":
    main()
