"""Prevents a race between starting a container and stopping its sandbox. This module is pure (it does no I/O).

Stopping a sandbox kills its containers without a grace period, so the planner stops the running containers first. But
the planner works from a snapshot of the runtime, which may miss a container that was being started at the time.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager


class Launches:
    """Tracks one pod's StartContainer calls, and the sandboxes in which no container may start any more.

    Only the call itself is tracked, so that neither an image pull nor a postStart hook delays the deletion of a pod.
    """

    def __init__(self) -> None:
        self._begun = 0
        self.finished = 0
        """The number of StartContainer calls that have finished, whether or not they succeeded."""
        self._closed: set[str] = set()

    def is_open(self, sandbox_id: str) -> bool:
        """Return whether a container may still start in the sandbox."""
        return sandbox_id not in self._closed

    @contextmanager
    def track(self) -> Iterator[None]:
        """Count the ``with`` block as a StartContainer call in progress."""
        self._begun += 1
        try:
            yield
        finally:
            self.finished += 1

    def close(self, sandbox_ids: Iterable[str], observed: int) -> bool:
        """Forbid new container starts in the sandboxes, and return whether the sandboxes may be stopped now.

        ``observed`` is the value of ``finished`` from just before the runtime's state was read. A call that had not
        finished by then may have started a container that the caller does not know about.
        """
        self._closed.update(sandbox_ids)
        return self._begun == observed
