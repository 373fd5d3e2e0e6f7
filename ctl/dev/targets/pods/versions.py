"""Decides which image the pods of each service run, and when they must be replaced although it stays the same."""

import os
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field

from knarr.ctl.client.context import Context
from knarr.ctl.dev.targets.origin import image_owner
from knarr.ctl.dev.targets.pods.snapshot import build_snapshot
from knarr.ctl.dev.targets.pods.templates import Version
from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.watch.images import draft_name
from knarr.ctl.projects.watch.loop import Loop
from knarr.ctl.projects.watch.overlay import Entries, Overlay, copied


@dataclass
class _Service:
    """``version`` is None until its first deployment. ``snapshot`` is what that image has of its overlay."""

    version: Version | None = None
    snapshot: Entries = field(default_factory=dict)
    restarts: int = 0


class Versions:
    """The version of each service that is built or synced."""

    def __init__(self, context: Context, loop: Loop, project_id: str) -> None:
        self._context, self._images, self._pinned = context, loop.images, loop.pinned
        self._owner = image_owner(project_id)
        self._run_id = os.urandom(8).hex()
        self._services: dict[str, _Service] = defaultdict(_Service)

    def current(self) -> dict[str, Version]:
        """By service."""
        return {name: service.version for name, service in self._services.items() if service.version}

    def snapshot_of(self, name: str) -> Entries:
        """What the image of a service has of its overlay."""
        return self._services[name].snapshot

    def keep_only(self, names: Collection[str]) -> None:
        """Forget the versions of all other services."""
        for name, service in self._services.items():
            if name not in names:
                service.version = None

    def count_restart(self, name: str) -> None:
        """Make the next version of a service replace its pods, even if it has the same image."""
        self._services[name].restarts += 1

    def update(self, project: Project, name: str, overlay: Overlay, is_synced: bool) -> None:
        """Give a service its latest build, with the files of ``overlay``. Raises CtlError, OSError."""
        image, entries = self._build_image(project, name, overlay)
        service = self._services[name]
        run_id = self._run_id if is_synced else ""  # pods may have the files of an earlier run
        service.version = Version(image, f"{run_id} {service.restarts}")
        service.snapshot = entries

    def update_synced_image(self, project: Project, name: str, overlay: Overlay) -> None:
        """Give a service's version an image with its synced files, without replacing its pods. Raises as ``update``."""
        service = self._services[name]
        if service.version:
            image, _ = self._build_image(project, name, overlay)
            service.version = service.version._replace(synced_image=image)

    def remove_unused_images(self, used: Collection[str]) -> None:
        """Remove the images of earlier builds, unless they are ``used`` or still to be deployed."""
        built = [image.name for image in self._pinned.values()]
        current = [image for item in self.current().values() for image in (item.image, item.synced_image) if image]
        self._images.remove_pinned([*used, *built, *current])

    def _build_image(self, project: Project, name: str, overlay: Overlay) -> tuple[str, Entries]:
        """The name of the latest build with the files of ``overlay``, and the entries that it has."""
        reference = project.image_of(name)
        pinned = self._pinned.get(full_name(reference))
        entries = {target: entry for target, entry in overlay.entries.items() if entry.stamp or entry.is_added}
        if not copied(entries):
            return pinned.name if pinned else reference, entries
        image = pinned or self._images.find(reference)
        base, user = (image.name, image.user) if image else (reference, "")
        draft = draft_name(f"{object_name(project.name)}-{object_name(name)}", self._owner)
        build_snapshot(self._context, base, user, entries, draft)
        return self._images.pin(draft).name, entries
