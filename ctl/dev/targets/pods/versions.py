"""Tracks which image each service's pods should run, and when the pods must be restarted."""

import os
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field

from knarr.ctl.client.context import Context
from knarr.ctl.dev.targets.pods.snapshot import build_snapshot
from knarr.ctl.dev.targets.pods.templates import Version
from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.origin import image_owner
from knarr.ctl.projects.watch.images import draft_name
from knarr.ctl.projects.watch.loop import Loop
from knarr.ctl.projects.watch.overlay import Entries, Overlay


@dataclass
class _Service:
    version: Version | None = None
    """The version to run, or None if the service has not been deployed yet."""
    snapshot: Entries = field(default_factory=dict)
    """The synced file changes that the current image already contains."""
    restarts: int = 0


class Versions:
    """Tracks the current image and restart count of each built or synced service."""

    def __init__(self, context: Context, loop: Loop, project_id: str) -> None:
        self._context = context
        self._images = loop.images
        self._pinned = loop.pinned
        self._owner = image_owner(project_id)
        self._run_id = os.urandom(8).hex()
        self._services: dict[str, _Service] = defaultdict(_Service)

    def current(self) -> dict[str, Version]:
        """Return the current version of each deployed service, keyed by name."""
        return {name: service.version for name, service in self._services.items() if service.version}

    def snapshot_of(self, name: str) -> Entries:
        """Return the synced file changes that a service's image already contains."""
        return self._services[name].snapshot

    def keep_only(self, names: Collection[str]) -> None:
        """Forget the version of every service that is not in ``names``."""
        for name, service in self._services.items():
            if name not in names:
                service.version = None

    def count_restart(self, name: str) -> None:
        """Record a restart, so that the next deployment replaces a service's pods even if its image is unchanged."""
        self._services[name].restarts += 1

    def update(self, project: Project, name: str, overlay: Overlay, is_synced: bool) -> None:
        """Switch a service to its latest build plus the synced files in ``overlay``. Raises CtlError and OSError."""
        image, entries = self._build_image(project, name, overlay)
        service = self._services[name]
        run_id = self._run_id if is_synced else ""  # pods may have the files of an earlier run
        service.version = Version(image, f"{run_id} {service.restarts}")
        service.snapshot = entries

    def update_synced_image(self, project: Project, name: str, overlay: Overlay) -> None:
        """Build an image with a service's synced files for operators and CronJobs, without replacing running pods.

        Raises CtlError and OSError.
        """
        service = self._services[name]
        if service.version:
            image, _ = self._build_image(project, name, overlay)
            service.version = service.version._replace(synced_image=image)

    def remove_unused_images(self, used: Collection[str]) -> None:
        """Remove the images of earlier builds, unless they are ``used`` or still to be deployed."""
        kept = list(used)
        kept += [image.name for image in self._pinned.values()]
        for version in self.current().values():
            kept += [image for image in (version.image, version.synced_image) if image]
        self._images.remove_pinned(kept)

    def _build_image(self, project: Project, name: str, overlay: Overlay) -> tuple[str, Entries]:
        """Build an image that adds the synced files to a service's latest image, if there are any files to add.

        Return the name of the image to run, and the entries of ``overlay`` that this image already reflects.
        """
        reference = project.image_of(name)
        pinned = self._pinned.get(full_name(reference))
        entries = {target: entry for target, entry in overlay.entries.items() if entry.stamp or entry.is_added}
        if not any(entry.stamp for entry in entries.values()):
            return (pinned.name if pinned else reference), entries
        image = pinned or self._images.find(reference)
        base = image.name if image else reference
        user = image.user if image else ""
        # Without the suffix, this could be the draft name of the service's own build, which may be running.
        draft = draft_name(f"{object_name(project.name)}-{object_name(name)}-synced", self._owner)
        build_snapshot(self._context, base, user, entries, draft)
        return self._images.pin(draft).name, entries
