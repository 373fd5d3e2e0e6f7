"""The last log lines of Docker containers that have exited, for the reports of failed tests.

The engine of a test run saves them, because test libraries remove a container before its test is reported.
"""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from knarr.storage.stored_records import from_stored

DIRECTORY = ".scratch-exits"
"""The subdirectory of a state directory with a file for each container. The engine writes them only if it exists."""
FORMAT_VERSION = 1


@dataclass(frozen=True)
class ExitRecord:
    """The most recent exit of a container."""

    id: str
    name: str
    image: str
    exit_code: int
    finished_ns: int
    log: str

    def encode(self) -> str:
        """Return the content of the record's file."""
        return json.dumps({"version": FORMAT_VERSION, **asdict(self)})


def read_exits(state_dir: Path) -> list[ExitRecord]:
    """Return the records in a state directory, oldest first."""
    records = []
    for path in (state_dir / DIRECTORY).glob("*.json"):
        with suppress(OSError, ValueError, TypeError):
            records.append(from_stored(ExitRecord, json.loads(path.read_bytes())))
    return sorted(records, key=lambda record: record.finished_ns)
