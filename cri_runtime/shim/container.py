"""Manages one container inside its pod's supervisor process, from its start until its exit is recorded."""

import errno
import os
import signal
import socket
import time
from contextlib import ExitStack, suppress

from knarr.cri_runtime.id_emulation.emulator import Emulator
from knarr.cri_runtime.linux import apparmor
from knarr.cri_runtime.linux.container_pids import pids_by_container, signal_all
from knarr.cri_runtime.linux.process import write
from knarr.cri_runtime.shim import hooks, init, status_file, userns
from knarr.cri_runtime.shim.failures import Failure, complete_error
from knarr.cri_runtime.shim.logs import Clock, Framer, LogFile
from knarr.cri_runtime.shim.loop import Loop
from knarr.cri_runtime.shim.spawn import (
    STOPPED,
    HostNamespaces,
    InitProcess,
    fork,
    kill,
    open_slave,
    open_terminal,
    read_spec,
    set_size,
    spawn_init,
    status_socket,
)
from knarr.cri_runtime.shim.status_pipe import StatusPipe
from knarr.cri_runtime.shim.streams import Output
from knarr.cri_runtime.shim.watchdog import Watchdog
from knarr.linux import procfs
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held, openat2
from knarr.linux.signals import signal_found

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.cri_runtime.shim.lease import Lease
    from knarr.cri_runtime.shim.messages import Message
    from knarr.cri_runtime.shim.spawn import SharedPidNamespace
    from knarr.cri_runtime.shim.spec import Cgroup


