"""The base of every controller: shared informers, a queue of keys, workers that retry.

A controller is level-triggered. ``sync(key)`` only means that something about an object may have changed; it reads the
current state and does what is missing. It may be called at any time and any number of times, but never twice at once
for the same key.

All controllers share one event loop, so a failure must not spread beyond the object that caused it: exceptions from
``sync`` and from handlers are logged, and a step that uses too much CPU time is aborted (``control.client.watchdog``).
"""

import asyncio
import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet

from knarr.concurrency import clock, progress
from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_labels
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.encode import encode
from knarr.control.client import Client, Informer, WorkQueue, errors
from knarr.control.client.events import EventRecorder
from knarr.control.client.informer import latest
from knarr.control.client.shared_informer import SharedInformer
from knarr.control.client.watchdog import Steps
from knarr.control.controllers.indexers import SelectorIndex
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import OwnerReference

log = logging.getLogger(__name__)


CREATION_CHECK_S = 30.0
"""How long after creating an object a controller checks that the object still exists."""
_current_key = ContextVar[str]("current_key")
"""The key that the current worker is syncing."""

WORKERS = 4
RETRIES_BEFORE_WARNING = 5


class Environment:
    """What all controllers of a process share: the client, one informer per kind, the event recorder and the clock."""

    def __init__(self, client: Client, component: str = "controllers", now: Callable[[], float] = time.time) -> None:
        self.client = client
        self.recorder = EventRecorder(client, component)
        self.now = now
        self.queues: WeakSet[WorkQueue] = WeakSet()
        self._informers: dict[type[ApiObject], Informer[Any]] = {}
        self._running: dict[type[ApiObject], asyncio.Future[None]] = {}
        self._tasks: TaskGroup | None = None

    def informer[T: ApiObject](self, cls: type[T]) -> Informer[T]:
        """Return the shared informer for a kind, creating it if necessary. Every informer has a "namespace" index."""
        if cls not in self._informers:
            self._informers[cls] = SharedInformer(self.client, cls)
            self._informers[cls].add_index("namespace", lambda obj: [obj.metadata.namespace])
            if self._tasks is not None:
                self._start(self._tasks, cls)
        return self._informers[cls]

    def forget(self, cls: type[ApiObject]) -> None:
        """Stop the informer of a kind that no longer exists."""
        self._informers.pop(cls)
        if task := self._running.pop(cls, None):
            task.cancel()

    def _start(self, tasks: TaskGroup, cls: type[ApiObject]) -> None:
        self._running[cls] = tasks.create_task(self._informers[cls].run(), name=f"informer-{cls.__name__}")

    def in_namespace[T: ApiObject](self, cls: type[T], namespace: str) -> list[T]:
        """The objects of a kind in a namespace."""
        return self.informer(cls).by_index("namespace", namespace)

    def services_of_pods(self, add: Callable[[str], None]) -> Callable[[core.Pod | None, core.Pod | None], None]:
        """A pod handler that calls ``add`` with the key of every service that selects the old or the new pod."""
        services = SelectorIndex(self.informer(core.Service), lambda service: from_labels(service.spec.selector))

        def changed(old: core.Pod | None, new: core.Pod | None) -> None:
            for key in sorted(services.keys(old, new)):
                add(key)

        return changed

    async def run(self) -> None:
        """Run informers and recorder until canceled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self.recorder.run(), name="events")
            tasks.create_task(clock.on_jump(self._clock_jumped), name="clock")
            self._tasks = tasks
            for cls in self._informers:
                self._start(tasks, cls)

    def _clock_jumped(self) -> None:
        """Have controllers recompute their delays, such as the time until the next run of a CronJob."""
        for queue in self.queues:
            queue.flush_delayed()

    async def synced(self) -> None:
        """Wait until every informer has completed its initial list."""
        for informer in list(self._informers.values()):
            await informer.synced()


class Controller(ABC):
    """Base of all controllers: subclasses set ``name``, subscribe in ``__init__`` and implement ``sync``."""

    name = "controller"
    workers = WORKERS

    def __init__(self, env: Environment) -> None:
        self.env = env
        self.client = env.client
        self.recorder = env.recorder.named(f"{self.name}-controller")
        self.queue = WorkQueue()
        env.queues.add(self.queue)

    @abstractmethod
    async def sync(self, key: str) -> None:
        """Reconcile the object with the given key. If this raises ApiError, it is retried with backoff."""

    async def create[T: ApiObject](self, obj: T) -> T:
        """Create an object that must keep existing, and sync the current key once more later. Raises ApiError.

        If the object is created and deleted during a gap in the watch, no event reports either of these changes.
        """
        if (key := _current_key.get(None)) is not None:
            self.queue.add_after(key, CREATION_CHECK_S)
        return await self.client.create(obj)

    async def drop_finalizer(self, obj: ApiObject, finalizer: str) -> None:
        """Remove ``finalizer`` from an object that has it. Raises ApiError."""
        if finalizer in obj.metadata.finalizers:
            changed = meta.copy_of(obj)
            changed.metadata.finalizers.remove(finalizer)
            await self.client.update(changed)

    async def adopt(self, owner: ApiObject, obj: ApiObject, finalizers: Iterable[str] = ()) -> None:
        """Make ``owner`` the controller of an orphan, and add ``finalizers`` to the orphan. Raises ApiError.

        The owner is read from the server first, because the garbage collector deletes what a deleted owner adopts.
        """
        try:
            current = await self.client.get(type(owner), owner.metadata.name, owner.metadata.namespace)
        except errors.NotFound:
            current = None
        if current is None or current.metadata.uid != owner.metadata.uid or meta.is_deleting(current):
            raise errors.Conflict(f"{meta.describe(owner)} was deleted, so it cannot adopt {meta.describe(obj)}")
        await self.write_owners(obj, [*obj.metadata.ownerReferences, meta.owner_reference(owner)], finalizers)

    async def write_owners(
        self, obj: ApiObject, owners: Iterable[OwnerReference], finalizers: Iterable[str] = ()
    ) -> None:
        """Replace an object's owner references, and add ``finalizers`` to it.

        The write is conditional on the resourceVersion, because another controller may adopt the object first.
        """
        all_finalizers = list(dict.fromkeys([*obj.metadata.finalizers, *finalizers]))
        version = obj.metadata.resourceVersion
        metadata = {
            "ownerReferences": [encode(owner) for owner in owners],
            "finalizers": all_finalizers,
            "resourceVersion": version,
        }
        try:
            await self.client.patch(
                type(obj), obj.metadata.name, {"metadata": metadata}, namespace=obj.metadata.namespace
            )
        except errors.NotFound:
            log.debug("object was deleted before its owners were written", extra={"object": meta.describe(obj)})

    def enqueue_object(self, old: ApiObject | None, new: ApiObject | None) -> None:
        """An informer handler that queues the changed object itself."""
        self.queue.add(meta.key(latest(old, new)))

    async def run(self) -> None:
        """Process the queue until canceled. The environment must run at the same time."""
        await self.env.synced()
        async with TaskGroup() as tasks:
            for number in range(self.workers):
                tasks.create_task(self._work(), name=f"{self.name}-{number}")

    async def _work(self) -> None:
        while True:
            key = await self.queue.get()
            _current_key.set(key)
            steps = Steps(self.sync(key))
            try:
                with keep_cancellation(), progress.Step(f"the {self.name} controller"):
                    await steps
                self.queue.forget(key)
            except errors.ApiError as err:
                self._retry(key, err)
            except ValueError as err:  # an invalid field that validation accepted
                self._retry(key, errors.Invalid(str(err)))
            except Exception as err:  # a bug that this object triggers
                log.exception("unexpected error in sync, will retry", extra={"controller": self.name, "key": key})
                self._retry(key, errors.InternalError(str(err)))
            finally:
                self.queue.done(key, steps.held_s)

    def _retry(self, key: str, err: errors.ApiError) -> None:
        if errors.is_in_vain(err):
            self.queue.forget(key)
            return
        persistent = self.queue.failures(key) >= RETRIES_BEFORE_WARNING and not isinstance(err, errors.Unavailable)
        log.log(
            logging.WARNING if persistent else logging.DEBUG,
            "sync failed, will retry",
            extra={"controller": self.name, "key": key, "cause": err.message},
        )
        self.queue.add_rate_limited(key)
