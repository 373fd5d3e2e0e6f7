"""Races that knarr once had. ``--plant NAME`` puts one back, to show that ordinary runs find it.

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


RACES: dict[str, Callable[[], None]] = {
    "killed-launch": _killed_launch,
    "lost-cancellation": _lost_cancellation,
    "unlocked-remove": _unlocked_remove,
}
