"""Starts components, handles their exits, and kills those that hang. ``policy.py`` has the rules."""

import os
import signal
import time
from contextlib import suppress

from knarr.ctl.supervisor import children, policy, probe
from knarr.ctl.supervisor.fork_client import ForkServer
from knarr.ctl.supervisor.poller import Poller, reap, write_log
from knarr.ctl.supervisor.spec import describe_exit, exit_reason
from knarr.ctl.supervisor.state import Child, unknown_status
from knarr.linux import compat
from knarr.processes import liveness

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

EVENT_DELAY_S = 5.0
"""How long to wait before reporting restarts as Kubernetes Events, so that several can be sent together."""
NEVER = float("inf")


class Lifecycle(Poller):
    """The supervised components."""

    def __init__(self) -> None:
        super().__init__()
        self.children: dict[str, Child] = {}
        self.restart = True
        self.events: list[str] = []
        """The events that are not yet reported to the cluster."""
        self.events_env: Mapping[str, str] = {}
        self.events_at = NEVER
        self.probe_check_at = NEVER
        """When to check for responses to probes."""
        self.slowness = 1.0
        """How many times slower this host's CPU is than a typical CPU."""
        self.forks: ForkServer | None = None
        """The fork server, if any, which starts components faster and lets them share memory."""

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
