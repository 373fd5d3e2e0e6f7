"""A warm pool: sandboxes that are created before pods ask for them.

The slow parts of a sandbox are the same for all pods of a kind: the supervisor, namespaces with their mounts, a network
device and an address. So once all requested pods run, the pool creates as many sandboxes as were requested at once, and
the next pods take them, which saves a third of a pod's start. They have no records: after a crash, recovery removes
them like any incomplete sandbox.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable

from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.pod import extensions
from knarr.cri_runtime.pod.errors import PodError
from knarr.cri_runtime.pod.state import Sandbox
from knarr.cri_runtime.pod.validate import has_user_namespace
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

POOL_SIZE_MAX = 16
"""The size limit of the pool. Each sandbox in it holds about 2 MiB and an address."""
SURPLUS_S = 60.0
"""How long the pool keeps more than one sandbox after a burst of pods, seconds."""

CreationTask = asyncio.Task[Sandbox | None]


class SandboxPool:
    """A pool of sandboxes of one kind. ``make`` gets the kind (see :func:`kind_of`) and creates one; ``destroy``
    removes one. Both may raise PodError, NetworkError or OSError."""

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
        self._removals: set[asyncio.Task[None]] = set()

    async def take(self, config: cri.PodSandboxConfig) -> Sandbox | None:
        """Take a sandbox for this pod from the pool, if there is one; then it belongs to the caller. If the pool has
        sandboxes of another kind, remove them, since they hold addresses."""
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
        """Fill the pool for more pods like this one. Called when all requested pods run."""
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
        """Create the next sandbox: one at a time, and none while pods are being created, which need the CPU."""
        busy = self._requests or (self._pool and not self._pool[-1].done())
        if self._kind is None or busy or len(self._pool) >= self._target_size:
            return
        creation = asyncio.create_task(self._attempt(self._kind))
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
        task = asyncio.create_task(self._remove(creation))
        self._removals.add(task)
        task.add_done_callback(self._removals.discard)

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
        await asyncio.gather(*self._removals)


def _is_dead(sandbox: Sandbox | None) -> bool:
    return sandbox is not None and sandbox.require_supervisor().connection.closed


def kind_of(config: cri.PodSandboxConfig) -> cri.PodSandboxConfig | None:
    """The part of the config that a pre-created sandbox must match: the namespace options. None for pods that cannot
    use one, because they need another network than the pod network, a certain address, or special namespaces."""
    options = config.linux.security_context.namespace_options
    special = extensions.UTS, extensions.IPC, extensions.SHM_SIZE, extensions.LINEAGE
    is_special = any(name in config.annotations for name in special)
    if extensions.requested_network(config) or options.network == cri.NODE or is_special or has_user_namespace(options):
        return None
    kind = cri.PodSandboxConfig()
    kind.linux.security_context.namespace_options.CopyFrom(options)
    return kind
