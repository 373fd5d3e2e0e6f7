"""Tells Docker clients about the projects that ``ctl dev`` has deployed on pods, which those clients cannot see."""

from collections.abc import Mapping
from os.path import realpath
from pathlib import Path

from knarr.containers.dev_projects import PROJECT_LABEL, find_record, read_records

COMPOSE_PROJECT = "com.docker.compose.project"


def second_copy_warnings(state_dir: Path, labels: Mapping[str, str]) -> list[str]:
    """Return a warning if a new container belongs to a Compose project that ``ctl dev`` already runs as pods."""
    directory = labels.get(f"{COMPOSE_PROJECT}.working_dir", "")
    if PROJECT_LABEL in labels or not directory or not directory.isprintable():
        return []
    record = find_record(state_dir, labels.get(COMPOSE_PROJECT, ""), Path(realpath(directory)))
    if not record:
        return []
    # docker compose prints this among its progress lines, without calling it a warning.
    return [
        f"Second copy with separate data: 'ctl dev' has deployed the project {record.name} on pods, "
        f"in the namespace {record.namespace}. To work with those pods, use 'ctl compose'"
    ]


def missing_container_advice(state_dir: Path, name: str) -> str:
    """Return advice on reaching the pods that ``ctl dev`` runs instead of the container ``name``, or "" if none."""
    return ". ".join(
        f"'ctl dev' has deployed it as a pod, so use a command such as 'ctl compose exec {service}' "
        f"in {record.directory}"
        for record in read_records(state_dir)
        if (service := record.containers.get(name))
    )