class Container:
    """One container, as managed by the pod's supervisor process. Call :meth:`prepare` and then :meth:`start`."""

    find_pids = staticmethod(pids_by_container)
    """Finds the processes of containers that have no cgroup."""

    def __init__(self, loop: Loop, directory: str, lease: Lease | None = None) -> None:
        """If ``lease`` is given, the container runs an idle placeholder while a host process serves in its place."""
        self.spec = read_spec(directory)
        self.spec["stand_in"] = lease is not None
        self._interception = {"interceptor": [lease.holder_pid, lease.description], "idle": True} if lease else {}
        self.has_successor = False
        """Whether the main process is being replaced, so that its exit must not be reported as the container's exit."""
        self.directory = directory
        self.status: Message = {"state": "starting"}
        self.pid = self.pidfd = self.stdin = self.terminal = self._slave = -1
        self._loop = loop
        self._outputs: dict[str, Output] = {}
        self._early: list[tuple[str, int]] = []
        self._log: LogFile | None = None
        self._error: Message | None = None
        self._warnings: list[str] = []
        self._status_pipe: StatusPipe | None = None
        self._prepared: InitProcess | None = None
        self._host_namespaces: HostNamespaces | None = None
        self._watchdog: Watchdog | None = None
        self._policy = ""
        self._emulator = -1

    # --- from the supervisor's requests

    def prepare(
        self, host_namespaces: HostNamespaces, user_namespace: int, others: SharedPidNamespace, emulator: Emulator
    ) -> None:
        """Fork the container's main process, which sets up the container and then waits for :meth:`start`."""
        if self.spec["process"].get("apparmor"):
            self._policy = apparmor.revision()
        if "emulation" in self.spec:
            self._emulator = emulator.socket(self.spec["emulation"]["peers"])
        self._host_namespaces = host_namespaces
        self._prepared = spawn_init(host_namespaces, self.spec, user_namespace, others, self._emulator)
        self.pid, self.pidfd = self._prepared.pid, self._prepared.pidfd
        if self.spec["pid"] != "pod":  # otherwise it exits with the pod's process 1
            try:
                self._watchdog = Watchdog(self.pidfd, self.spec["cgroup"]["directory"])
            except OSError as err:
                self._prepared.warnings.append(f"it may outlive its supervisor: cannot start a watchdog: {err}")

    def _close_watchdog(self) -> None:
        watchdog, self._watchdog = self._watchdog, None
        if watchdog is not None:
            watchdog.close()

    @property
    def waiting(self) -> bool:
        """Whether the container is prepared but not yet started."""
        return self._prepared is not None

    def discard_outdated(self) -> None:
        """Kill a prepared process if the AppArmor profiles have changed, because it might then run unconfined."""
        if self.waiting and self.spec["process"].get("apparmor") and self._policy != apparmor.revision():
            self.discard()

    def start(
        self,
        on_started: Callable[[Message], None],
        on_exited: Callable[[Message], None],
        size: list[int] | None = None,
    ) -> None:
        """Let the prepared process execute the container's program. Raises OSError.

        ``on_started`` is called once with an ``ok`` or ``error`` response, and ``on_exited`` is later called with the
        final status. ``size`` is the initial terminal size.
        """
        process = self._prepared
        assert process is not None
        if self.spec["log_path"]:
            self._log = LogFile(self.spec["log_path"], *self.spec.get("log_limits", ()))
        self.terminal = process.terminal
        self._warnings = process.warnings
        set_size(self.terminal, size)
        ends = tuple(process.ends)
        if self.terminal >= 0:
            # The output would end once no process has the terminal open, but systemd opens it for each message.
            self._slave = open_slave(self.terminal)
            ends = (-1, os.dup(self.terminal), -1)
        process.proceed()
        self._watch(process.socket, ends, on_started, on_exited)
        self._prepared = None

    def discard(self) -> None:
        """Kill the prepared process, if there is one."""
        process, self._prepared = self._prepared, None
        if process is not None:
            process.pid = self.pid
            process.discard()
        self.pid = self.pidfd = -1
        self._close_watchdog()

    def spawn(self, process: Message, streams: tuple[int, ...], tty: bool) -> tuple[int, socket.socket]:
        """Start an exec process, and return its pid and status socket. Raises OSError.

        ``process`` holds the settings that differ from the container's main process.
        """
        spec = read_spec(self.directory, process, tty)  # again, since the OOM score may have changed
        if directory := spec["cgroup"]["directory"]:
            spec["cgroup"]["directory"] = _nested_cgroup(directory, self.pid)
        userns.chown_streams(spec, streams)
        supervisor_end, child_end = status_socket()
        with child_end, ExitStack() as stack:
            fds = init.InitDescriptors(streams, child_end.fileno())
            fds.container = fds.processes = self.pidfd
            fds.users = self.pidfd if spec["userns"] or "swapped_ids" in spec else -1
            if self._emulator < 0 and (shared := userns.open_same_user(self.pid, spec["process"])):
                stack.callback(os.close, shared.fd)
                fds.users = shared.fd
            fds.emulator = self._emulator
            try:
                pid, pidfd = fork(spec, fds)
            except OSError:
                supervisor_end.close()
                raise
        os.close(pidfd)
        return pid, supervisor_end

    def locate(self, host: str, port: int) -> tuple[str, int]:
        """Return the real address at which the pod's supervisor reaches a TCP server. Raises OSError."""
        return host, port

    def open_terminal(self) -> tuple[int, int]:
        """Open a terminal for an exec process, from the container's own devpts: (master, slave). Raises OSError."""
        with (
            Held(os.open(f"/proc/{self.pid}/root", O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)) as root,
            Held(openat2(root, "/dev/pts/ptmx", O_PATH)) as multiplexer,
        ):
            return open_terminal(multiplexer)

    def kill(self) -> None:
        """SIGKILL every process of the container. Raises OSError, but not when the cgroup is gone."""
        cgroup = self.spec["cgroup"]
        try:
            if self.pid > 0:
                kill(self.pid)
        except PermissionError:  # its AppArmor profile refuses the signal, but has no say in cgroup.kill
            if not cgroup["directory"]:
                raise
        if not cgroup["directory"] and not cgroup["tasks"] and self.spec["pid"] != "container":
            signal_all(self.spec["container"], signal.SIGKILL, self.find_pids)  # no cgroup or namespace ends them
        try:
            _kill_all(cgroup, is_reused=self.has_successor)
        except OSError as err:
            if err.errno not in (errno.ENOENT, errno.ENODEV):  # these mean that the cgroup was removed, so it was empty
                raise

    def thaw(self) -> None:
        """Resume a paused container, so that it can handle a signal. Raises OSError."""
        cgroup = self.spec["cgroup"]
        if cgroup["directory"]:
            write(f"{cgroup['directory']}/cgroup.freeze", "0")
        elif not cgroup["tasks"]:  # without cgroups, a pause stops the processes
            signal_all(self.spec["container"], signal.SIGCONT, self.find_pids)
        if freezer := _v1_freezer(cgroup):
            write(f"{freezer}/freezer.state", "THAWED")

    def attach_early(self, outputs: list[tuple[str, int]]) -> None:
        """Register output readers before :meth:`start`, so that they miss no output.

        Slow readers block the container.
        """
        self._early = outputs

    def _attach_early(self) -> None:
        self.attach(self._early, patient=True)
        self._early = []

    def attach(self, outputs: list[tuple[str, int]], patient: bool) -> None:
        """Copy the container's output to the given (stream name, fd) pairs.

        With ``patient``, slow readers block the container.
        """
        for name, fd in outputs:
            output = self._outputs.get("stdout" if self.spec["tty"] else name)
            if output is None:
                os.close(fd)
            else:
                output.attach(fd, patient)

    def take_input(self) -> int:
        """Return a file descriptor for the container's stdin, or -1.

        With stdin_once, the pipe is handed out only once.
        """
        if self.terminal >= 0:
            return os.dup(self.terminal)
        if self.stdin < 0:
            return -1
        if not self.spec["stdin_once"]:
            return os.dup(self.stdin)
        fd, self.stdin = self.stdin, -1
        return fd

    def reopen(self) -> None:
        """Reopen the log file after rotation. Raises OSError."""
        if self._log:
            self._log.reopen()

    # --- from the kernel

    def _watch(
        self,
        sock: socket.socket,
        ends: tuple[int, ...],
        on_started: Callable[[Message], None],
        on_exited: Callable[[Message], None],
    ) -> None:
        self._on_started = on_started
        self.on_exited = on_exited
        self.stdin = ends[0]
        clock = Clock()
        for name, fd in zip(("stdout", "stderr"), ends[1:], strict=False):
            if fd >= 0:
                # With stdin_once ('run -i') there is one client. It attaches when the program is already running, and
                # expects all output.
                framer = Framer(name, clock, self.spec.get("log_exact", False))
                self._outputs[name] = Output(self._loop, framer, fd, self._log, keep=self.spec["stdin_once"])
        self._attach_early()
        self._status_pipe = StatusPipe(self._loop, sock, self._on_status_eof)
        self._record_running()

    def _record_running(self) -> None:
        """Record on disk that the container is running, just before its program starts."""
        self._running = {"state": "running", "pid": self.pid, "started_at": time.time_ns(), "warnings": self._warnings}
        self._running |= self._interception
        try:
            status_file.write(self.directory, self._running)
        except OSError as err:  # a restarted daemon would not know of this container, so it must not run
            self._error = Failure.of("write down that it runs", err).to_dict()
            self.kill()

    def _on_status_eof(self) -> None:
        """Handle EOF on the status socket, which means that the program is running unless a failure was reported."""
        assert self._status_pipe is not None
        self._error = self._error or self._status_pipe.error
        if self._error is None:
            self.status = self._running
            self._run_hooks("poststart", self.pid)
            self._on_started({"ok": self.status})

    def _run_hooks(self, name: str, pid: int) -> None:
        """Run hooks whose failure is only a warning."""
        try:
            hooks.run(self.spec, name, pid, self._host_namespaces.enter if self._host_namespaces else None)
        except (Failure, OSError) as err:
            self._warnings.append(str(err))

    def stopped(self) -> None:
        """Kill the main process if a signal has suspended it during setup, because the start would otherwise hang."""
        if self._status_pipe is not None:
            self._status_pipe.read_reports()
        if self.status["state"] == "starting" and self._error is None:
            self._error = Failure("begin", errno.EINTR, "", STOPPED).to_dict()
            kill(self.pid)

    def release(self) -> None:
        """Clean up after the main process has exited, by killing the remaining processes and closing the log."""
        assert self._status_pipe is not None
        self._status_pipe.finish()  # report the start before the exit
        self.pid = -1
        self.kill()
        self._close_watchdog()
        for output in self._outputs.values():
            output.finish()
        self._attach_early()  # closes those that were never attached
        if self._log:
            self._log.close()
        for fd in (self.stdin, self.terminal, self._slave, self.pidfd):
            if fd >= 0:
                os.close(fd)
        self.stdin = self.terminal = self._slave = self.pidfd = -1
        self._run_hooks("poststop", -1)

    def record_exit(self, exit_code: int) -> None:
        """Write the exit to disk, and report it. Call it after :meth:`release`."""
        if self._error is not None:
            self._error = complete_error(self._error, exit_code)
        self.status = {
            "state": "exited",
            "exit_code": exit_code if self._error is None else 128,
            "started_at": self.status.get("started_at", 0),
            "finished_at": time.time_ns(),
            "oom": self._was_oom_killed(),
            "error": self._error,
            "warnings": self._warnings,
        }
        status_file.write_last(self.directory, self.status)
        if self._error is not None:
            self._on_started({"error": self._error})
        self.on_exited(self.status)

    def _was_oom_killed(self) -> bool:
        path = self.spec["cgroup"]["oom_file"]
        try:
            with open(path) as file:
                counts = dict(line.split() for line in file)
        except OSError, ValueError:
            return False
        return int(counts.get("oom_kill", 0)) > 0


