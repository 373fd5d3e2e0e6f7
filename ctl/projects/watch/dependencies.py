"""Decides which builds the deployment of a service waits for. Pure."""

import re
from collections.abc import Collection

from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.project import Project


def users_of(project: Project, built: Collection[str]) -> set[str]:
    """The selected services that run the images of the services ``built``."""
    known = project.services | project.inactive
    images = {full_name(project.image_of(name)) for name in built if name in known}
    return {name for name in project.services if images and full_name(project.image_of(name)) in images}


def awaited_build(
    project: Project, name: str, unbuilt: Collection[str], building: Collection[str], failed: Collection[str]
) -> str:
    """The service whose build must end before ``name`` is deployed; empty if there is none.

    New code must not start before the new version of its migration. And ``compose up`` builds all images first, so many
    projects omit ``depends_on`` for a service that they name in a variable.

    Args:
        project: the selected services.
        name: one of them.
        unbuilt: those whose images have not been built since the project was loaded.
        building: those whose images are being built.
        failed: those whose images cannot be built.
    """
    if name in unbuilt:
        return name
    services = project.services
    needed = [name]
    for current in needed:  # the list grows during the loop
        needed += sorted((services[current].get("depends_on", {}).keys() & services.keys()) - {*needed})
    for other in needed[1:]:
        if other in building or (other in failed and (other in unbuilt or project.is_job(other))):
            return other
    values = " ".join(filter(None, services[name].get("environment", {}).values()))
    return min({*re.findall(r"[\w.-]+", values)} & {*unbuilt} & {*building}, default="")
