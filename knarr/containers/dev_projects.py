"""Records which Compose projects have pods or volumes in the cluster, because ``ctl dev`` has deployed them.

The records serve programs that cannot ask the API server: the Docker engine, and ``ctl compose`` while the cluster is
stopped. A record is outdated if its namespace was deleted, so it never decides what is changed or deleted.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from knarr.storage.files import replace_file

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
    containers: Mapping[str, str] = {}
    """Maps the names that Compose would give to containers to the names of their services."""


def write_record(state_dir: Path, project_id: str, record: Record) -> None:
    """Record a project, unless the user may not write to the state directory."""
    with suppress(OSError):
        (state_dir / DIRECTORY).mkdir(exist_ok=True)
        replace_file(_path(state_dir, project_id), json.dumps({"version": VERSION, **record._asdict()}), shared=True)


def remove_record(state_dir: Path, project_id: str) -> None:
    """Remove a project's record, if there is one."""
    with suppress(OSError):
        _notice_path(state_dir, project_id).unlink(missing_ok=True)
        _path(state_dir, project_id).unlink()


def claim_notice(state_dir: Path, project_id: str) -> bool:
    """Record that the user is told how a project on pods differs from Docker. Return False if that happened before."""
    path = _notice_path(state_dir, project_id)
    is_first = True
    with suppress(OSError):
        is_first = not path.exists()
        path.parent.mkdir(exist_ok=True)
        path.touch()
    return is_first


def read_records(state_dir: Path) -> list[Record]:
    """Return the records that can be read."""
    records = []
    with suppress(OSError):
        for path in sorted((state_dir / DIRECTORY).glob("*.json")):
            with suppress(OSError, ValueError, KeyError, TypeError):
                stored = json.loads(path.read_bytes())
                name, directory, namespace = (str(stored[field]) for field in ("name", "directory", "namespace"))
                records.append(Record(name, directory, namespace, dict(stored.get("containers", {}))))
    return records


def find_record(state_dir: Path, name: str, directory: Path | None) -> Record | None:
    """Return the record of the project ``name`` that was deployed from ``directory``, if any, or from a parent."""
    for record in read_records(state_dir):
        has_name = name in (record.name, f"{record.name}-{record.namespace}")
        if has_name and (directory is None or directory.is_relative_to(record.directory)):
            return record
    return None


def _path(state_dir: Path, project_id: str) -> Path:
    return state_dir / DIRECTORY / f"{project_id}.json"


def _notice_path(state_dir: Path, project_id: str) -> Path:
    return state_dir / DIRECTORY / f"{project_id}.notice"
