"""The base class of controllers that adopt, release, create and delete pods.

Requests that the cache does not reflect yet are tracked as expectations (see ``expectations.py``).
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from typing import Any

from knarr.concurrency.tasks import outcomes, run_all
from knarr.concurrency.unraised import pick_first
from knarr.control.api import meta
from knarr.control.api.errors import NAMESPACE_TERMINATING
from knarr.control.api.meta import ApiObject
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.indexers import SelectorIndex, list_claimable
from knarr.control.controllers.workloads.expectations import TIMEOUT_S, Expectations
from knarr.control.controllers.workloads.ownership import Claim, Owner, selector_of, slow_start_batches
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


@asynccontextmanager
async def followed_by(report: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Call ``report`` after the ``with`` block to write a workload's status, even if the block raises an error.

    Unlike ``finally``, this skips the call after a cancellation, because this process is then no longer the leader.
    """
    try:
        yield
    except Exception:
        await report()
        raise
    await report()


class PodOwner(Controller):
    """Base of the controllers whose objects own pods. Subclasses set ``kind`` and implement ``sync``."""

    kind: type[Any]
    finalizers: Sequence[str] = ()
    """The finalizers to add to every adopted pod."""

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.owners = env.informer(self.kind)
        self.pods = env.informer(core.Pod)
        self.expectations = Expectations()
        self._selectors = SelectorIndex(self.owners, selector_of)
        self.owners.add_handler(self._owner_changed)
        self.pods.add_handler(self._pod_changed)

    def settled(self, key: str) -> bool:
        """Return whether the cache reflects all pod creations and deletions requested for the owner ``key``."""
        now = self.env.now()
        is_satisfied = self.expectations.is_satisfied(key, now)
        if not is_satisfied:
            self.queue.add_after(key, self.expectations.expires_at(key) - now)  # in case the event never comes
        return is_satisfied

    def pods_for(self, owner: Owner) -> list[core.Pod]:
        """The pods that ``owner`` controls, or may adopt."""
        return list_claimable(self.pods, owner, selector_of(owner))

    # -- API writes ----------------------------------------------------------------------------------------------

    async def claim(self, owner: Owner, claim: Claim) -> None:
        """Write the owner references of adopted and released pods. Raises ApiError."""
        for pod in claim.adopt:
            await self.adopt(owner, pod, self.finalizers)
        for pod in claim.release:
            await self.write_owners(pod, [o for o in pod.metadata.ownerReferences if o.uid != owner.metadata.uid])

    async def change(self, owner: Owner, create: Sequence[core.Pod], delete: Collection[core.Pod]) -> None:
        """Create and delete pods of ``owner``. Tries all of them, then raises the first ApiError."""
        if not create and not delete:
            return
        key = meta.key(owner)
        current = self.owners.get(key)
        if current is None or current.metadata.uid != owner.metadata.uid:
            return  # it was deleted during this sync, and the next owner of its name would inherit the expectations
        self.expectations.expect(key, len(create), [pod.metadata.uid for pod in delete], self.env.now())
        self.queue.add_after(key, TIMEOUT_S)
        deletions = (self._delete(key, owner, pod) for pod in delete)
        await run_all(self._create(key, owner, create), *deletions)

    async def _create(self, key: str, owner: Owner, pods: Sequence[core.Pod]) -> None:
        started = 0
        for size in slow_start_batches(len(pods)):
            batch = pods[started : started + size]
            started += size
            results = await outcomes([self.client.create(pod) for pod in batch])
            failures = [err for err in results if isinstance(err, BaseException)]
            for pod in results:
                if not isinstance(pod, BaseException):
                    self.recorder.normal(owner, "SuccessfulCreate", f"Created pod: {pod.metadata.name}")
            if failures:
                self.expectations.created(key, len(failures) + len(pods) - started)
                failure = pick_first(failures)
                if _is_namespace_terminating(failure):
                    return  # the owner is about to be deleted too
                self.recorder.warning(owner, "FailedCreate", f"Error creating: {failure}")
                raise failure

    async def _delete(self, key: str, owner: Owner, pod: core.Pod) -> None:
        uid = pod.metadata.uid
        name = pod.metadata.name
        try:
            await self.client.delete(core.Pod, name, namespace=pod.metadata.namespace, uid=uid)
        except errors.NotFound, errors.Conflict:
            self.expectations.deleted(key, uid)
        except errors.ApiError as err:
            self.expectations.deleted(key, uid)
            self.recorder.warning(owner, "FailedDelete", f"Error deleting: {err.message}")
            raise
        else:
            self.recorder.normal(owner, "SuccessfulDelete", f"Deleted pod: {name}")

    # -- event handlers ------------------------------------------------------------------------------------------

    def _owner_changed(self, old: Owner | None, new: Owner | None) -> None:
        if old is not None and new is None:
            self.expectations.forget(meta.key(old))
        self.enqueue_object(old, new)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        pod = new if new is not None else old
        assert pod is not None
        gone = new is None or (meta.is_deleting(new) and (old is None or not meta.is_deleting(old)))
        keys = {key for seen in (old, new) if seen is not None for key in self.owner_keys(seen)}
        if gone and meta.controller_of(pod) is None:  # it may have become an orphan while its owner was deleting it
            keys.update(self.expectations.awaiting_deletion(pod.metadata.uid))
        for key in keys:
            if gone:
                self.expectations.deleted(key, pod.metadata.uid)
            elif old is None:
                self.expectations.created(key)
            self.queue.add(key)
        if new is not None and meta.controller_of(new) is None and not meta.is_deleting(new):
            self._orphan_changed(new)

    def owner_keys(self, obj: ApiObject) -> list[str]:
        """Return a list with the key of the workload that controls ``obj``, or [] if it is not managed here."""
        controller = meta.controller_of(obj)
        if controller is None or controller.kind != self.kind.DESCRIPTOR.name:
            return []
        key = f"{obj.metadata.namespace}/{controller.name}"
        owner = self.owners.get(key)
        return [key] if owner is not None and owner.metadata.uid == controller.uid else []

    def _orphan_changed(self, pod: core.Pod) -> None:
        """Queue every owner whose selector matches an orphaned pod, so that the pod can be adopted."""
        for key in sorted(self._selectors.keys(pod)):
            self.queue.add(key)


def _is_namespace_terminating(error: BaseException) -> bool:
    causes = error.details.causes if isinstance(error, errors.Forbidden) else ()
    return any(cause.reason == NAMESPACE_TERMINATING for cause in causes)
