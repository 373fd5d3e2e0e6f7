"""Records what ``ctl setup`` has created, so that ``--undo`` removes that and nothing else.

An entry is written before the thing that it describes, and deleted after it, so that both commands survive a crash.
"""

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal, NamedTuple

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.local_https import user_directory
from knarr.storage.files import make_directory, replace_file

VERSION = 1


class Entry(NamedTuple):
    """Something that ``ctl setup`` has created."""

    kind: Literal["directory", "script", "link", "context", "config", "selection"]
    """A ``config`` is Docker's config.json, and a ``selection`` is the current context in that file."""
    path: str
    socket: str = ""
    """The engine that a link or a context leads to."""


class Record:
    """The entries in the order of their creation. The methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.entries: list[Entry] = []
        try:
            stored = json.loads(path.read_bytes())
            if stored["version"] > VERSION:
                raise CtlError(f"a newer version of knarr has written {path}: upgrade knarr")
            self.entries = [Entry(item["kind"], item["path"], item["socket"]) for item in stored["entries"]]
        except FileNotFoundError:
            pass
        except (ValueError, LookupError, TypeError) as err:
            raise CtlError(f"cannot read {path} ({err}): delete it, and remove Docker's context by hand") from err

    def add(self, entry: Entry) -> None:
        """Record something that is about to be created, and create the directories that it needs."""
        parent = Path(entry.path).parent
        if not parent.exists():
            self.add(Entry("directory", str(parent)))
            parent.mkdir()
        if entry not in self.entries:
            self.entries.append(entry)
            self._save()

    def drop(self, entry: Entry) -> None:
        """Forget something that has been removed."""
        self.entries.remove(entry)
        self._save()

    def _save(self) -> None:
        if self.entries:
            stored = {"version": VERSION, "entries": [entry._asdict() for entry in self.entries]}
            replace_file(self._path, json.dumps(stored, indent=2) + "\n", 0o600)
        else:
            self._path.unlink(missing_ok=True)


@contextmanager
def locked_record() -> Iterator[Record]:
    """Read the user's record, and keep other commands from changing it. Raises OSError and CtlError."""
    directory = user_directory().parent
    make_directory(directory, 0o700, 0o700)
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield Record(directory / "setup.json")
    finally:
        os.close(fd)
