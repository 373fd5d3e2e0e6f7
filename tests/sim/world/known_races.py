"""Races that knarr once had, or that the simulation once missed. ``--plant NAME`` shows that ordinary runs find one.

Each function patches the product for the rest of its process, and imports what it patches itself.
"""

from collections.abc import Callable


def _unlocked_remove() -> None:
    """Let ``docker rm`` check that the container is stopped before it has taken the container's lock."""
    from knarr.cri_runtime.engine.containers.lifecycle import Lifecycle

    remove = Lifecycle._remove_for_user

    async def remove_after_early_check(self, container, force, with_volumes):
        is_stopped = not (container.is_running or container.is_restarting)
        await remove(self, container, force or is_stopped, with_volumes)

    Lifecycle._remove_for_user = remove_after_early_check


def _lost_cancellation() -> None:
    """Let a controller write its status in a ``finally`` block, whose error replaces the worker's cancellation."""
    from contextlib import asynccontextmanager, nullcontext

    from knarr.control.controllers import controller
    from knarr.control.controllers.jobs import job
    from knarr.control.controllers.workloads import daemonset, statefulset

    @asynccontextmanager
    async def always_followed_by(report):
        try:
            yield
        finally:
            await report()

    controller.keep_cancellation = nullcontext
    job.followed_by = daemonset.followed_by = statefulset.followed_by = always_followed_by


def _killed_launch() -> None:
    """Let the kubelet stop a sandbox while one of its containers is starting."""
    from knarr.control.kubelet.launches import Launches

    Launches.close = lambda self, sandbox_ids, observed: True


def _silent_call_off() -> None:
    """Let the engine cancel a pending restart without waking the clients that wait for the container."""
    from knarr.cri_runtime.engine.containers.lifecycle import Lifecycle

    async def call_off(self, container):
        self._forget_restart(container)
        if container.is_restarting:
            container.state.status = "exited"
        await container.commit_state()

    Lifecycle._call_off_restart = call_off


def _stale_prune() -> None:
    """Let a prune remove a volume that a container began to use while the volume's size was measured."""
    from copy import copy

    from knarr.cri_runtime.engine.volumes import Volumes

    prune = Volumes.prune

    async def prune_without_second_check(self, filters, with_named):
        without_users = copy(self)
        without_users._table = {}
        pruner = copy(self)
        pruner.remove = without_users.remove
        return await prune(pruner, filters, with_named)

    Volumes.prune = prune_without_second_check


def _adoption_by_name() -> None:
    """Let a deleted owner adopt an orphan if another object now has the owner's name."""
    from knarr.control.api import errors, meta
    from knarr.control.controllers.controller import Controller

    async def adopt(self, owner, obj, finalizers=()):
        try:
            current = await self.client.get(type(owner), owner.metadata.name, owner.metadata.namespace)
        except errors.NotFound:
            current = None
        if current is None or meta.is_deleting(current):
            raise errors.Conflict("the owner was deleted")
        await self.write_owners(obj, [*obj.metadata.ownerReferences, meta.owner_reference(owner)], finalizers)

    Controller.adopt = adopt


def _forgotten_status() -> None:
    """Let a pod's worker go on sleeping after it has failed to write the pod's status."""
    from knarr.control.kubelet.status_writer import StatusWriter

    StatusWriter._wake_after = lambda self, delay_s: None


def _unlocked_close() -> None:
    """Let the kubelet unmount a pod's volumes without waiting for an update that is in progress."""
    from knarr.control.kubelet.pod_volumes import PodVolumes

    async def close(self):
        self._is_closed = True
        self._subject.volume_paths.clear()

    PodVolumes.close = close


RACES: dict[str, Callable[[], None]] = {
    "adoption-by-name": _adoption_by_name,
    "forgotten-status": _forgotten_status,
    "killed-launch": _killed_launch,
    "lost-cancellation": _lost_cancellation,
    "silent-call-off": _silent_call_off,
    "stale-prune": _stale_prune,
    "unlocked-close": _unlocked_close,
    "unlocked-remove": _unlocked_remove,
}
