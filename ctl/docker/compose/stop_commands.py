"""The commands that stop and remove containers: down, stop, kill, rm, pause and unpause."""

from collections.abc import Sequence

from knarr.ctl.client.engine.api import Client
from knarr.ctl.docker.compose.group import SERVICES, TIMEOUT, Session, compose_command, of_services
from knarr.ctl.docker.prompts import confirm
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.compose.labels import PROJECT
from knarr.ctl.projects.compose.model import (
    ResourceKind,
)
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine import pre_start
from knarr.ctl.projects.engine.containers import (
    Container,
    remove_container,
    remove_resource,
    run_in_reverse_order,
    stop_container,
)
from knarr.ctl.projects.markers import MOVED_CLAIM
from knarr.ctl.projects.progress import report_detail, report_progress


@compose_command("down")
@SERVICES
@TIMEOUT
def down(
    session: Session,
    names: Sequence[str],
    timeout: int | None,
    volumes: bool = cli.option("-v", "--volumes", help="Also remove the project's named and anonymous volumes."),
    remove_orphans: bool = cli.option(
        "--remove-orphans", envvar="COMPOSE_REMOVE_ORPHANS", help="Also remove orphan and one-off containers."
    ),
    rmi: str | None = cli.option(
        "--rmi",
        type=cli.choice("local", "all"),
        help="Also remove the services' images. With local, images that have a custom name are kept.",
    ),
) -> None:
    """Stop and remove the services' containers and networks. Volumes are kept unless --volumes is set.

    \b
        ctl compose down
        ctl compose -p shop down --volumes
    """
    take_down(session.client, *session.existing(names), names, timeout, volumes, remove_orphans, rmi)


def take_down(
    client: Client,
    name: str,
    project: Project | None,
    containers: Sequence[Container],
    names: Sequence[str] = (),
    timeout: int | None = None,
    volumes: bool = False,
    remove_orphans: bool = False,
    rmi: str | None = None,
) -> None:
    """Remove the ``containers`` and networks of the project ``name``, as ``down`` does with the same flags."""
    services = names or (project.services if project else {container.service for container in containers})
    selected = [c for c in containers if c.service in services and (remove_orphans or not c.is_one_off)]
    orphans = [c for c in containers if remove_orphans and project and c.is_orphan(project) and c not in selected]

    def remove(container: Container) -> None:
        stop_container(client, container, timeout, project)
        remove_container(client, container, volumes and container in selected)

    pre_start.remove_leftovers(client, name, names)
    run_in_reverse_order([*selected, *orphans], remove)
    project = project and project.choose(names, with_dependencies=False)
    filters = {"label": [f"{PROJECT}={name}"]}
    for network in client.list_networks(filters=filters):
        if _is_owned(project, "networks", network["Name"]):
            remove_resource(client, "network", network["Name"])
    # Without the files, it is not known which volumes belong to the named services, so all are kept.
    if volumes and (project or not names):
        mounted = {mount.get("Name") for container in selected for mount in container.summary["Mounts"] or ()}
        for volume in client.list_volumes(filters=filters):
            is_moved = MOVED_CLAIM in volume["Labels"] and (not names or volume["Name"] in mounted)
            if is_moved or _is_owned(project, "volumes", volume["Name"]):
                remove_resource(client, "volume", volume["Name"])
    separator = project.separator if project else "-"
    images = {key: project.image_of(key) for key in project.services} if project else {}
    for service, image in (
        images or {container.service: container.summary["Image"] for container in of_services(containers, names)}
    ).items():
        if rmi == "all" or (rmi and image == f"{name}{separator}{service}".lower()):
            remove_resource(client, "image", image)


def _is_owned(project: Project | None, kind: ResourceKind, name: str) -> bool:
    """Whether ``down`` may remove a network or volume that has the project's label."""
    return not project or any(
        resource["name"] == name and not resource.get("external") for resource in project.used(kind).values()
    )


@compose_command("stop")
@SERVICES
@TIMEOUT
def stop(session: Session, names: Sequence[str], timeout: int | None) -> None:
    """Stop the services' containers without removing them."""
    project, containers = session.replicas(names)
    run_in_reverse_order(containers, lambda container: stop_container(session.client, container, timeout, project))


@compose_command("kill")
@SERVICES
def kill(
    session: Session,
    names: Sequence[str],
    signal: str = cli.option("-s", "--signal", default="SIGKILL", metavar="SIGNAL", help="Signal to send [SIGKILL]."),
    remove_orphans: bool = cli.option(
        "--remove-orphans", envvar="COMPOSE_REMOVE_ORPHANS", help="Include the containers of undefined services."
    ),
) -> None:
    """Send a signal to the services' containers, including one-off containers."""
    _, project, containers = session.existing(names)
    for container in of_services(containers, names):
        if container.is_up and (remove_orphans or not project or container.service in project.services):
            session.client.post(f"{container.path}/kill", signal=signal)
            report_progress(f"Container {container.name} Killed")


@compose_command("rm")
@SERVICES
def rm(
    session: Session,
    names: Sequence[str],
    force: bool = cli.option("-f", "--force", help="Do not ask for confirmation."),
    stops: bool = cli.option("-s", "--stop", help="Stop running containers first."),
    volumes: bool = cli.option("-v", "--volumes", help="Also remove the containers' anonymous volumes."),
) -> None:
    """Remove the services' stopped containers."""
    project, containers = session.replicas(names)
    containers = [container for container in containers if stops or not container.is_up]
    if containers and (force or confirm(f"This will remove {', '.join(container.name for container in containers)}.")):
        run_in_reverse_order(containers, lambda container: stop_container(session.client, container, None, project))
        for container in containers:
            remove_container(session.client, container, volumes)


@compose_command("pause")
@SERVICES
def pause(session: Session, names: Sequence[str]) -> None:
    """Suspend all processes in the services' containers.

    \b
        ctl compose pause db
    """
    _, containers = session.replicas(names)
    for container in containers:
        if container.summary["State"] == "running":
            session.client.post(f"{container.path}/pause")
            report_detail(f"Container {container.name} Paused")


@compose_command("unpause")
@SERVICES
def unpause(session: Session, names: Sequence[str]) -> None:
    """Resume the services' paused containers.

    \b
        ctl compose unpause db
    """
    _, containers = session.replicas(names)
    for container in containers:
        if container.summary["State"] == "paused":
            session.client.post(f"{container.path}/unpause")
            report_detail(f"Container {container.name} Unpaused")
