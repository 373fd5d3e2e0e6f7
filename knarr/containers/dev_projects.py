"""Reads the records of the Compose projects that knarr 0.10 or earlier has deployed on pods.

A record shows, without a request to the cluster, that a project's data may still be in claims. It is removed when
that data has been moved to the engine (see ``ctl/projects/old_claims/move.py``).
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from knarr.storage.files import remove_durably, replace_file

DIRECTORY = "kubelet/dev-projects"
"""The place of the records in the state directory. They are beside the pods' volumes, and are purged with them."""
PROJECT_LABEL = "knarr.dev/project"
"""The label that ``ctl dev`` puts on everything that it creates. Its value is the project's ID."""
VERSION = 1


class Record(NamedTuple):
    """A Compose project's name, the directory in which ``ctl dev`` ran, and the namespace of the pods."""

    name: str
    directory: str
    namespace: str
    postponed: Sequence[str] | None = None
    """The claims that a move has left out, or None if the project has not been moved."""

    @property
    def engine_name(self) -> str:
        """The project's name on the engine, which has no namespaces."""
        return self.name if self.namespace == "default" else f"{self.name}-{self.namespace}"

    def matches(self, name: str, directory: Path | None) -> bool:
        """Return whether this is the project ``name``, deployed from ``directory`` (if given) or from a parent."""
        return name in (self.name, self.engine_name) and (not directory or directory.is_relative_to(self.directory))


def read_records(state_dir: Path) -> dict[str, Record]:
    """Return the records that can be read, by project ID."""
    records = {}
    with suppress(OSError):
        for path in sorted((state_dir / DIRECTORY).glob("*.json")):
            with suppress(OSError, ValueError, KeyError, TypeError):
                stored = json.loads(path.read_bytes())
                name, directory, namespace = (str(stored[field]) for field in ("name", "directory", "namespace"))
                records[path.stem] = Record(name, directory, namespace, stored.get("postponed"))
    return records


def write_record(state_dir: Path, project_id: str, record: Record) -> None:
    """Record a project durably. Raises OSError."""
    (state_dir / DIRECTORY).mkdir(exist_ok=True)
    replace_file(_path(state_dir, project_id), json.dumps({"version": VERSION, **record._asdict()}), shared=True)


def remove_record(state_dir: Path, project_id: str) -> None:
    """Remove a project's record durably, if there is one. Raises OSError."""
    if project_id in read_records(state_dir):
        remove_durably(_path(state_dir, project_id))


def _path(state_dir: Path, project_id: str) -> Path:
    return state_dir / DIRECTORY / f"{project_id}.json"
