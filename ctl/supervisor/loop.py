"""The supervisor's event loop: waits for process exits, requests and timers, and applies the rules of policy.py.

Over a socket, ``ctl up`` requests what to start (``start``) and what to keep running (``keep``), and ``ctl status``
queries what happened (``status``). The supervisor keeps no state in files and may be killed at any time: components
outlive it, and the next ``ctl up`` hands them to its successor.

The loop is built on ``select.poll`` to save memory. The supervisor has 4.5 MB; asyncio would add 6 MB, and TLS 1.8 MB.
For the same reason it runs without ``site``.
"""

import _socket  # socket adds enumerations to this, which would take memory
import fcntl
import json
import os
import select
import signal
import sys
import time
from contextlib import suppress

from knarr.ctl.supervisor import children, logs, policy, probe
from knarr.ctl.supervisor.address_watcher import AddressWatcher
from knarr.ctl.supervisor.fork_client import ForkServer
from knarr.ctl.supervisor.renewer import Renewer
from knarr.ctl.supervisor.spec import ComponentSpec, Job, describe_exit, exit_reason
from knarr.ctl.supervisor.state import Child, Request, unknown_status
from knarr.linux import compat
from knarr.processes import liveness

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any, NoReturn

LOGS_INTERVAL_S = 10.0
PROBE_INTERVAL_S = 120.0
BACKUP_CHECK_INTERVAL_S = 900.0
EVENT_DELAY_S = 5.0
"""How long to wait before reporting restarts as Kubernetes Events, so that several can be sent together."""
NEVER = float("inf")
NEEDS_INTERVAL_S = 0.2
"""How often to check whether a component's dependencies accept connections."""
REQUEST_BYTES_MAX = 1 << 22
RETRY_S = 1.0
"""The pause after an unexpected failure, whose cause may persist."""


def write_log(level: str, text: str) -> None:
    """Write a line to the supervisor's log, in the format of the components' logs. On a full disk it is lost."""
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    with suppress(OSError):
        os.write(2, os.fsencode(f"{stamp}.{int(time.time() % 1 * 1000):03d}Z {level} supervisor {text}\n"))


def call_safely(work: Callable[[], None]) -> None:
    """Call ``work``, and log a failure. The supervisor continues, because nothing would restart it."""
    try:
        work()
    except Exception as err:
        write_log("ERROR", f"continues after a failure: {err!r}")
        time.sleep(RETRY_S)


def reap(pid: int) -> int:
    """Wait for a child process to exit, and return its wait status."""
    return os.waitpid(pid, 0)[1]


