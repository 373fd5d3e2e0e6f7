"""The warm process, which speeds up ``ctl`` by keeping its modules loaded and running each command in a fork.

The design follows Mercurial's chg. The first suitable command starts ``python -m knarr.ctl.warm RUN_DIRECTORY [PID]``
(see ``ctl/client/warm.py``). The process exits when the cluster's supervisor exits, when it has been idle, or when a
source file changes. It also exits with the session leader PID, because it would otherwise keep a login session open.

A fork must behave exactly as the client would. Otherwise it declines, and the client runs the command itself:

- The fork adopts the client's file descriptors, working directory, umask and environment.
- If privileges, namespaces, cgroups, limits, scheduling, the installation or start-up variables differ, the fork
  declines and stops the warm process, so that the next command starts a matching one.
- Commands with closed streams, terminal input or a config in a pipe always run in the client.
"""

import ctypes
import fcntl
import gc
import importlib
import io
import marshal
import os
import select
import signal
import socket
import struct
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from knarr.ctl.client import warm
from knarr.ctl.client.config_source import kubeconfig_env_files
from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing.parser import read
from knarr.ctl.main import ROOT, exit_code_of
from knarr.linux import procfs
from knarr.linux.compat import pidfd_open
from knarr.linux.constants import SO_PEERCRED
from knarr.processes.forks import has_changed, module_mtimes
lazy from knarr.ctl.local.host.processes import read_pid_file

IDLE_S = 300
MODULES = (
    *(str(ROOT.commands[name]).partition(":")[0] for name in sorted(warm.COMMANDS)),
    "knarr.control.client.connection",
    "knarr.control.commands.yaml_output",
    "knarr.ctl.client.config",
    "knarr.ctl.client.field_managers",
    "knarr.ctl.local.state.layout",
    "knarr.ctl.kubectl.workloads.rollout.history",
    "knarr.ctl.kubectl.workloads.rollout.restart",
    "knarr.ctl.kubectl.workloads.rollout.status",
    "encodings.idna",
    "knarr.protos.k8s.apps_v1_pb2",
    "knarr.protos.k8s.core_v1_pb2",
)
"""The modules to preload: the commands themselves, and the modules that they import lazily."""
INHERITED_FIELDS = ("Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp", "Cpus_allowed", "Mems_allowed")
"""Prefixes of the /proc/PID/status fields that must be equal in the client and in this process."""
IOPRIO_GET = {"x86_64": 252, "aarch64": 31}
"""The number of the ioprio_get system call on each architecture. libc has no wrapper for it."""
IOPRIO_WHO_PROCESS = 1
LIBC = ctypes.CDLL(None)


def main(directory: Path, *leaders: int) -> None:
    """Serve ``ctl`` commands, unless the cluster is down or another process is already serving them."""
    os.closerange(3, max(warm.open_descriptors()) + 1)  # the first client's locks and pipes
    os.chdir("/")
    with (directory / warm.SUPERVISOR).open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        _serve(directory, lock.fileno(), [*map(pidfd_open, leaders)])


def _serve(directory: Path, lock: int, leaders: Sequence[int]) -> None:
    if not (process := read_pid_file(directory / warm.SUPERVISOR)):
        return
    supervisor = pidfd_open(process.pid)
    listener = socket.socket(socket.AF_UNIX)
    (directory / warm.SOCKET).unlink(missing_ok=True)
    umask = os.umask(0o177)
    listener.bind(str(directory / warm.SOCKET))
    os.umask(umask)  # otherwise the imports would create __pycache__ directories that their owner cannot enter
    for module in MODULES:
        if not process.alive():
            return
        importlib.import_module(module)
    files = module_mtimes()
    server = os.getpid()
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the forks
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the first client may have ignored it
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    listener.listen()
    while select.select([listener.fileno(), supervisor, *leaders], [], [], IDLE_S)[0] == [listener.fileno()]:
        with listener.accept()[0] as connection:
            if has_changed(files):
                return
            if os.fork() == 0:
                try:
                    listener.close()
                    for descriptor in (lock, supervisor, *leaders):
                        os.close(descriptor)
                    _run(connection, server)
                finally:
                    os._exit(0)


