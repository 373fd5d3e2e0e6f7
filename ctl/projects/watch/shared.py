"""Prints notes about the limits of file watching in a directory that is shared with another machine."""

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
    """Tell the user, only once, that files are polled. ``sweep_s`` is how long it takes to check them all."""
    text = f"Polling for changes, because {mount.target} is a shared directory ({mount.filesystem})."
    if sweep_s > NOTABLE_DELAY_S:
        text += (
            f" With this many files, it can take about {math.ceil(sweep_s)} s to notice the first save of a file."
            " To shorten that, add directories to .dockerignore."
        )
    _note_once("polling", text)


def note_bind_mounts(project: Project) -> None:
    """Warn that containers will miss file change events, if a Compose project bind-mounts a shared directory.

    The warning is printed only once.
    """
    _note_mounts(
        [
            (name, Path(mount["source"]))
            for name, service in project.services.items()
            for mount in service.get("volumes", ())
            if mount["type"] == "bind" and "source" in mount
        ],
        f"{POLLING_ADVICE}, or replace the mount with a sync rule under develop.watch",
    )


def note_host_paths(templates: Iterable[tuple[str, Document]]) -> None:
    """Warn that pods will miss file change events, if a hostPath volume is in a shared directory.

    Each item of ``templates`` is the name of a workload and its pod template. The warning is printed only once.
    """
    _note_mounts(
        [
            (name, Path(path))
            for name, template in templates
            for volume in (template.get("spec") or {}).get("volumes") or ()
            if (path := (volume.get("hostPath") or {}).get("path"))
        ],
        POLLING_ADVICE,
    )


def note_local_program(directory: Path) -> None:
    """Warn that a program running outside a container will miss file change events, if ``directory`` is shared.

    The warning is printed only once.
    """
    if find_shared([directory]):
        problem = "if the local program reloads itself, it will miss the saves that you make on the host"
        _note_once("local", f"Note: {problem}, because {directory} is a shared directory. {POLLING_ADVICE}.")


def _note_mounts(mounted: Sequence[tuple[str, Path]], advice: str) -> None:
    shared = find_shared(path for _, path in mounted)
    names = sorted({name for name, path in mounted if path in shared})
    if names:
        _note_once(
            "mounts",
            f"Note: a shared directory is mounted in {', '.join(names)}. A program that reloads itself gets no file "
            f"events there when you save on the host. {advice}.",
        )


def _note_once(topic: str, text: str) -> None:
    if topic not in _noted:
        _noted.add(topic)
        report_progress(text)
