"""What a project can add to the steps of the edit loop, such as commands on the host and port forwards."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.watch.files import Change


class Extension:
    """Adds nothing. A subclass wraps a step in a context manager, and raises CtlError to fail that step."""

    def classify(self, changes: Sequence[Change]) -> list[Change]:
        """The changes that the loop should handle. Some may be dropped, or get another rule."""
        return [*changes]

    def building(self, name: str, image: str) -> AbstractContextManager[object]:
        """Wrap the build of a service's image. It runs in the build's thread, where ``sys.stdout`` is the build log."""
        return nullcontext()

    def run_program(self, name: str, image: str, archive: Path) -> None:
        """Build a service whose build names a ``program``, as ``image`` in ``archive``. It runs within ``building``."""
        raise CtlError(f"{name} cannot be built without its program")

    def syncing(self, name: str, changes: Sequence[Change]) -> AbstractContextManager[object]:
        """Wrap a sync to a service's containers."""
        return nullcontext()

    def deploying(self) -> AbstractContextManager[object]:
        """Wrap a deployment."""
        return nullcontext()

    def poll(self) -> None:
        """Called after each poll of the target."""

    def urls(self) -> Mapping[str, Sequence[str]]:
        """Additional URLs, by the name of the workload that serves them."""
        return {}

    def close(self) -> None:
        """Called when the loop stops."""