def _run(connection: socket.socket, server: int) -> None:
    """Run the client's command in this forked process. An early return or exception makes the client run it instead."""
    client, _, _ = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, SO_PEERCRED, 12))
    status = procfs.status(client)
    if _inherited_state(client, status) != _inherited_state(os.getpid(), procfs.status(os.getpid())):
        return _kill_server(server)
    descriptors = socket.recv_fds(connection, 1, warm.DESCRIPTORS_MAX)[1]
    with connection.makefile("rb") as file:
        request: warm.Request = marshal.load(file)
        installation, words, environment = request
        if (installation, warm.start_variables(environment)) != (
            warm.installation(),
            warm.start_variables(os.environb),
        ):
            return _kill_server(server)
        connection = _adopt_descriptors(dict(zip(marshal.load(file), descriptors, strict=True)), connection)
    os.environb.clear()
    os.environb.update(environment)
    time.tzset()
    os.chdir(f"/proc/{client}/cwd")
    os.umask(int(status["Umask"], 8))
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):  # the command prints its warnings itself
        if not _can_run(words, is_terminal=os.isatty(0)):
            return
    _reopen_streams()
    sys.argv[:] = ["ctl", *words]
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=_follow, args=(connection,), daemon=True).start()
    connection.sendall(warm.ACCEPTED)
    code = exit_code_of(words)
    os.closerange(0, connection.fileno())  # the reader of the output need not wait for this process to exit
    connection.sendall(bytes([code % 256]))


def _kill_server(server: int) -> None:
    """Kill the parent server, so that the next command starts a new server with matching settings."""
    if os.getppid() == server:
        os.kill(server, signal.SIGKILL)


def _follow(connection: socket.socket) -> None:
    """Pass the client's Ctrl-C on to the running command, and exit when the client disconnects."""
    try:
        while connection.recv(1) == warm.INTERRUPT:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
    finally:
        os._exit(1)


def _inherited_state(pid: int, status: Mapping[str, str]) -> list[object]:
    """Return a process's credentials, namespaces, limits and scheduling settings, as a value for comparison."""
    process = Path(f"/proc/{pid}")
    places = [path.stat() for path in (process / "root", *sorted((process / "ns").iterdir()))]
    try:
        label = (process / "attr/current").read_bytes()
    except OSError:  # neither AppArmor nor SELinux
        label = b""
    return [
        label,
        [(place.st_dev, place.st_ino) for place in places],
        [value for name, value in status.items() if name.startswith(INHERITED_FIELDS)],
        [(process / name).read_bytes() for name in ("limits", "cgroup", "oom_score_adj")],
        (os.getpriority(os.PRIO_PROCESS, pid), os.sched_getscheduler(pid), os.sched_getparam(pid)),
        LIBC.syscall(IOPRIO_GET[os.uname().machine], IOPRIO_WHO_PROCESS, pid),
    ]


def _can_run(words: Sequence[str], is_terminal: bool) -> bool:
    """Return whether a command can run in the background server instead of in the client.

    The command must target the local cluster, and must not need the terminal, as editors and credential plugins may.
    """

    _, context, values = read(ROOT, words, Context)
    if context.command_path[0] not in warm.COMMANDS or any(
        values.get(name) for name in ("edit", "kustomization", "tty")
    ):
        return False
    texts = [text for value in values.values() for text in (value if isinstance(value, tuple) else [value])]
    if is_terminal and (values.get("stdin") or any(text == "-" or "/dev/stdin" in str(text) for text in texts)):
        return False
    configs = [context.config or context.layout.config, *kubeconfig_env_files()]
    if any(path.exists() and not path.is_file() and path != Path(os.devnull) for path in configs):
        return False  # the check below would drain a pipe
    return bool(context.is_own_cluster() and not context.target().login)


def _adopt_descriptors(received: Mapping[int, int], connection: socket.socket) -> socket.socket:
    """Renumber the received file descriptors to match the client's, so that paths such as /dev/fd/N work.

    Returns the connection, which is moved to a higher descriptor number.
    """

    def move_up(descriptor: int) -> int:
        moved = fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, max(received) + 1)
        os.close(descriptor)
        return moved

    connection = socket.socket(fileno=move_up(connection.detach()))
    for number, descriptor in [(number, move_up(descriptor)) for number, descriptor in received.items()]:
        os.dup2(descriptor, number)
        os.close(descriptor)
    return connection


def _reopen_streams() -> None:
    """Buffer the standard streams as a new interpreter would."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        is_unbuffered = number > 0 and old.write_through
        binary = open(number, "wb" if number else "rb", 0 if is_unbuffered else -1, closefd=False)  # noqa: SIM115
        by_line = number == 2 or os.isatty(number)
        setattr(sys, name, io.TextIOWrapper(binary, "utf-8", old.errors, "\n", by_line, is_unbuffered))


if __name__ == "__main__":
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
