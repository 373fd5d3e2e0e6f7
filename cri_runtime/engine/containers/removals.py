"""Deletes a container's sandboxes, files and anonymous volumes. ``lifecycle.py`` decides when that is allowed."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.engine.containers.attempts import Attempts
from knarr.cri_runtime.engine.containers.journal import Journal, JournalEntry
from knarr.cri_runtime.engine.containers.tmpfs import discard_tmpfs, unmount_tmpfs
from knarr.cri_runtime.engine.containers.transitions import Observer, Transitions
from knarr.cri_runtime.engine.errors import Conflict, NotFound
from knarr.cri_runtime.engine.model.record import Container, Mount
from knarr.cri_runtime.engine.retries import Retries
from knarr.linux.directories import remove_tree


class Removals:
    """Removes stopped containers. A removal that fails halfway is completed by a retry, or by the next engine.

    Callers must hold the container's lock. Methods raise EngineError, CallFailed, OSError.
    """

    def __init__(
        self,
        pending: Journal,
        attempts: Attempts,
        transitions: Transitions,
        retries: Retries,
        observers: Sequence[Observer],
    ) -> None:
        self._pending = pending
        self._attempts = attempts
        self._transitions = transitions
        self._retries = retries
        self._observers = observers
        self.unfinished: dict[Container, JournalEntry] = {}
        """The removals that are in progress, or that have failed halfway."""

    def has_begun(self, container: Container) -> bool:
        """Return whether this engine or an earlier one has begun to remove a container."""
        return container in self.unfinished or container.id in self._pending

    async def remove(self, container: Container, with_volumes: bool) -> None:
        """Record a container's removal in the journal, and then carry it out."""
        entry = JournalEntry(anonymous_volumes(container.mounts) if with_volumes else [], container.state.started_at)
        with suppress(OSError):  # a full disk must not prevent the removal that frees it
            await container.on_disk(self._pending.add, container.id, entry)
        await self.complete(container, entry)

    async def complete(self, container: Container, entry: JournalEntry) -> None:
        """Carry out the removal that a journal entry describes."""
        self.unfinished[container] = entry
        with self._retries.after_failure(container):
            await self._attempts.remove_all(container)
        del self.unfinished[container]
        with self._transitions.removal(container):
            for observer in self._observers:
                observer.removed(container)
            await container.on_disk(_remove_directory, container.directory)
            await self._finish(container.id, entry)

    async def remove_remains(self, directory: Path, entry: JournalEntry) -> None:
        """Finish removing a container that has no sandbox. ``directory`` is named after the container's ID."""
        await in_thread(_remove_directory, directory)
        await self._finish(directory.name, entry)

    async def _finish(self, id: str, entry: JournalEntry) -> None:
        for name in entry.volumes:
            with suppress(Conflict, NotFound):  # another container uses the volume, or it is already gone
                await self._attempts.volumes.remove(name)
        self._pending.clear(id)


def anonymous_volumes(mounts: Iterable[Mount]) -> list[str]:
    """The names of the volumes that ``docker rm -v`` removes."""
    return [mount.name for mount in mounts if mount.kind == "volume" and not mount.is_kept]


def _remove_directory(directory: Path) -> None:
    """Remove a container's directory, including any mounts that a killed engine left in it. Blocks."""
    unmount_tmpfs(directory)
    discard_tmpfs(directory)
    remove_tree(directory)
