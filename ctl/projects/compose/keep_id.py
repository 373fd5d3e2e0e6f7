"""Finds the services that must use the same rootless user ID mapping (keep-id) because they share volumes."""

import os
from collections.abc import Callable
from pathlib import Path

from knarr.containers import id_sharing
from knarr.containers.id_sharing import Member, Sharing
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project


def peers_annotation(project: Project, name: str, image_of: Callable[[str], str]) -> str:
    """Return an annotation that lists the services whose user ID mapping ``name`` must share, or "".

    These services bind-mount the user's files and are connected to ``name`` by shared volumes. Unselected services are
    included, because they may start later. ``image_of`` returns a service's image.
    """
    if os.getuid() == 0:
        return ""
    services = project.services | project.inactive
    own = _volume_keys(services.pop(name))
    reached = id_sharing.connected(own, {other: _volume_keys(service) for other, service in services.items()})
    peers = []
    for other in sorted(reached):
        if _needs_mapping(services[other]):
            user = services[other].get("user") or ""
            peers.append(Member(other, image_of(other), user, sources=None))
    return Sharing(peers=peers).encode() if peers else ""


def _volume_keys(service: Service) -> set[str]:
    mounts = service.get("volumes", ())
    return {mount["source"] for mount in mounts if mount["type"] == "volume" and mount.get("source")}


def _needs_mapping(service: Service) -> bool:
    if service.get("userns_mode"):  # the engine learns of an explicit mode when the container is created
        return False
    binds = [mount for mount in service.get("volumes", ()) if mount["type"] == "bind"]
    for mount in binds:
        is_read_only = bool(mount.get("read_only"))
        if id_sharing.needs_owner(Path(mount["source"]), is_read_only, os.getuid()):
            return True
    return False
