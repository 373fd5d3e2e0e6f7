"""Extension points of the edit loop, used for features such as Skaffold hooks and port forwards."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.watch.index import Change


class Extension:
    """The base class for edit loop extensions. Subclasses wrap a step, and can raise CtlError to make it fail."""

    def classify(self, changes: Sequence[Change]) -> list[Change]:
        """Return the file changes that the loop should handle. A subclass may drop changes or alter their action."""
        return [*changes]

    def building(self, name: str, image: str) -> AbstractContextManager[object]:
        """Wrap the build of a service's image. It runs in the build's thread, where ``sys.stdout`` is the build log."""
        return nullcontext()

    def run_program(self, name: str, image: str, archive: Path) -> None:
        """Build a service with an external builder such as ko, and write the image to ``archive``."""
        raise CtlError(f"{name} cannot be built without its program")

    def syncing(self, name: str, changes: Sequence[Change]) -> AbstractContextManager[object]:
        """Wrap a sync to a service's containers."""
        return nullcontext()

    def deploying(self) -> AbstractContextManager[object]:
        """Wrap a deployment."""
        return nullcontext()

    def poll(self) -> None:
        """Do periodic work. The edit loop calls this each time it has checked the state of the containers."""

    def urls(self) -> Mapping[str, Sequence[str]]:
        """Return additional URLs to display, keyed by workload name."""
        return {}

    def close(self) -> None:
        """Called when the loop stops."""
