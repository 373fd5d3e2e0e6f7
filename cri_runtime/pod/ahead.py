"""A warm pool: sandboxes that are created before pods ask for them.

The slow parts of a sandbox are the same for all pods of a kind: the supervisor, namespaces with their mounts, a network
device and an address. So once all requested pods run, the pool creates as many sandboxes as were requested at once, and
the next pods take them, which saves a third of a pod's start. They have no records: after a crash, recovery removes
them like any half-made sandbox.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable

from cri_runtime.network.errors import NetworkError
from cri_runtime.pod import extensions
from cri_runtime.pod.errors import PodError
from cri_runtime.pod.validate import has_user_namespace
from cri_runtime.pod.world import Sandbox
from protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

MOST = 16
"""The size limit of the pool. Each sandbox in it holds about 2 MiB and an address."""
SURPLUS_S = 60.0
"""How long the pool keeps more than one sandbox after a burst of pods, seconds."""

Making = asyncio.Task[Sandbox | None]


class Ahead:
    """A pool of sandboxes of one kind. ``make`` gets the kind (see :func:`kind_of`) and creates one; ``unmake`` removes
    one. Both may raise PodError, NetworkError or OSError."""

    def __init__(
        self, make: Callable[[cri.PodSandboxConfig], Awaitable[Sandbox]], unmake: Callable[[Sandbox], Awaitable[None]]
    ) -> None:
        self._make, self._unmake = make, unmake
        self._kind: cri.PodSandboxConfig | None = None
        self._waiting: deque[Making] = deque()  # Invariant: all but the last are ready
        self._wanted = 1
        self._came = 0  # pods requested since all were running
        self._surplus: asyncio.TimerHandle | None = None
        self._unwanted: set[asyncio.Task[None]] = set()

    async def take(self, config: cri.PodSandboxConfig) -> Sandbox | None:
        """Take a sandbox for this pod from the pool, if there is one; then it belongs to the caller. If the pool has
        sandboxes of another kind, remove them, since they hold addresses."""
        self._came += 1
        if kind_of(config) != self._kind:
            self._keep(0)
        if not self._waiting:
            return None
        making = self._waiting.popleft()
        try:
            await asyncio.wait([making])  # if still in progress: sooner ready than a new one
        except asyncio.CancelledError:
            self._discard(making)
            raise
        sandbox = making.result()
        if _is_dead(sandbox):
            self._discard(making)
            return None
        return sandbox

    def prepare(self, config: cri.PodSandboxConfig) -> None:
        """Fill the pool for more pods like this one. Called when all requested pods run."""
        if self._came >= self._wanted:
            self._wanted = min(self._came, MOST)
            self._end_surplus_later()
        self._came = 0
        if not self._waiting:
            self._kind = kind_of(config)
        self._make_next()

    def discard_dead(self) -> None:
        """Remove sandboxes from the pool whose supervisor has died."""
        for making in [each for each in self._waiting if each.done() and _is_dead(each.result())]:
            self._waiting.remove(making)
            self._discard(making)

    def _make_next(self) -> None:
        """Create the next sandbox: one at a time, and none while pods are being created, which need the CPU."""
        busy = self._came or (self._waiting and not self._waiting[-1].done())
        if self._kind is None or busy or len(self._waiting) >= self._wanted:
            return
        making = asyncio.create_task(self._attempt(self._kind))
        self._waiting.append(making)
        making.add_done_callback(self._on_done)

    def _on_done(self, making: Making) -> None:
        if not making.cancelled() and making.result() is not None:
            self._make_next()

    def _end_surplus_later(self) -> None:
        if self._surplus:
            self._surplus.cancel()
        self._surplus = asyncio.get_running_loop().call_later(SURPLUS_S, self._keep, 1)

    def _keep(self, count: int) -> None:
        """Shrink the pool to ``count`` sandboxes."""
        self._wanted = min(self._wanted, count)
        while len(self._waiting) > count:
            self._discard(self._waiting.pop())

    async def _attempt(self, kind: cri.PodSandboxConfig) -> Sandbox | None:
        try:
            return await self._make(kind)
        except (PodError, NetworkError, OSError) as err:  # the next pod tries, and reports the cause
            log.info("cannot pre-create a sandbox", extra={"cause": str(err)})
            return None

    def _discard(self, making: Making) -> None:
        task = asyncio.create_task(self._end(making))
        self._unwanted.add(task)
        task.add_done_callback(self._unwanted.discard)

    async def _end(self, making: Making) -> None:
        sandbox = await making
        if sandbox is None:
            return
        try:
            await self._unmake(sandbox)
        except (PodError, NetworkError, OSError) as err:  # recovery removes the rest
            log.warning(
                "cannot remove a pre-created sandbox", extra={"sandbox": sandbox.record.id[:13], "cause": str(err)}
            )

    async def aclose(self) -> None:
        """Remove all sandboxes of the pool."""
        if self._surplus:
            self._surplus.cancel()
        self._keep(0)
        await asyncio.gather(*self._unwanted)


def _is_dead(sandbox: Sandbox | None) -> bool:
    return sandbox is not None and sandbox.require_supervisor().connection.closed


def kind_of(config: cri.PodSandboxConfig) -> cri.PodSandboxConfig | None:
    """The part of the config that a pre-created sandbox must match: the namespace options. None for pods that cannot
    use one, because they need another network than the pod network, or other special namespaces."""
    options = config.linux.security_context.namespace_options
    is_special = any(name in config.annotations for name in (extensions.UTS, extensions.IPC, extensions.SHM_SIZE))
    if extensions.wanted_network(config) or options.network == cri.NODE or is_special or has_user_namespace(options):
        return None
    kind = cri.PodSandboxConfig()
    kind.linux.security_context.namespace_options.CopyFrom(options)
    return kind
