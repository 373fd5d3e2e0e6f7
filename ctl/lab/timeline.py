"""Logs what was done to the lab's machines, in a JSON Lines file."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from knarr.storage.stored_records import from_stored

STARTED = "MachineStarted"
KILLED = "MachineKilled"
PAUSED = "MachinePaused"
RESUMED = "MachineResumed"
CUT = "LinkCut"
HEALED = "LinkHealed"
WARNING_REASONS = frozenset({KILLED, PAUSED, CUT})


@dataclass(frozen=True)
class Entry:
    """One event in the lab's timeline. ``at`` is a Unix timestamp, and ``what`` is a reason such as "LinkCut"."""

    at: float
    what: str
    machine: str
    message: str


def path_of(directory: Path) -> Path:
    """The file with the timeline of the lab in ``directory``."""
    return directory / "events.jsonl"


def add(directory: Path, entry: Entry) -> None:
    """Append an entry to the timeline of the lab in ``directory``."""
    with path_of(directory).open("a") as file:
        file.write(json.dumps(asdict(entry)) + "\n")


def read(directory: Path) -> list[Entry]:
    """All entries, the oldest first."""
    try:
        lines = path_of(directory).read_text().splitlines()
    except FileNotFoundError:
        return []
    return [from_stored(Entry, json.loads(line)) for line in lines]
