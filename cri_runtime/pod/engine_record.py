"""The file in which the runtime describes the process of its container engine.

``ctl status`` reads it. So does the next runtime, which must stop that process if it still exists.
"""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from knarr.linux import procfs
from knarr.storage.files import replace_file
from knarr.storage.stored_records import from_stored

FILE = "engine.json"
"""The name of the file in the runtime's ``--state`` directory."""


@dataclass
class EngineRecord:
    """The engine's current process, and how its earlier processes have failed."""

    pid: int = 0
    started_ticks: int = 0
    restarts: int = 0
    reason: str = ""
    """A description of the last failure."""
    ended_at: float = 0.0
    """The Unix time of the last failure."""
    starts_at: float = 0.0
    """The Unix time of the next start if the engine keeps failing, and otherwise 0."""

    def is_running(self) -> bool:
        """Return whether the process still exists."""
        try:
            stat = procfs.Stat(self.pid)
        except OSError:
            return False
        return stat.started_ticks == self.started_ticks and not stat.has_exited

    def write(self, state: Path) -> None:
        """Save the record, ignoring write errors, because the engine must be able to start on a full disk."""
        with suppress(OSError):
            replace_file(state / FILE, json.dumps(asdict(self)), durable=False)


def read_engine_record(state: Path) -> EngineRecord:
    """Read the record in the directory ``state``. The result is an empty record if there is no valid one."""
    try:
        return from_stored(EngineRecord, json.loads((state / FILE).read_text()))
    except OSError, ValueError, TypeError:
        return EngineRecord()
