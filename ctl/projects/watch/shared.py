"""Tells the user what is different about a project in a directory that is shared with another machine."""

import math
from collections.abc import Iterable, Sequence
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import report_progress
from knarr.linux.procfs import Mount
from knarr.linux.shared_directories import find_shared

NOTABLE_DELAY_S = 2.0
POLLING_ADVICE = "Turn on its polling, for example with CHOKIDAR_USEPOLLING=true or WATCHFILES_FORCE_POLLING=true"

_noted: set[str] = set()
"""The topics of the notes that this process has printed."""


def note_polling(mount: Mount, sweep_s: float) -> None:
    """Say once that files are polled. ``sweep_s`` is the time that it takes to check all of them."""
    text = f"Polling for changes, because {mount.target} is a shared directory ({mount.filesystem})."
    if sweep_s > NOTABLE_DELAY_S:
        text += (
            f" With this many files, it can take about {math.ceil(sweep_s)} s to notice the first save of a file."
            " To shorten that, add directories to .dockerignore."
        )
    _note_once("polling", text)


def note_bind_mounts(project: Project) -> None:
    """Say once that programs get no file events in the project's bind mounts, if any of them is shared."""
    _note_mounts(
        [
            (name, Path(mount["source"]))
            for name, service in project.services.items()
            for mount in service.get("volumes", ())
            if mount["type"] == "bind" and "source" in mount
        ]
    )


def note_host_paths(templates: Iterable[tuple[str, Document]]) -> None:
    """Do the same as ``note_bind_mounts`` for the hostPath volumes of (workload name, pod template) pairs."""
    _note_mounts(
        [
            (name, Path(path))
            for name, template in templates
            for volume in (template.get("spec") or {}).get("volumes") or ()
            if (path := (volume.get("hostPath") or {}).get("path"))
        ]
    )


def note_local_program(directory: Path) -> None:
    """Say once that a program that runs outside a container gets no file events either, if ``directory`` is shared."""
    if find_shared([directory]):
        problem = "if the local program reloads itself, it will miss the saves that you make on the host"
        _note_once("local", f"Note: {problem}, because {directory} is a shared directory. {POLLING_ADVICE}.")


def _note_mounts(mounted: Sequence[tuple[str, Path]]) -> None:
    shared = find_shared(path for _, path in mounted)
    names = sorted({name for name, path in mounted if path in shared})
    if names:
        _note_once(
            "mounts",
            f"Note: a shared directory is mounted in {', '.join(names)}. A program that reloads itself gets no file "
            f"events there when you save on the host. {POLLING_ADVICE}, or replace the mount with a sync rule under "
            "develop.watch.",
        )


def _note_once(topic: str, text: str) -> None:
    if topic not in _noted:
        _noted.add(topic)
        report_progress(text)
