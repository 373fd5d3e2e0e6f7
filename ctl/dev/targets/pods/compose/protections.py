"""Refuses new Compose settings that restrict access or protect data, if pods cannot enforce them.

A project that is already on pods must keep starting, because its data is there. Its workloads and claims therefore
record the settings that it has been running without, and only other settings are refused. This module is pure (it does
no I/O).
"""

import json
from collections.abc import Mapping, Sequence

from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.compose.security import lost_protections

TOLERATED = "knarr.dev/unenforced-settings"
"""The annotation that lists those settings, as JSON. Objects that knarr 0.9 or earlier has applied lack it."""


def check(project: Project, deployed: Sequence[Mapping[str, str]]) -> str:
    """Raise CtlError if a project has a new setting that pods lack, or else return the value for ``TOLERATED``.

    ``deployed`` holds the annotations of the project's existing workloads and claims.
    """
    lost = lost_protections(project.with_services(project.services | project.inactive))
    records = [annotations[TOLERATED] for annotations in deployed if TOLERATED in annotations]
    is_unrecorded = bool(deployed) and not records
    tolerated = [item for item in lost if is_unrecorded or any(json.dumps(item) in record for record in records)]
    if refused := [item for item in lost_protections(project) if item not in tolerated]:
        fail(
            f"pods cannot enforce these settings, which restrict access or protect data: {'; '.join(refused)}. "
            "Remove them, or run the project with '--run-on engine'"
        )
    return json.dumps(tolerated)
