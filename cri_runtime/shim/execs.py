"""Commands that run in a container alongside its main program (exec)."""

import errno
import os
import signal

from knarr.cri_runtime.shim.failures import Failure, complete_error
from knarr.cri_runtime.shim.loop import Loop
from knarr.cri_runtime.shim.spawn import kill
from knarr.cri_runtime.shim.status_pipe import StatusPipe
from knarr.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    import socket
    from collections.abc import Callable

    from knarr.cri_runtime.shim.messages import Message

KILLED = "the process was killed before its program started; the container may have stopped or run out of memory"


class Exec:
    """An exec process of a container, until it is reaped."""

    def __init__(
        self,
        loop: Loop,
        request: Message,
        started: tuple[int, socket.socket],
        send: Callable[..., None],
        terminal: tuple[int, ...],
    ) -> None:
        self.name = request["exec"]
        self._seq = request["seq"]
        self._send = send
        self.stays = request.get("stays", False)
        self._first, sock = started
        self._terminal = terminal
        self._status_pipe = StatusPipe(loop, sock, self._on_status_eof)

    @property
    def pid(self) -> int:
        """The pid of the command, or of its setup process until the command's own pid is known."""
        return self._status_pipe.child_pid if self._status_pipe.child_pid > 0 else self._first

    def kill(self, number: int) -> None:
        """Send a signal to the process. SIGKILL is also sent to the process group that it leads."""
        self._status_pipe.read_reports()
        # The setup process may have forked the command's process. Until that child reports its pid, it can be reached
        # only through the setup process's group.
        if self._status_pipe.child_pid < 0:
            kill(self._first, os.killpg, number)
            self._status_pipe.read_reports()
        kill(self.pid, os.kill, number)
        if number == signal.SIGKILL:
            kill(self.pid, os.killpg)

    def _on_status_eof(self) -> None:
        # The socket is closed by a successful exec, but also if the process dies before the exec.
        if self._status_pipe.error is None and _exited_before_exec(self.pid):
            self._status_pipe.error = Failure("begin", errno.ESRCH, "", KILLED).to_dict()
        if self._status_pipe.error is None:
            self._send({"seq": self._seq, "ok": {"pid": self.pid}}, self._terminal)

    def ends_with(self, pid: int) -> bool:
        """Return whether the exit of the child ``pid`` ends the command. If so, read the rest of the status pipe.

        Call this method before reaping the child. It needs the child's entry in /proc to determine whether the child
        had executed the command's program.
        """
        self._status_pipe.read_reports()
        if pid != self.pid and (pid != self._first or _is_child(self.pid)):  # another process may have posed as it
            return False
        self._status_pipe.finish()
        return True

    def on_child_exit(self, pid: int, code: int) -> bool:
        """Handle the exit of the child ``pid``. Returns whether the command has finished."""
        if not self.ends_with(pid):
            return False
        # Determine whether the setup process has forked a child to run the command. On a node without namespaces, it
        # runs the command itself and reports its own pid. On gVisor, the reported pid is 0 once the sender is reaped.
        is_replaced = pid == self._first and self._status_pipe.child_pid not in (0, pid)
        if is_replaced and code == 0:  # the forked process was killed before it could report its pid
            code = 128 + signal.SIGKILL
        if self._status_pipe.error is not None:
            for fd in self._terminal:
                os.close(fd)
            self._send({"seq": self._seq, "error": complete_error(self._status_pipe.error, code)})
        self._send({"event": "exec_exited", "exec": self.name, "exit_code": code})
        return True


def _exited_before_exec(pid: int) -> bool:
    try:
        return procfs.Stat(pid).exited_before_exec
    except OSError:
        return False


def _is_child(pid: int) -> bool:
    """Whether the process is a child that is not reaped yet."""
    try:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True