def _nested_cgroup(directory: str, pid: int) -> str:
    """Return the cgroup that an exec should join, which is the main process's cgroup at or below ``directory``.

    systemd and dockerd move themselves into a child cgroup and then enable controllers in the container's cgroup. That
    cgroup must therefore contain no processes. Raises OSError.
    """
    path = procfs.cgroups(pid).get("", "")
    return f"{directory}/{path.partition(f'/{os.path.basename(directory)}/')[2]}"


def _kill_all(cgroup: Cgroup, is_reused: bool = False) -> None:
    """SIGKILL all processes of a cgroup, and of the cgroups below it. Raises OSError.

    After a write to cgroup.kill, Linux 6.18 kills whatever starts in the cgroup next. ``is_reused`` avoids that file.
    """
    if not is_reused and cgroup["directory"] and os.path.exists(cgroup["directory"] + "/cgroup.kill"):
        with open(cgroup["directory"] + "/cgroup.kill", "w") as file:
            file.write("1")
    else:
        top = os.path.dirname(cgroup["tasks"][0]) if cgroup["tasks"] else cgroup["directory"]
        signal_found(_pids_below(top), signal.SIGKILL, lambda: _pids_below(top))
    # A process that v1 has frozen dies only when it is thawed, and a container may freeze cgroups below its own.
    for directory, _, _ in os.walk(_v1_freezer(cgroup)):
        with suppress(OSError):  # the cgroup is gone
            write(f"{directory}/freezer.state", "THAWED")


def _pids_below(top: str) -> list[int]:
    pids: list[int] = []
    for directory, _, _ in os.walk(top):
        try:
            with open(f"{directory}/cgroup.procs") as file:
                pids += map(int, file.read().split())
        except OSError as err:
            if err.errno not in (errno.ENOENT, errno.ENODEV, errno.EOPNOTSUPP):  # removed, or it has only threads
                raise
    return pids


def _v1_freezer(cgroup: Cgroup) -> str:
    """Return the cgroup's directory in the v1 freezer hierarchy, or "" if there is no such directory."""
    directories = map(os.path.dirname, cgroup["tasks"])
    return next((directory for directory in directories if os.path.exists(f"{directory}/freezer.state")), "")
