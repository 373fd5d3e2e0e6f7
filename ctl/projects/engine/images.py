"""Decides which of a project's images to build, and pulls the others through the engine."""

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError, errors_about
from knarr.ctl.client.engine.pull import pull
from knarr.ctl.lib.console.thread_output import redirect_thread_stdout
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.compose.build import build
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import report_progress

if TYPE_CHECKING:
    from knarr.ctl.client.context import Context


def find[T](inspect: Callable[[str], T], name: str) -> T | None:
    """Return ``inspect(name)``, or None if the engine responds with 404."""
    try:
        return inspect(name)
    except DaemonError as err:
        if err.status != 404:
            raise
        return None


def ensure_images(
    context: Context,
    client: Client,
    project: Project,
    builds: bool | None,
    policy: str | None,
    quiet_pull: bool = False,
    build_flags: Build | None = None,
) -> None:
    """Pull or build a project's images if they are missing or their pull policy requires it.

    ``builds`` is True to build all images, False to build none, or None to build as needed. ``policy`` overrides each
    service's ``pull_policy``.
    """
    unbuilt = []
    built = {project.image_of(name) for name, service in project.services.items() if "build" in service}
    for name, service in project.image_users():
        pull_policy = policy or service.get("pull_policy")
        can_build = "build" in service and builds is not False
        reference = service.get("image") or project.image_of(name)
        with errors_about(f'service "{name}"'):
            is_missing = not find(client.inspect_image, reference)
        if can_build and (builds or pull_policy == "build" or (is_missing and pull_policy != "always")):
            unbuilt.append(name)
        elif "image" in service and (
            pull_policy == "always" or (is_missing and pull_policy != "never" and reference not in built)
        ):
            report_progress(f"Image {reference} Pulling")
            with errors_about(f'service "{name}"'):
                pull(client, reference, project.platform_of(service), quiet_pull)
    with redirect_thread_stdout(sys.stderr):  # stdout is for the containers
        build(context, project, unbuilt, build_flags)
