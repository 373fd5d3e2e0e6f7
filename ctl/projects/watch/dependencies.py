"""Decides which builds the deployment of a service waits for. This module is pure (it does no I/O)."""

import re
from collections.abc import Collection

from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.project import Project


def users_of(project: Project, built: Collection[str]) -> set[str]:
    """Return the selected services that run an image built by a service in ``built``."""
    known = project.services | project.inactive
    images = {full_name(project.image_of(name)) for name in built if name in known}
    return {name for name in project.services if images and full_name(project.image_of(name)) in images}


def awaited_build(
    project: Project, name: str, unbuilt: Collection[str], building: Collection[str], failed: Collection[str]
) -> str:
    """Return the service whose build must finish before ``name`` is deployed, or an empty string.

    A service waits for the builds of its dependencies, so that new code does not start before its new migration. It
    also waits for the first build of services mentioned in its environment. Many projects omit ``depends_on`` for
    these, because ``compose up`` builds all images first.

    Args:
        project: The selected services.
        name: The service to deploy.
        unbuilt: The services whose images have not been built since the project was loaded.
        building: The services whose images are being built.
        failed: The services whose images cannot be built.
    """
    if name in unbuilt:
        return name
    services = project.services
    hook_images = {hook.get("image") for hook in services[name].get("pre_start", ())}
    needed = [name, *(other for other in services if other != name and project.image_of(other) in hook_images)]
    for current in needed:  # the list grows during the loop
        needed += sorted((services[current].get("depends_on", {}).keys() & services.keys()) - {*needed})
    for other in needed[1:]:
        if other in building or (other in failed and (other in unbuilt or project.is_job(other))):
            return other
    values = " ".join(filter(None, services[name].get("environment", {}).values()))
    return min({*re.findall(r"[\w.-]+", values)} & {*unbuilt} & {*building}, default="")
