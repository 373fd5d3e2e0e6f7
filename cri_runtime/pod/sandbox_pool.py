"""A pool of pod sandboxes that are created in advance, which cuts a pod's start time by about a third.

The slow parts of a sandbox (its supervisor process, namespaces, network interface and IP address) are the same for
similar pods. After a burst of pods has started, the pool therefore creates the same number of spare sandboxes. Spare
sandboxes have no records on disk, so crash recovery removes them.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.pod import extensions
from knarr.cri_runtime.pod.errors import PodError
from knarr.cri_runtime.pod.state import Sandbox
from knarr.cri_runtime.pod.validate import has_user_namespace
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

POOL_SIZE_MAX = 16
"""The maximum number of pre-created sandboxes. Each uses about 2 MiB of memory and one IP address."""
SURPLUS_S = 60.0
"""How many seconds after a burst of pod starts the pool shrinks back to one sandbox."""

CreationTask = asyncio.Task[Sandbox | None]


class SandboxPool:
    """A pool of pre-created sandboxes that all have the same namespace options.

    ``make`` creates a sandbox, and ``destroy`` removes a sandbox. Both may raise PodError, NetworkError or OSError.
    """

    def __init__(
        self, make: Callable[[cri.PodSandboxConfig], Awaitable[Sandbox]], destroy: Callable[[Sandbox], Awaitable[None]]
    ) -> None:
        self._make = make
        self._destroy = destroy
        self._kind: cri.PodSandboxConfig | None = None
        self._pool: deque[CreationTask] = deque()  # Invariant: all but the last are ready
        self._target_size = 1
        self._requests = 0  # pods requested since all were running
        self._surplus: asyncio.TimerHandle | None = None
        self._tasks = TaskSet()

    async def take(self, config: cri.PodSandboxConfig) -> Sandbox | None:
        """Remove and return a pre-created sandbox that suits the pod, or None if the pool has none.

        Pooled sandboxes with different namespace options are destroyed, to free their IP addresses.
        """
        self._requests += 1
        if kind_of(config) != self._kind:
            self._shrink(0)
        if not self._pool:
            return None
        creation = self._pool.popleft()
        try:
            await asyncio.wait([creation])  # if still in progress, it is ready sooner than a new one
        except asyncio.CancelledError:
            self._discard(creation)
            raise
        sandbox = creation.result()
        if _is_dead(sandbox):
            self._discard(creation)
            return None
        return sandbox

    def prepare(self, config: cri.PodSandboxConfig) -> None:
        """Refill the pool with sandboxes that suit ``config``. Call this once all requested pods are running."""
        if self._requests >= self._target_size:
            self._target_size = min(self._requests, POOL_SIZE_MAX)
            self._shrink_later()
        self._requests = 0
        if not self._pool:
            self._kind = kind_of(config)
        self._create_next()

    def discard_dead(self) -> None:
        """Remove sandboxes from the pool whose supervisor has died."""
        for creation in [task for task in self._pool if task.done() and _is_dead(task.result())]:
            self._pool.remove(creation)
            self._discard(creation)

    def _create_next(self) -> None:
        """Start creating one more sandbox, unless the pool is full or another sandbox is being created."""
        busy = self._requests or (self._pool and not self._pool[-1].done())
        if self._kind is None or busy or len(self._pool) >= self._target_size:
            return
        creation = self._tasks.start(self._attempt(self._kind))
        self._pool.append(creation)
        creation.add_done_callback(self._on_done)

    def _on_done(self, creation: CreationTask) -> None:
        if not creation.cancelled() and creation.result() is not None:
            self._create_next()

    def _shrink_later(self) -> None:
        if self._surplus:
            self._surplus.cancel()
        self._surplus = asyncio.get_running_loop().call_later(SURPLUS_S, self._shrink, 1)

    def _shrink(self, count: int) -> None:
        """Shrink the pool to ``count`` sandboxes."""
        self._target_size = min(self._target_size, count)
        while len(self._pool) > count:
            self._discard(self._pool.pop())

    async def _attempt(self, kind: cri.PodSandboxConfig) -> Sandbox | None:
        try:
            return await self._make(kind)
        except (PodError, NetworkError, OSError) as err:  # the next pod tries, and reports the cause
            log.info("cannot pre-create a sandbox", extra={"cause": str(err)})
            return None

    def _discard(self, creation: CreationTask) -> None:
        self._tasks.start(self._remove(creation))

    async def _remove(self, creation: CreationTask) -> None:
        sandbox = await creation
        if sandbox is None:
            return
        try:
            await self._destroy(sandbox)
        except (PodError, NetworkError, OSError) as err:  # recovery removes the rest
            log.warning(
                "cannot remove a pre-created sandbox", extra={"sandbox": sandbox.record.id[:13], "cause": str(err)}
            )

    async def aclose(self) -> None:
        """Remove all sandboxes of the pool."""
        if self._surplus:
            self._surplus.cancel()
        self._shrink(0)
        async with self._tasks:
            await self._tasks.wait()


def _is_dead(sandbox: Sandbox | None) -> bool:
    return sandbox is not None and sandbox.require_supervisor().connection.closed


def kind_of(config: cri.PodSandboxConfig) -> cri.PodSandboxConfig | None:
    """Return a config with only the pod's namespace options, which a pre-created sandbox must match.

    Return None if the pod cannot use a pre-created sandbox, for example because it uses the host network.
    """
    options = config.linux.security_context.namespace_options
    special = extensions.UTS, extensions.IPC, extensions.SHM_SIZE, extensions.LINEAGE, extensions.CONFINEMENT
    is_special = any(name in config.annotations for name in special)
    if extensions.requested_network(config) or options.network == cri.NODE or is_special or has_user_namespace(options):
        return None
    kind = cri.PodSandboxConfig()
    kind.linux.security_context.namespace_options.CopyFrom(options)
    return kind
