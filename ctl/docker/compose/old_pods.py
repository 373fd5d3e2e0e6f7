"""Connects the Compose commands to the projects that knarr 0.10 or earlier ran on pods.

Most commands load this module, but it loads the code that moves data only if there is such a project.
"""

import os
from pathlib import Path

from knarr.containers.dev_projects import Record, read_records
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import Client
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import warn
lazy from knarr.ctl.projects.old_claims.move import move_data, require_clear_owner


def find_unmoved(context: Context, client: Client, name: str, directory: Path | None) -> list[Record]:
    """Return the records of a project's copies that are still on pods."""
    records = _records(context, client).values()
    return [record for record in records if record.postponed is None and record.matches(name, directory)]


def warn_about_pods(context: Context, client: Client, name: str, directory: Path | None) -> None:
    """Warn if a project has pods or claims, which the current command does not act on."""
    for record in find_unmoved(context, client, name, directory):
        flag = "" if record.namespace == "default" else f" -n {record.namespace}"
        warn(
            f"an earlier version of knarr ran the project {record.name} on pods, and this command does not act on them "
            f"or on their data. To move it to the engine, run '{suggest('ctl dev')}{flag}' in {record.directory}"
        )


def move_from_pods(context: Context, client: Client, project: Project) -> None:
    """Move a project's data from its old claims, if it has any. Raises CtlError, ApiError."""
    directory = project.directory.resolve()
    for identity, record in _records(context, client).items():
        if not os.path.isdir(record.directory):  # noqa: PTH112 - Path may raise
            require_clear_owner(context, identity, record, directory)
        elif project.name == record.engine_name and (
            directory.is_relative_to(record.directory) or Path(record.directory) == Path.cwd()
        ):
            move_data(context, client, project, identity)
    warn_about_pods(context, client, project.name, directory)  # such as the copies in other namespaces


def _records(context: Context, client: Client) -> dict[str, Record]:
    records = read_records(context.layout.state_dir)
    is_local = records and os.path.realpath(client.path) == os.path.realpath(context.engine_socket)
    return records if is_local else {}