class Supervisor:
    """The supervisor's event loop and state.

    A request ``{"do": NAME}`` is handled by the method ``do_NAME``, which returns True to keep the connection open.
    """

    def __init__(self, run: str, log: str) -> None:
        self.run = run
        self.log = log
        self.children: dict[str, Child] = {}
        self.restart = True
        self.log_bytes_max = 10 << 20
        self.log_files = 5
        self.poll = select.poll()
        self.handlers: dict[int, Callable[[], None]] = {}
        self.logs_at = time.monotonic() + LOGS_INTERVAL_S
        self.is_rotating = False
        """Whether a child process rotates logs now."""
        self.probe_at = time.monotonic() + PROBE_INTERVAL_S
        self.events: list[str] = []
        """The events that are not yet reported to the cluster."""
        self.events_env: Mapping[str, str] = {}
        self.events_at = NEVER
        self.events_argv: list[str] = []
        """The command that reports component restarts as Kubernetes Events."""
        self.backup = Job()
        """The periodic backup job. Its command is empty on worker nodes."""
        self.backup_at = time.monotonic() + BACKUP_CHECK_INTERVAL_S
        self.probe_check_at = NEVER
        """When to check for responses to probes."""
        self.address_watcher = AddressWatcher(self.reap)
        self.renewer = Renewer(self.wait, lambda text: write_log("ERROR", text))
        self.slowness = 1.0
        """How many times slower this host's CPU is than a typical CPU."""
        self.forks: ForkServer | None = None
        """The fork server, if any, which starts components faster and lets them share memory."""

    def serve(self, path: str) -> None:
        """Listen at ``path``, and handle events until killed."""
        with suppress(FileNotFoundError):
            os.unlink(path)  # noqa: PTH108 - pathlib would double what this process imports
        listener = _socket.socket(_socket.AF_UNIX)
        listener.bind(path)
        os.chmod(path, 0o600)  # noqa: PTH101 - before listen, so that no other user ever connects
        listener.listen(16)
        self.listener = listener
        self.on(listener.fileno(), self.accept)
        while True:
            wait_s = max(0.0, min(self.due_times()) - time.monotonic())
            for fd, _ in self.poll.poll(wait_s * 1000 + 1):
                if fd in self.handlers:
                    call_safely(self.handlers[fd])
            call_safely(lambda: self.run_timers(time.monotonic()))

    def on(self, fd: int, handler: Callable[[], None]) -> None:
        """Call ``handler`` whenever ``fd`` is readable."""
        self.handlers[fd] = handler
        self.poll.register(fd, select.POLLIN)

    def off(self, fd: int) -> None:
        """Stop watching ``fd``."""
        if self.handlers.pop(fd, None):
            self.poll.unregister(fd)

    # -- timers ----------------------------------------------------------------------------------------------------

    def due_times(self) -> list[float]:
        """Return the deadlines of all timers."""
        return [
            self.logs_at,
            self.probe_at,
            self.probe_check_at,
            self.events_at,
            self.backup_at,
            self.address_watcher.check_at,
            self.renewer.check_at,
            *(child.starts_at for child in self.children.values() if child.starts_at is not None),
        ]

    def run_timers(self, now: float) -> None:
        """Run the timers that are due, such as component restarts, log rotation, backups and liveness probes."""
        for child in self.children.values():
            if child.starts_at is not None and child.starts_at <= now:
                if all(self.listens(name) for name in child.part.needs):
                    self.restart_child(child)
                else:
                    child.starts_at = now + NEEDS_INTERVAL_S
        if self.logs_at <= now:
            self.logs_at = now + LOGS_INTERVAL_S
            self.rotate()
        if self.events_at <= now:
            self.events_at = NEVER
            self.record_events()
        if self.backup_at <= now:
            self.backup_at = now + BACKUP_CHECK_INTERVAL_S
            self.back_up()
        if self.address_watcher.check_at <= now:
            self.address_watcher.check(now)
        if self.renewer.check_at <= now:
            self.renewer.check(now)
        if self.probe_at <= now:
            self.probe_at = now + PROBE_INTERVAL_S
            self.send_probes(now)
        if self.probe_check_at <= now:
            self.probe_check_at = NEVER
            self.check_probes(now)

    def listens(self, name: str) -> bool:
        """Return whether a component accepts connections. Unsupervised components are assumed to do so."""
        child = self.children.get(name)
        if child is None:
            return True
        if not child.pid:
            return False
        address = child.part.address
        is_local = address.startswith("unix:")
        with suppress(OSError, ValueError):
            connection = _socket.socket(_socket.AF_UNIX if is_local else _socket.AF_INET)
            try:
                connection.settimeout(1.0)
                host, _, port = address.rpartition(":")
                connection.connect(address.removeprefix("unix://") if is_local else (host, int(port)))
            finally:
                connection.close()
            return True
        return False

    def rotate(self) -> None:
        """Rotate the logs that have become too large. Exits if the cluster was deleted."""
        if not os.path.isdir(self.run):  # noqa: PTH112
            write_log("WARNING", f"{self.run} is gone: exiting")
            sys.exit(0)
        all_logs = (self.log, *(child.part.log for child in self.children.values()))
        large = [log for log in all_logs if children.size_of(log) > self.log_bytes_max]
        if not large or self.is_rotating:
            return
        try:
            pid = os.fork()  # versions without rotation left logs of any size, and to copy them may take minutes
        except OSError as err:
            write_log("WARNING", f"cannot rotate logs: {err}")
            return
        if pid == 0:
            self.rotate_all(large)
        self.reap(pid, lambda: setattr(self, "is_rotating", False))
        self.is_rotating = True

    def rotate_all(self, large: list[str]) -> NoReturn:
        """Rotate logs, and exit. This runs in a child of the supervisor."""
        try:
            os.closerange(3, 4096)  # the supervisor's sockets and locks
            for log in large:
                try:
                    logs.rotate(log, self.log_bytes_max, self.log_files)
                except OSError as err:
                    write_log("WARNING", f"cannot rotate {log}: {err}")
        finally:
            os._exit(0)

    def reap(self, pid: int, then: Callable[[], None] = lambda: None) -> None:
        """Register ``then`` to be called when the child process ``pid`` exits."""
        self.wait(pid, lambda status: then())

    def wait(self, pid: int, then: Callable[[int], None]) -> None:
        """Register ``then`` to be called with the wait status when the child process ``pid`` exits."""
        pidfd = compat.pidfd_open(pid)

        def on_exit() -> None:
            status = reap(pid)
            self.off(pidfd)
            os.close(pidfd)
            then(status)

        self.on(pidfd, on_exit)

    def record_events(self) -> None:
        """Start a program that records the pending events in the cluster."""
        events, self.events = self.events, []
        try:
            self.reap(os.posix_spawn(self.events_argv[0], [*self.events_argv, *events], self.events_env))
        except OSError as err:
            write_log("WARNING", f"cannot record events for restarts: {err}")

    def back_up(self) -> None:
        """Start the program that writes a backup, if the newest one is old enough."""
        job = self.backup
        if job.argv and policy.is_backup_due(time.time() - children.newest_mtime(job.directory, ".tar")):
            self.reap(os.posix_spawn(job.argv[0], job.argv, job.env))

    # -- components ------------------------------------------------------------------------------------------------

    def start(self, child: Child) -> None:
        """Start a component. Raises OSError."""
        child.starts_at = None
        child.log_size = children.size_of(child.part.log)
        if self.forks is not None and (pid := self.forks.start(child.part)):
            self.watch(child, pid, self.forks.reap)
        else:
            pid = children.spawn(child.part)
            self.watch(child, pid, reap)
        try:
            children.write_pid(child.part.pid_file, pid)
        except OSError as err:  # perhaps the disk is full; ctl also finds components by their command lines
            write_log("WARNING", f"cannot record the pid of {child.part.name}: {err}")

    def watch(self, child: Child, pid: int, reap: Callable[[int], int | None]) -> None:
        """Watch the process ``pid`` of a component for its exit. Raises ProcessLookupError."""
        child.pidfd = compat.pidfd_open(pid)
        child.pid = pid
        child.reap = reap
        child.starts_at = None
        child.started_at = time.monotonic()
        child.has_responded = False
        child.kill_reason = ""
        self.on(child.pidfd, lambda: self.handle_exit(child))

    def restart_child(self, child: Child) -> None:
        """Restart a component that has exited."""
        child.restarts += 1
        try:
            self.start(child)
        except OSError as err:
            self.handle_failure(child, f"cannot be started: {err}", 0.0)
        else:
            write_log("INFO", f"{child.part.name} was restarted (pid {child.pid})")
            self.events.append(f"{child.part.name} {child.reason}, and was restarted")
            self.events_env = child.part.env
            self.events_at = time.monotonic() + EVENT_DELAY_S

    def handle_exit(self, child: Child) -> None:
        """Handle a component's exit by notifying any waiting client, or by scheduling a restart."""
        self.off(child.pidfd)
        os.close(child.pidfd)
        self.cancel_probe(child)
        status = child.reap(child.pid)
        code = None if status is None else os.waitstatus_to_exitcode(status)
        outcome = child.kill_reason or ("exited with an unknown code" if code is None else describe_exit(code))
        child.pid = 0
        child.pidfd = -1
        if child.watcher is not None:
            child.watcher.respond({"ended": outcome})
        elif child.is_removed:  # it was stopped on purpose
            del self.children[child.part.name]
            return
        last_line = children.last_line(child.part.log, child.log_size)
        self.handle_failure(child, exit_reason(outcome, code, last_line), time.monotonic() - child.started_at)

    def handle_failure(self, child: Child, reason: str, ran_s: float) -> None:
        """Record why a component is not running, and schedule its next start."""
        child.reason = reason
        child.ended_at = time.time()
        child.failures = policy.failures_after(child.failures, ran_s)
        write_log("WARNING", f"{child.part.name} {reason}")
        self.schedule_start(child)

    def schedule_start(self, child: Child) -> None:
        """Decide when to start a component that is not running."""
        if child.should_restart and self.restart and child.watcher is None:
            child.starts_at = time.monotonic() + policy.backoff_s(child.failures, child.part.backoff_max_s)

    # -- probes ----------------------------------------------------------------------------------------------------

    def send_probes(self, now: float) -> None:
        """Probe all running components."""
        for child in self.children.values():
            if child.pid and child.should_restart and child.pending_probe is None and self.restart:
                child.pending_probe = probe.LivenessProbe(child.part, child.pid)
                self.probe_check_at = now + liveness.CHECK_INTERVAL_S

    def check_probes(self, now: float) -> None:
        """Check which components have responded, and kill those that hang."""
        unresponsive = []
        for child in self.children.values():
            if child.pending_probe is None:
                continue
            if child.pending_probe.has_response():
                child.pending_probe = None
                child.has_responded = True
                child.hangs = 0
            elif not (child.should_restart and self.restart):
                self.cancel_probe(child)
            else:
                unresponsive.append((child, child.pending_probe.silence))
                self.probe_check_at = now + liveness.CHECK_INTERVAL_S
        absent = {name for name, child in self.children.items() if child.pending_probe is not None or not child.pid}
        for child, silence in unresponsive:
            silence.count(self.slowness)
            if not child.has_responded and absent.intersection(child.part.needs):
                silence.effective_s = 0.0  # it cannot start yet
            if liveness.is_hung(silence.effective_s, child.has_responded, child.hangs) and not child.kill_reason:
                child.hangs += 1
                child.kill_reason = silence.describe_kill()
                with suppress(ProcessLookupError):  # it has just exited
                    compat.pidfd_send_signal(child.pidfd, signal.SIGKILL)

    def cancel_probe(self, child: Child) -> None:
        """Cancel the component's pending liveness probe, if any."""
        if child.pending_probe is not None:
            child.pending_probe.close()
            child.pending_probe = None

    # -- requests --------------------------------------------------------------------------------------------------

    def accept(self) -> None:
        """Accept a connection."""
        fd, _ = self.listener._accept()  # type: ignore[attr-defined]
        connection = _socket.socket(fileno=fd)
        connection.settimeout(5.0)
        request = Request(connection)
        self.on(fd, lambda: self.receive(request))

    def receive(self, request: Request) -> None:
        """Read from a client connection, and dispatch the request once a full line has arrived."""
        try:
            data = request.connection.recv(1 << 16)
        except OSError:
            data = b""
        request.received += data
        if data and not request.received.endswith(b"\n") and len(request.received) <= REQUEST_BYTES_MAX:
            return
        if data:
            try:
                message = json.loads(request.received)
                request.received = b""
                if getattr(self, f"do_{message['do']}")(request, message):
                    return
            except (ValueError, KeyError, TypeError, AttributeError) as err:
                request.respond({"error": f"the supervisor does not understand this: {err!r}"})
        self.off(request.connection.fileno())
        request.connection.close()
        for child in self.children.values():
            if child.watcher is request:
                child.watcher = None
                if not child.pid:
                    self.schedule_start(child)

    def do_warm(self, request: Request, message: dict[str, Any]) -> bool:
        """Start the requested fork server unless it is running, and respond once it is ready or has exited."""
        argv = message["argv"]
        env = message["env"]
        if self.forks is not None:
            if self.forks.argv == argv and self.forks.is_compatible(argv, env):
                request.respond({})
                return False
            self.off(self.forks.connection.fileno())
            self.forks.close()
        self.forks = forks = ForkServer(argv, env)

        def on_readable() -> None:
            if not select.select([forks.connection], [], [], 0)[0]:
                return  # another handler has had to wait for the message
            if not forks.read_ready():
                self.off(forks.connection.fileno())
                forks.close()
            request.respond({})

        self.on(forks.connection.fileno(), on_readable)
        return True

    def do_load(self, request: Request, message: dict[str, Any]) -> bool:
        """Have the fork server, if there is one, import more modules. Respond when it is done."""
        if self.forks is not None and self.forks.is_ready:
            self.forks.load(message["modules"], lambda: request.respond({}))
        else:
            request.respond({})
        return True

    def do_start(self, request: Request, message: dict[str, Any]) -> bool:
        """Start a component unless it is running. Respond with its pid now, and again when it exits."""
        part = ComponentSpec(message["part"])
        child = self.children.setdefault(part.name, Child(part))
        if not child.pid:
            child.part = part
            try:
                self.start(child)
            except OSError as err:
                request.respond({"error": f"{part.name} cannot be started: {err}"})
                return False
        child.watcher = request
        request.respond({"pid": child.pid, "started_ticks": children.started_ticks(child.pid)})
        return True

    def do_keep(self, request: Request, message: dict[str, Any]) -> bool:
        """Replace the set of supervised components, and update the supervisor's settings."""
        self.restart = message["restart"]
        self.log_bytes_max = message["log_bytes_max"]
        self.log_files = message["log_files"]
        self.events_argv = message["news"]
        jobs = {name: Job(**fields) for name, fields in message["jobs"].items()}
        self.backup = jobs["backup"]
        self.renewer.configure(jobs["renewal"].argv, jobs["renewal"].env, time.monotonic())
        parts = {spec["name"]: spec for spec in message["parts"]}
        for name, child in list(self.children.items()):
            child.should_restart = name in parts
            child.is_removed = not child.should_restart
            if child.is_removed:
                child.starts_at = None
                if not child.pid:
                    del self.children[name]
        for name, spec in parts.items():
            part = ComponentSpec(spec)
            child = self.children.setdefault(name, Child(part))
            child.should_restart = True
            part.env = child.part.env
            child.part = part
            if not child.pid:
                self.adopt(child, **spec["process"])
        request.respond({})
        return False

    def adopt(self, child: Child, pid: int, started_ticks: int) -> None:
        """Watch a component that another process has started."""
        try:
            self.watch(child, pid, unknown_status)
        except OSError:
            self.schedule_start(child)
            return
        if children.started_ticks(pid) != started_ticks:  # checked now, since the pidfd keeps the pid from being reused
            self.handle_exit(child)
            return
        child.part.env = children.environment(pid) or child.part.env
        child.log_size = children.size_of(child.part.log)

    def do_expect(self, request: Request, message: dict[str, Any]) -> bool:
        """Update the IP address and the settings file that the supervisor watches for changes."""
        self.address_watcher.expect(message)
        request.respond({})
        return False

    def do_interrupt(self, request: Request, message: dict[str, Any]) -> bool:
        """Cancel the handling of an address change, so that a user's command can take the lock."""
        self.address_watcher.interrupt()
        request.respond({})
        return False

    def do_renewal(self, request: Request, message: dict[str, Any]) -> bool:
        """Respond with the error from the last certificate renewal, if it failed."""
        request.respond({"failure": self.renewer.failure})
        return False

    def do_status(self, request: Request, message: dict[str, Any]) -> bool:
        """Respond with each component's restart count, last exit and remaining backoff."""
        now = time.monotonic()
        request.respond(
            {
                name: {
                    "restarts": child.restarts,
                    "reason": child.reason,
                    "ended_at": child.ended_at,
                    "starts_in_s": None if child.starts_at is None else max(0.0, child.starts_at - now),
                }
                for name, child in self.children.items()
            }
        )
        return False


def main(run: str, log: str) -> None:
    """Run the supervisor. ``run`` is the cluster's socket directory, and ``log`` is the supervisor's log file."""
    os.makedirs(run, mode=0o755, exist_ok=True)  # noqa: PTH103
    lock = os.open(f"{run}/supervisor.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"error: another supervisor has {run}")
    output = os.open(children.writable_log(log), os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
    os.dup2(output, 1)
    os.dup2(output, 2)
    with suppress(OSError):  # the disk is full; ctl also finds the supervisor by its command line
        children.write_pid(f"{run}/supervisor.pid", os.getpid())
    supervisor = Supervisor(run, log)
    supervisor.slowness = policy.slowness(time.process_time())
    supervisor.serve(f"{run}/ctl.sock")
