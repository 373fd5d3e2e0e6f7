"""Runs commands faster by handing them to the "warm process", a background process with ctl already imported.

The client sends its open file descriptors with one byte, then a :data:`Request`, then the descriptors' numbers. The
server (``knarr.ctl.warm``) responds with ``ACCEPTED``, and later with the exit code. If the server closes the
connection without accepting, the client runs the command itself.
"""

import marshal
import os
import sys
lazy import _socket

from knarr.ctl.lib import defaults
from knarr.ctl.lib.errors import CtlError
from knarr.linux.constants import SO_PEERCRED
lazy from knarr.linux.compat import spawn_session

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Container, Mapping, Sequence

# fmt: off
COMMANDS = {
    "annotate", "api-resources", "api-versions", "auth", "autoscale", "cordon", "create", "events", "exec", "explain",
    "expose", "label", "patch", "replace", "rollout", "scale", "set", "taint", "top", "uncordon", "wait",
}
# fmt: on
"""The commands that may run in the preloaded background process.

Their run time is mostly imports, and they start no subprocess that uses the terminal.
"""
VARIABLE = "KNARR_WARM"
"""The environment variable that, when set to ``no``, disables ctl's preloaded background process."""
SOCKET = "warm.sock"
SUPERVISOR = "supervisor.pid"
ACCEPTED = b"+"
INTERRUPT = b"!"
DESCRIPTORS_MAX = 253
"""The maximum number of file descriptors that Linux passes in one socket message."""
START_VARIABLES = (
    b"HOME",
    b"XDG_DATA_HOME",
    b"XDG_RUNTIME_DIR",
    b"_KNARR_",
    b"LANG",
    b"LC_",
    b"PYTHON",
    b"_PYTHON",
    b"LD_",
    b"GRPC_",
    b"OPENSSL_",
    b"PROTOCOL_",
)
"""Prefixes of the variables that the interpreter, a library or a module reads once, when it is loaded."""
OWN_FILES = ("/dev/fd/", "/dev/tty", "/proc/self/")
"""Path prefixes whose meaning depends on the process, such as the path that the shell's ``<(COMMAND)`` expands to."""

Request = tuple[tuple[str, str], list[str], dict[bytes, bytes]]
"""A request to run a command, made of the installation's identity, the arguments and the environment."""


def installation() -> tuple[str, str]:
    """Identify this installation by its Python prefix and the path of this module."""
    return sys.prefix, __file__


def directory_for(words: Sequence[str], commands: Container[str]) -> str:
    """Return the socket directory of the background process that could run this command line, or "".

    This is only a quick guess. The background process parses the arguments fully, and may still decline.
    """
    if next((word for word in words if word in commands), "") not in COMMANDS or os.environ.get(VARIABLE) == "no":
        return ""
    if None in (sys.stdin, sys.stdout, sys.stderr):  # a closed stream cannot be handed over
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
    """Return the environment variables that are only read at startup, and so must match in the background process."""
    return {name: value for name, value in environment.items() if name.startswith(START_VARIABLES)}


def run(directory: str, words: Sequence[str]) -> int | None:
    """Run a command in the preloaded background process. Return its exit code, or None if it was not accepted.

    If the background process is not running, it is started for later commands. Raises CtlError if the command's process
    is killed.
    """
    connection = _socket.socket(_socket.AF_UNIX)
    try:
        return _wait(connection) if _hand_over(connection, directory, words) else None
    finally:
        connection.close()


def _hand_over(connection: _socket.socket, directory: str, words: Sequence[str]) -> bool:
    """Send the command to the preloaded background process, and return whether it was accepted."""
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
    except FileNotFoundError, ConnectionRefusedError:
        _start(directory)
    except OSError:  # declined before the whole request was read, or there are too many descriptors
        pass
    return False


def open_descriptors() -> list[int]:
    """Return this process's open file descriptors."""
    names = os.listdir("/proc/self/fd")  # noqa: PTH208
    return [int(name) for name in names if os.path.lexists(f"/proc/self/fd/{name}")]


def _session_leader() -> int:
    """Return the PID of a process that exits when the user logs out, usually the terminal's shell or sshd."""
    leader = os.getsid(0)
    if leader == os.getpid():
        leader = os.getsid(os.getppid())
    return leader if os.access(f"/proc/{leader}", os.F_OK) else os.getppid()


def _start(directory: str) -> None:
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
