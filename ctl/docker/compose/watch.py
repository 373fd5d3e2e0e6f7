"""Implements ``ctl compose watch``, which updates containers when their source files change."""

from collections.abc import Callable, Sequence
from pathlib import Path

from knarr.ctl.docker.compose.group import SERVICES, Session, compose_command
from knarr.ctl.docker.compose.old_pods import move_from_pods
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.logs import Logs
from knarr.ctl.projects.engine.target import Containers
from knarr.ctl.projects.watch.loop import Loop


@compose_command("watch")
@SERVICES
def watch(
    session: Session,
    names: Sequence[str],
    no_up: bool = cli.option("--no-up", help="Do not build and start the services first."),
    prune: bool = cli.option(
        "--prune/--no-prune", default=True, help="Remove the images that a rebuild has replaced [true]."
    ),
) -> None:
    """Start the services, and sync files or rebuild images when their sources change.

    The rules are those of develop.watch. Without any, a change in a service's build context rebuilds its image. The
    containers keep running after Ctrl-C.

    \b
        ctl compose watch
        ctl compose watch --no-up web
    """
    logs = Logs(session.client, follow=True)
    target = watch_target(session, lambda sources: session.project(names, sources).choose(names), logs)
    target.is_started = no_up
    Loop(session.context, prune).run(target, is_running=no_up)


def watch_target(
    session: Session, load: Callable[[set[Path]], Project], logs: Logs, timeout: int | None = None
) -> Containers:
    """Return the object that applies file changes to the containers. Raises CtlError if watching is impossible."""
    if "-" in session.files:
        fail("a Compose file on stdin cannot be watched: specify a file with -f")

    is_prepared = False

    def load_watched(sources: set[Path]) -> Project:
        nonlocal is_prepared
        project = load(sources)
        if not any("build" in service or service.get("develop") for service in project.services.values()):
            fail("there is nothing to watch: no selected service has a build section or develop.watch rules")
        if not is_prepared:
            session.warn_about_other_name(project)
            move_from_pods(session.context, session.client, project)
            is_prepared = True
        return project

    return Containers(session.context, session.client, load_watched, logs, timeout)
