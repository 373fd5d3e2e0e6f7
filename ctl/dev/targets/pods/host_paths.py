"""Tells the user where a hostPath volume's data is stored if a rootless cluster cannot create the path itself."""

from collections.abc import Iterable
from pathlib import Path

from knarr.containers.host_paths import describe_substitute
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import template_of, value_at
from knarr.ctl.projects.progress import report_progress


class HostPathNotes:
    """Prints a note for each hostPath that the cluster has replaced with a substitute under ``directory``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._paths: set[str] = set()
        self._reported: set[str] = set()

    def watch(self, documents: Iterable[Document]) -> None:
        """Start tracking the host paths that the workloads and PersistentVolumes in ``documents`` use."""
        for document in documents:
            volumes = value_at(template_of(document), "spec", "volumes")
            for volume in volumes if isinstance(volumes, list) else [document.get("spec")]:
                if path := value_at(volume, "hostPath", "path"):
                    self._paths.add(str(path))

    def poll(self) -> None:
        """Print a note for each tracked host path whose substitute directory has appeared since the last call."""
        for path in sorted(self._paths - self._reported):
            if note := describe_substitute(Path(path), self._directory):
                self._reported.add(path)
                report_progress(note)
