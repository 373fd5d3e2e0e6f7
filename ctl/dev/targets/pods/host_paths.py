"""Tells the user where a rootless cluster keeps the data of the hostPath volumes that it may not create."""

from collections.abc import Iterable
from pathlib import Path

from knarr.containers.host_paths import describe_substitute
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import template_of, value_at
from knarr.ctl.projects.progress import report_progress


class HostPathNotes:
    """Prints one note for each of the project's paths, as soon as it has a substitute in ``directory``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._paths: set[str] = set()
        self._reported: set[str] = set()

    def watch(self, documents: Iterable[Document]) -> None:
        """Add the host paths of the workloads and PersistentVolumes in ``documents``."""
        for document in documents:
            volumes = value_at(template_of(document), "spec", "volumes")
            for volume in volumes if isinstance(volumes, list) else [document.get("spec")]:
                if path := value_at(volume, "hostPath", "path"):
                    self._paths.add(str(path))

    def poll(self) -> None:
        """Print the notes that have become due."""
        for path in sorted(self._paths - self._reported):
            if note := describe_substitute(Path(path), self._directory):
                self._reported.add(path)
                report_progress(note)
