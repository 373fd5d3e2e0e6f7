"""Gives a container's place to a program of the host, and takes it back: the runtime's part of ``ctl intercept``.

The container stays running for all clients of the runtime, so neither the kubelet nor the engine replaces it. Only its
first process changes, between its own program and an idle stand-in (``../linux/idle.py``).

| first process | event | action |
| --- | --- | --- |
| its own | a lease begins (``lease.py``) | send the stop signal, and SIGKILL after the grace period |
| its own | it exits for that reason | start the stand-in; only now may the host's program start |
| the stand-in | the lease's holder exits | stop all processes of the host's program, then start its own again |
| the stand-in | the container is stopped | stop all processes of the host's program, then report the exit |

So the two programs never run at the same time. The lease is a pidfd and nothing is stored: it survives a restart of the
daemon, and cannot outlive its holder or a reboot.
"""

import time

from knarr.containers import stop_plan
from knarr.cri_runtime.shim.container import Container
from knarr.cri_runtime.shim.failures import Failure
from knarr.cri_runtime.shim.lease import Lease
from knarr.cri_runtime.shim.loop import Loop
from knarr.cri_runtime.shim.spawn import kill
from knarr.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.cri_runtime.shim.messages import Message

INTERVAL_S = 0.05
CHILDREN_GRACE_S = 0.5
"""The grace period for the children of a PID 1 that ignores its stop signal, such as a shell."""


class Interceptions:
    """Manages the containers of a pod that host processes have temporarily replaced (``ctl intercept``).

    ``prepare`` forks a new main process for a container, and ``send`` sends an event to the daemon.
    """

    def __init__(
        self,
        loop: Loop,
        containers: dict[str, Container],
        prepare: Callable[[str, Lease | None], Container],
        send: Callable[[Message], None],
    ) -> None:
        self._loop = loop
        self._containers = containers
        self._prepare = prepare
        self._send = send
        self._leases: dict[str, Lease] = {}
        self._kill_at: dict[Container, float] = {}

    def maybe_lease(self, name: str, terms: Message | None) -> Lease | None:
        """Begin an interception for a container that is about to start.

        Return None if none was requested or it is no longer valid.
        """
        try:
            return self._lease(name, terms) if terms else None
        except OSError, Failure:
            return None

    def _lease(self, name: str, terms: Message) -> Lease:
        if name in self._leases:
            raise Failure("intercept", 0, "", f"it is intercepted by {self._leases[name].description}")
        lease = Lease(terms)
        self._leases[name] = lease
        self._loop.watch(lease.pidfd, lambda: self._on_holder_exit(name))
        return lease

    def begin(self, name: str, container: Container, terms: Message) -> None:
        """Begin intercepting a running container, by replacing its program with an idle process.

        Raises Failure or OSError.
        """
        lease = self._lease(name, terms)
        container.has_successor = True
        container.status = {**container.status, "interceptor": [lease.holder_pid, lease.description], "idle": False}
        self._send({"event": "changed", "container": name, "status": container.status})
        self._kill_at[container] = time.monotonic() + _request_stop(container)
        self._loop.repeat(INTERVAL_S, self._kill_overdue)

    def end(self, name: str, is_last: bool = False) -> None:
        """End a container's interception, if there is one."""
        if lease := self._leases.pop(name, None):
            self._loop.forget(lease.pidfd)
            lease.end(is_last)

    def on_reaped(self, name: str, container: Container, exit_code: int) -> None:
        """Handle the exit of a container's main process, by starting its replacement or else reporting the exit."""
        self._kill_at.pop(container, None)
        container.release()
        if not (container.has_successor and self._start_successor(name, container)):
            self.end(name)
            container.record_exit(exit_code)

    def _start_successor(self, name: str, container: Container) -> bool:
        def on_started(response: Message) -> None:
            if "ok" in response:
                self._send({"event": "changed", "container": name, "status": response["ok"]})

        successor = None
        try:
            successor = self._prepare(container.directory, self._leases.get(name))
            successor.start(on_started, container.on_exited)
        except OSError, Failure, ValueError:  # the container exits, and its restart policy applies
            if successor is not None:
                successor.discard()
            return False
        self._containers[name] = successor
        return True

    def _on_holder_exit(self, name: str) -> None:
        self.end(name, is_last=True)
        container = self._containers.get(name)
        if container is not None and container.pid > 0 and container.spec.get("stand_in"):
            container.has_successor = True
            container.kill()

    def _kill_overdue(self) -> None:
        for container, kill_at in self._kill_at.items():
            if time.monotonic() >= kill_at:
                container.kill()
        if not self._kill_at:
            self._loop.stop_repeating(self._kill_overdue)


def _request_stop(container: Container) -> float:
    """Send a container its stop signal without running its preStop hook, and return the grace period."""
    stop = container.spec["stop"]
    pid = container.pid
    try:
        container.thaw()
        kill(pid, number=stop["signal"])
        if not stop_plan.discards_signal(pid, stop["signal"]):
            return min(stop["plan"]["grace_s"], stop_plan.TIMEOUT_S)
        children = procfs.children(pid)
        for child in children:
            kill(child, number=stop["signal"])
    except OSError, KeyError, ValueError:  # it has exited, or its AppArmor profile refuses the signal
        return 0
    return CHILDREN_GRACE_S if children else 0
