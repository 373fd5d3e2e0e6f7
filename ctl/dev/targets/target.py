"""Defines the interface of a deployment target, which is either pods or the Compose engine."""

from collections.abc import Collection
from typing import Protocol

from knarr.ctl.dev.targets.logs import ServiceLogs
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.projects.watch import loop
from knarr.ctl.projects.watch.extension import Extension


class Target(loop.Target, Protocol):
    """A place where ``ctl dev`` runs an application, either on pods or on the Compose engine.

    ``load`` creates a plan, and the other methods bring the containers in line with that plan. All methods are called
    from the edit loop's thread.
    """

    logs: ServiceLogs
    extension: Extension
    """The target's hooks into the build, sync and deploy steps of the edit loop."""

    @property
    def is_deployed(self) -> bool:
        """Whether this run has deployed anything."""

    def statuses(self) -> list[ServiceStatus]:
        """Return each service's status, without build information. The caller must not modify the results."""

    def intercept_arguments(self, name: str) -> list[str]:
        """Return the ``ctl intercept`` arguments for a service, or an empty list if it is not deployed yet."""

    def restart(self, overlays: loop.Overlays, names: Collection[str]) -> None:
        """Restart these services. Raises NeedsRebuild."""

    def retry(self, names: Collection[str]) -> None:
        """Start the named services again if they have failed and are not retried automatically."""

    def remove_unused_images(self) -> None:
        """Remove old image builds that are known to be unused."""

    def leave(self, overlays: loop.Overlays) -> None:
        """Finish the steps in progress after the loop has stopped.

        The application keeps running.
        """
