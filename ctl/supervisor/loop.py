"""The supervisor's event loop: waits for process exits and timers, and serves the requests of ``ctl``.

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
import sys
import time
from contextlib import suppress

from knarr.ctl.supervisor import children, policy
from knarr.ctl.supervisor.fork_client import ForkServer
from knarr.ctl.supervisor.poller import call_safely
from knarr.ctl.supervisor.spec import ComponentSpec, Job
from knarr.ctl.supervisor.state import Child, Request
from knarr.ctl.supervisor.timers import Timers

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

REQUEST_BYTES_MAX = 1 << 22


class Supervisor(Timers):
    """The supervisor's event loop, and the requests that it serves.

    A request ``{"do": NAME}`` is handled by the method ``do_NAME``, which returns True to keep the connection open.
    """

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
