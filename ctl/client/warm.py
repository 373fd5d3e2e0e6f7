"""Hands a command line to the warm process of the local cluster (``knarr.ctl.warm``), which has the modules loaded.

The client sends its open descriptors with one byte, then a :data:`Request`, then the descriptors' numbers. The process
that runs the command responds with ``ACCEPTED``, and later with the exit code. If it closes the connection instead, the
client runs the command itself.
"""

from __future__ import annotations

import marshal
import os
import sys

from knarr.ctl.lib import defaults
from knarr.ctl.lib.errors import CtlError
from knarr.linux.constants import SO_PEERCRED

TYPE_CHECKING = False
if TYPE_CHECKING:
    import _socket
    from collections.abc import Container, Mapping, Sequence

# fmt: off
COMMANDS = {
    "annotate", "api-resources", "api-versions", "auth", "autoscale", "cordon", "create", "events", "exec", "explain",
    "expose", "label", "patch", "replace", "rollout", "scale", "set", "taint", "top", "uncordon", "wait",
}
# fmt: on
"""The commands whose time goes into imports, and that start no program which uses the terminal."""
VARIABLE = "KNARR_WARM"
"""The value ``no`` makes every command run in its own process."""
SOCKET = "warm.sock"
SUPERVISOR = "supervisor.pid"
ACCEPTED = b"+"
INTERRUPT = b"!"
DESCRIPTORS_MAX = 253
"""The most that the kernel passes in one message."""
START_VARIABLES = (
    b"HOME",
    b"XDG_DATA_HOME",
    b"XDG_RUNTIME_DIR",
    b"_KNARR_",
    b"LANG",
    b"LC_",
    b"PYTHON",
    b"LD_",
    b"GRPC_",
    b"OPENSSL_",
    b"PROTOCOL_",
)
"""Prefixes of the variables that the interpreter, a library or a module reads once, when it is loaded."""
OWN_FILES = ("/dev/fd/", "/dev/tty", "/proc/self/")
"""Paths that mean something else in another process, such as that of the shell's ``<(COMMAND)``."""

Request = tuple[tuple[str, str], list[str], dict[bytes, bytes]]
"""The result of :func:`installation`, the command line, and the environment."""


def installation() -> tuple[str, str]:
    """The interpreter's environment, and the place of this code."""
    return sys.prefix, __file__


def directory_for(words: Sequence[str], commands: Container[str]) -> str:
    """The run directory of the cluster whose warm process might run ``words``; empty if there is none.

    This is a guess from a look at the words. The warm process parses them, and decides.
    """
    if next((word for word in words if word in commands), "") not in COMMANDS or os.environ.get(VARIABLE) == "no":
        return ""
    if None in (sys.stdin, sys.stdout, sys.stderr):  # closed, so the connection would take its number
        return ""
    if any(path in word for word in words for path in OWN_FILES):
        return ""
    state_dir = os.environ.get("KNARR_STATE_DIR") or defaults.STATE_DIR
    for word, following in zip(words, [*words[1:], ""], strict=True):
        if word == "--":
            break
        if word.partition("=")[0] == "--cluster":  # its directory is not known without reading files
            return ""
        if word.partition("=")[0] == "--state-dir":
            state_dir = word.partition("=")[2] or following
    directory = defaults.RUN_DIR if state_dir == defaults.STATE_DIR else f"{state_dir}/run"
    try:
        owners = {os.stat(path).st_uid for path in (directory, f"{directory}/{SUPERVISOR}")}  # noqa: PTH116
    except OSError:
        return ""
    return directory if owners == {os.geteuid()} else ""


def start_variables(environment: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """The part of an environment that the warm process must have been started with."""
    return {name: value for name, value in environment.items() if name.startswith(START_VARIABLES)}


def run(directory: str, words: Sequence[str]) -> int | None:
    """Let the warm process run a command line, and return the exit code; None if the command has not started.

    If no warm process runs, one is started for later commands. Raises CtlError if the command's process is killed.
    """
    import _socket  # loads faster than socket

    connection = _socket.socket(_socket.AF_UNIX)
    try:
        return _wait(connection) if _hand_over(connection, directory, words) else None
    finally:
        connection.close()


def _hand_over(connection: _socket.socket, directory: str, words: Sequence[str]) -> bool:
    """Send the request, and return whether it is accepted."""
    import _socket

    request: Request = (installation(), [*words], dict(os.environb))
    try:
        connection.connect(f"{directory}/{SOCKET}")
        _, uid, _ = memoryview(connection.getsockopt(_socket.SOL_SOCKET, SO_PEERCRED, 12)).cast("I")
        if uid != os.geteuid():  # the environment may hold secrets
            return False
        numbers = [number for number in open_descriptors() if number != connection.fileno()]
        descriptors = b"".join(number.to_bytes(4, sys.byteorder) for number in numbers)
        connection.sendmsg([b"\0"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, descriptors)])
        connection.sendall(marshal.dumps(request) + marshal.dumps(numbers))
        return connection.recv(1) == ACCEPTED
    except (FileNotFoundError, ConnectionRefusedError):
        _start(directory)
    except OSError:  # declined before the whole request was read, or there are too many descriptors
        pass
    return False


def open_descriptors() -> list[int]:
    """The descriptors of this process, without the one that lists them."""
    names = os.listdir("/proc/self/fd")  # noqa: PTH208
    return [int(name) for name in names if os.path.lexists(f"/proc/self/fd/{name}")]


def _session_leader() -> int:
    """A process that exits at logout at the latest: usually the terminal's shell; for 'ssh HOST ctl ...', sshd."""
    leader = os.getsid(0)
    if leader == os.getpid():
        leader = os.getsid(os.getppid())
    return leader if os.access(f"/proc/{leader}", os.F_OK) else os.getppid()


def _start(directory: str) -> None:
    from knarr.linux.compat import spawn_session

    variables = {os.fsdecode(name): os.fsdecode(value) for name, value in start_variables(os.environb).items()}
    null = [(os.POSIX_SPAWN_OPEN, number, os.devnull, os.O_RDWR, 0) for number in range(3)]
    argv = [sys.executable, "-P", "-m", "knarr.ctl.warm", os.path.abspath(directory)]  # noqa: PTH100
    try:
        spawn_session([*argv, str(_session_leader())], variables, null)
    except OSError:  # too many processes: commands work without it
        return


def _wait(connection: _socket.socket) -> int:
    """Wait for the exit code, and pass on Ctrl-C."""
    while True:
        try:
            code = connection.recv(1)
        except KeyboardInterrupt:
            connection.send(INTERRUPT)
            continue
        if not code:
            raise CtlError("the process that ran the command was killed: check whether the command had its effect")
        return code[0]
