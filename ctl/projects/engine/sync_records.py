"""Records which files have been synced into a container, so that a later run can correct exactly those files.

A container's record is a file in the engine's directory for that container, and is removed together with it. Each sync
appends a line of JSON, so the cost of a sync does not depend on the number of files that were synced earlier.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from knarr.ctl.local.state.layout import Layout
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.index import Stamp
from knarr.ctl.projects.watch.overlay import Entries, Entry

VERSION = 1
UNFINISHED = Stamp(0)
"""The stamp of a file whose sync has failed or was interrupted. It equals the stamp of no real file."""


class SyncRecord:
    """The synced files of one container. ``directory`` is the project's directory, which may move between runs."""

    def __init__(self, layout: Layout, container_id: str, directory: Path) -> None:
        self._path = layout.containers / container_id / "synced.jsonl"
        self._directory = directory.resolve()

    def read(self) -> dict[str, Entry]:
        """Return the last change that was synced to each path. Damaged lines are skipped."""
        entries: dict[str, Entry] = {}
        with suppress(OSError):
            for line in self._path.read_bytes().splitlines():
                with suppress(ValueError, LookupError, TypeError, AttributeError):
                    entries |= self._decode(json.loads(line))
        return entries

    @contextmanager
    def adding(self, entries: Entries) -> Iterator[None]:
        """Record ``entries`` as unfinished, and then as synced if the block succeeds."""
        self._append({target: replace(entry, stamp=UNFINISHED) for target, entry in entries.items()})
        yield
        self._append(entries)

    def _append(self, entries: Entries) -> None:
        fields = {target: vars(entry) for target, entry in entries.items()}
        line = json.dumps({"version": VERSION, "directory": self._directory, "entries": fields}, default=str)
        try:
            with self._path.open("a") as file:
                file.write(f"\n{line}")  # the previous line may have been cut short
        except FileNotFoundError:  # the container was removed
            pass
        except OSError as err:
            warn(f"cannot record the synced files, so a later run will not correct them: {err.strerror}")

    def _decode(self, stored: Any) -> Entries:
        if stored["version"] != VERSION:
            return {}

        def moved(text: str) -> Path:
            path = Path(text)
            is_inside = path.is_relative_to(stored["directory"])
            return self._directory / path.relative_to(stored["directory"]) if is_inside else path

        return {
            target: Entry(
                moved(fields["source"]),
                Stamp(*fields["stamp"]) if fields["stamp"] else None,
                fields["is_directory"],
                fields["root"],
                fields["is_in_image"],
                fields["is_added"],
                fields["new_parents"],
                moved(fields["root_source"]) if fields["root_source"] else None,
            )
            for target, fields in stored["entries"].items()
        }
