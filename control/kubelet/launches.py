"""Keeps the start of a container and the stop of its sandbox apart. This module is pure (it does no I/O).

Stopping a sandbox kills its containers without a grace period, so the planner stops the running containers first. But
the planner sees an observation of the runtime, which may lack a container that was being started at the time.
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
        """The number of calls that have finished."""
        self._closed: set[str] = set()

    def is_open(self, sandbox_id: str) -> bool:
        """Return whether a container may still start in the sandbox."""
        return sandbox_id not in self._closed

    @contextmanager
    def track(self) -> Iterator[None]:
        """Record that the block starts a container."""
        self._begun += 1
        try:
            yield
        finally:
            self.finished += 1

    def close(self, sandbox_ids: Iterable[str], observed: int) -> bool:
        """Forbid further starts in the sandboxes, and return whether they may be stopped now.

        ``observed`` is the value that ``finished`` had before the runtime was observed. Any other call may have started
        a container that the observation lacks.
        """
        self._closed.update(sandbox_ids)
        return self._begun == observed
