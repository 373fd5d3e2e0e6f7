"""Stops the containers of a pod whose supervisor got SIGTERM, by their stop plans (``knarr/containers/stop_plan.py``).

At logout and shutdown, systemd signals all processes at once. So the supervisor does this without the daemon.

| state of a container | ends when | then |
| --- | --- | --- |
| its hook runs, or earlier containers do | those have exited, or the grace period is over | the stop signal |
| signaled | it exits, or the grace period is over | SIGKILL |
"""

import gc
import os
import select
import signal
import time

from knarr.containers import stop_plan
from knarr.cri_runtime.linux.namespace import clone3
from knarr.cri_runtime.linux.process import close_all_but, prctl
from knarr.cri_runtime.shim.container import Container
from knarr.cri_runtime.shim.execs import Exec
from knarr.cri_runtime.shim.failures import Failure
from knarr.cri_runtime.shim.loop import Loop
from knarr.cri_runtime.shim.spawn import kill
from knarr.linux.constants import PR_SET_PDEATHSIG
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.containers.stop_plan import PreStop
    from knarr.cri_runtime.shim.spec import Stop

INTERVAL_S = 0.05
"""How often :meth:`Termination.advance` is called."""


class Termination:
    """Stops one container gracefully.

    ``execs`` is the supervisor's list of running exec processes, which is used to track a preStop command.
    """

    def __init__(self, loop: Loop, container: Container, execs: list[Exec]) -> None:
        self._container = container
        default: Stop = {"name": "", "signal": signal.SIGTERM, "plan": {"grace_s": stop_plan.DEFAULT_GRACE_S}}
        stop = container.spec.get("stop") or default  # a build step has none
        self.name = stop["name"]
        self._signal = stop["signal"]
        self._plan = stop["plan"]
        self._grace_s = min(self._plan["grace_s"], stop_plan.TIMEOUT_S)
        self._started_at = time.monotonic()
        self._kill_at: float | None = None
        self._is_hook_running: Callable[[], bool] = lambda: False
        try:
            container.thaw()
            if self._grace_s and "hook" in self._plan:
                self._is_hook_running = self._start_hook(loop, self._plan["hook"], execs)
        except OSError, ValueError, Failure:
            pass  # as in Kubernetes, a failed hook does not delay the signal

    @property
    def is_done(self) -> bool:
        """Whether the container has exited."""
        return self._container.pid < 0

    def advance(self, running: set[str]) -> None:
        """Send the stop signal or SIGKILL if it is due. ``running`` names the containers that have not exited."""
        now = time.monotonic()
        pid = self._container.pid
        if self._kill_at is None:
            elapsed_s = now - self._started_at
            if elapsed_s < self._grace_s and (self._is_hook_running() or running & set(self._plan.get("after", ()))):
                return
            self._kill_at = now
            if self._grace_s and not stop_plan.is_wait_pointless(self._plan, pid, self._signal):
                try:
                    kill(pid, number=self._signal)
                except PermissionError:
                    pass  # its AppArmor profile refuses the signal, so there is nothing to wait for
                else:
                    self._kill_at += stop_plan.remaining_grace_s(self._grace_s, elapsed_s)
        if now >= self._kill_at:
            self._container.kill()

    def _start_hook(self, loop: Loop, hook: PreStop, execs: list[Exec]) -> Callable[[], bool]:
        """Start the hook, and return a function that reports whether it is still running. Raises OSError."""
        if "command" in hook:
            with Held(os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)) as null:
                started = self._container.spawn({"args": hook["command"], "env": []}, (null,) * 3, False)
            command = Exec(loop, {"exec": "", "seq": 0, "stays": True}, started, lambda *_: None, ())
            execs.append(command)
            return lambda: command in execs
        if "url" in hook:
            pidfd = _request_in_child(hook, self._grace_s, self._container)
            exits = select.poll()
            exits.register(pidfd, select.POLLIN)
            return lambda: not exits.poll(0)
        return lambda: time.monotonic() - self._started_at < hook.get("sleep_s", 0)


def _request_in_child(hook: PreStop, timeout_s: int, container: Container) -> int:
    """Fork a process that sends the request of a hook, from the pod's network. Returns its pidfd. Raises OSError."""
    pid, pidfd = clone3(0)
    if pid == 0:
        try:
            gc.disable()  # the supervisor's objects would close descriptors whose numbers have been reused
            signal.set_wakeup_fd(-1)
            close_all_but((), above=2)
            prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
            stop_plan.send_request(hook, timeout_s, container.locate)
        finally:
            os._exit(0)
    return pidfd
