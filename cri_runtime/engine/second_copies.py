"""Warns Docker clients about a project whose data is still on pods, where knarr 0.10 or earlier ran it."""

from collections.abc import Mapping
from os.path import realpath
from pathlib import Path

from knarr.containers.dev_projects import PROJECT_LABEL, read_records

COMPOSE_PROJECT = "com.docker.compose.project"


def second_copy_warnings(state_dir: Path, labels: Mapping[str, str]) -> list[str]:
    """Return a warning if a new container belongs to a Compose project that has not been moved from pods."""
    directory = labels.get(f"{COMPOSE_PROJECT}.working_dir", "")
    if PROJECT_LABEL in labels or not directory or not directory.isprintable():
        return []
    # docker compose prints this among its progress lines, without calling it a warning.
    return [
        f"Second copy with separate data: the data of the project {record.name} is still on pods. "
        f"To move it to the engine, run 'ctl dev -n {record.namespace}' in {record.directory}"
        for record in read_records(state_dir).values()
        if record.postponed is None and record.matches(labels.get(COMPOSE_PROJECT, ""), Path(realpath(directory)))
    ]
