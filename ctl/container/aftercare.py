"""``python -m ctl.container.aftercare ENDPOINT STATE_DIR``: what docker's daemon does when a container has ended.

The runtime calls this program (``cri_runtime/pod/aftercare.py``) when a container has ended and no client has cleaned
up, and after each of its own starts. It restarts containers as their restart policies say. The others release their
ports, and are removed if they were made with ``--rm``. It keeps no state of its own, so it may be killed at any
instant.

Standard input is a pipe from the runtime: a byte says that there is something new, end of file that the runtime is
gone.
"""

import contextlib
import fcntl
import os
import select
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from ctl.container.containers import Container, end_of
from ctl.container.errors import DaemonError
from ctl.container.node import Node
from ctl.container.restarts import DELAY_MAX_MS, DELAY_MIN_MS, marks_after
from ctl.errors import CtlError, WordedErrors
from ctl.image.contract import images_at
from ctl.local.state.layout import Layout
from knarr.rpc.calls import Service, finish, methods_of

STARTED_AT = "KNARR_RUNTIME_STARTED_AT"
MOMENT_NS = 100_000_000
PATIENCE_NS = 10_000_000_000
"""How long an attached client can delay a restart."""


class RuntimeGone(Exception):
    """The runtime has ended, so there is nothing left to do."""


class Calls:
    """The pipe from the runtime."""

    def __init__(self, fd: int) -> None:
        self._fd, self._poll = fd, select.poll()
        self._poll.register(fd, select.POLLIN)

    def wait(self, timeout_s: float) -> bool:
        """Wait for a call from the runtime; whether one came in time. Raises RuntimeGone."""
        for _, event in self._poll.poll(timeout_s * 1000):
            if event & select.POLLHUP:
                raise RuntimeGone
            return bool(os.read(self._fd, 1 << 16))
        return False

    def check(self) -> None:
        """Raises RuntimeGone when the runtime has ended."""
        if any(event & select.POLLHUP for _, event in self._poll.poll(0)):
            raise RuntimeGone


class Aftercare:
    """Looks after the containers of one node."""

    def __init__(self, node: Node, lock: Path, calls: Calls, runtime_started_at: int) -> None:
        self._node, self._lock, self._calls, self._runtime_started_at = node, lock, calls, runtime_started_at
        self._failures: dict[str, int] = {}

    async def run(self) -> None:
        """Work until nothing is left to wait for. Raises RuntimeGone."""
        self._calls.wait(0)
        while True:
            due = [at for container in await self._node.containers() if (at := await self._attend(container))]
            wait_ns = max(min(due) - time.time_ns(), 0) if due else 0
            if not self._calls.wait(wait_ns / 1e9) and not due:
                return

    async def _attend(self, container: Container) -> int | None:
        """Do what is due for a container. Returns when to look again; None: not before it ends once more."""
        identity = container.spec.id
        try:
            with WordedErrors(refusal=DaemonError):
                at = await self._do(container)
        except (DaemonError, OSError) as err:
            self._failures[identity] = failures = self._failures.get(identity, 0) + 1
            say(f"container {container.spec.name}: {err}")
            return time.time_ns() + min(DELAY_MIN_MS << min(failures, 20), DELAY_MAX_MS) * 1_000_000
        self._failures.pop(identity, None)
        return at

    async def _do(self, container: Container) -> int | None:
        node = self._node
        if container.is_running:
            return None
        at = await node.next_start(container, self._runtime_started_at)
        if at is None:
            if container.is_exited and (container.is_ready or container.spec.auto_remove):
                await node.release(container)
            return None
        now = time.time_ns()
        if at > now:
            return at
        with node.attached(container, wait=False) as alone:
            if not alone and now < at + PATIENCE_NS and at:
                return now + MOMENT_NS  # an attached client may have output to read
        await self._restart(container)
        return None

    async def _restart(self, container: Container) -> None:
        """Restart a container, unless somebody has changed its state meanwhile. Raises DaemonError, RuntimeGone."""
        node, since = self._node, self._runtime_started_at
        with self._nobody_takes_the_node_down(), node.changing(container):
            self._calls.check()
            container = await node.find(container.spec.id)
            if container.is_running or await node.next_start(container, since) is None:
                return
            status = (await node.status(container))[0] if container.cri_id else None
            marks = marks_after(container.marks, end_of(status), since) if status else container.marks
            await node.start(await node.next_attempt(container), marks)

    @contextlib.contextmanager
    def _nobody_takes_the_node_down(self) -> Iterator[None]:
        """Hold the lock of ``ctl up`` and ``ctl down``: wait for one that runs, and keep the next one waiting."""
        try:
            lock = os.open(self._lock, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:  # there was never a cluster
            yield
            return
        try:
            fcntl.flock(lock, fcntl.LOCK_SH)
            yield
        finally:
            os.close(lock)


def say(text: str) -> None:
    """Write a line to the runtime's log."""
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    print(f"{stamp}Z WARNING aftercare {text}", file=sys.stderr, flush=True)


def main(endpoint: str, state_dir: str) -> None:
    """Look after the containers of a state directory."""
    from protos.cri import runtime_pb2

    layout = Layout(Path(state_dir))
    cri = Service(endpoint, methods_of(runtime_pb2.DESCRIPTOR.services_by_name["RuntimeService"]))
    node = Node(endpoint, cri, images_at(endpoint), layout)  # type: ignore[arg-type]
    care = Aftercare(node, layout.lock, Calls(0), int(os.environ.get(STARTED_AT, "0")))
    with contextlib.suppress(RuntimeGone):
        try:
            with WordedErrors(endpoint, DaemonError):
                finish(care.run())
        except DaemonError:
            raise
        except CtlError as err:  # the runtime does not answer
            raise RuntimeGone from err


if __name__ == "__main__":
    main(*sys.argv[1:])
