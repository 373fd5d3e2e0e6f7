"""The journal of containers that are being created or removed, which makes both operations atomic.

| step | creation | removal |
| --- | --- | --- |
| 1 | write the entry | write the entry |
| 2 | create volumes, directory and attempt | remove attempts, directory and volumes |
| 3 | clear the entry durably, and respond | clear the entry, and respond |

An engine that finds an entry at startup removes the container, which rolls back a creation or completes a removal. It
removes no other container, even one that looks incomplete, because a container with a damaged record looks the same.
"""

from dataclasses import asdict, dataclass
from pathlib import Path

from knarr.cri_runtime.engine import stored
from knarr.storage.files import make_directory, remove_durably, replace_file
from knarr.storage.stored_records import from_stored


@dataclass(frozen=True)
class JournalEntry:
    """The information that is needed to remove a container."""

    volumes: list[str]
    """The anonymous volumes to remove together with the container."""
    started_at: int = 0
    """The container's start time when this entry was written.

    If the container started again later, an older release that ignores the journal kept using it, so the container must
    not be removed.
    """


class Journal:
    """Records unfinished container creations and removals, with one file per container.

    Methods do blocking I/O and may raise OSError.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def __contains__(self, id: str) -> bool:
        return self._path(id).exists()

    def add(self, id: str, entry: JournalEntry) -> None:
        """Write the entry of a container durably."""
        make_directory(self._directory, 0o700, 0o700)
        replace_file(self._path(id), stored.encode(asdict(entry)), 0o600)

    def commit(self, id: str) -> None:
        """Durably clear the entry of a container that is complete and must be kept."""
        remove_durably(self._path(id))

    def clear(self, id: str) -> None:
        """Clear the entry of a removed container. It is harmless if the entry reappears after a power failure."""
        self._path(id).unlink(missing_ok=True)

    def load(self) -> dict[str, JournalEntry]:
        """Return all journal entries by container ID, and delete damaged entries. Raises UnsupportedVersion."""
        entries = {}
        for path in list(self._directory.glob("*")):
            try:
                if path.suffix != ".json":
                    raise ValueError("a temporary file")
                entries[path.stem] = from_stored(JournalEntry, stored.read(path))
            except stored.DAMAGED:
                path.unlink()
        return entries

    def _path(self, id: str) -> Path:
        return self._directory / f"{id}.json"
