"""Finds the URLs of ``service/NAME`` if NAME is a service of a Compose project on the engine."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.control.client import errors
from knarr.ctl.client.advice import why_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine import why
from knarr.ctl.client.engine.api import Client, connect
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.urls.container import published_targets
from knarr.ctl.client.urls.lookup import forwarder_report_dir, wait_for_urls
from knarr.ctl.client.urls.model import DEFAULT_PORTS, NotReady, Target, Url
from knarr.ctl.client.urls.reach import Shell
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.engine.containers import Container, containers_of
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.origin import ORIGIN, directory_of, project_id
from knarr.protos.k8s.core_v1_pb2 import Service


def select_container(
    containers: Sequence[Container], name: str, directory: Path, namespace: str, service: Service | None
) -> Container | None:
    """Return a container of the Compose service ``name``, or None if the Kubernetes Service of that name is meant.

    ``service`` is that Service, if it exists. It takes precedence, unless ``ctl dev`` has deployed it for another
    project than the one in ``directory``. Raises CtlError if several projects qualify.
    """
    named = [item for item in containers if name in (item.service, object_name(item.service)) and not item.is_one_off]
    named = [item for item in named if _is_in_namespace(item, namespace)]
    own = [item for item in named if directory.is_relative_to(_directory_of(item))]
    if service is not None:
        owner = service.metadata.labels.get(PROJECT_LABEL)
        return next((item for item in own if owner and owner != item.labels.get(PROJECT_LABEL)), None)
    by_project = {item.labels[labels.PROJECT]: item for item in reversed(own or named)}
    if len(by_project) > 1:
        choices = " or ".join(sorted(f"container/{item.name}" for item in by_project.values()))
        fail(f"several projects have a service {name}: specify {choices}")
    return next(iter(by_project.values()), None)


def _directory_of(container: Container) -> Path:
    if ORIGIN in container.labels:
        return directory_of(container.labels[ORIGIN])
    return Path(container.labels.get(labels.DIRECTORY, ""))


def _is_in_namespace(container: Container, namespace: str) -> bool:
    if PROJECT_LABEL in container.labels:
        return container.labels[PROJECT_LABEL] == project_id(_directory_of(container), namespace)
    return namespace == "default" or container.labels[labels.PROJECT].endswith(f"-{namespace}")


class _ComposeService:
    """A Compose service whose URLs are being looked up. Its containers may be replaced in the meantime."""

    def __init__(self, engine: Client, container: Container) -> None:
        self._engine = engine
        self._project = container.labels[labels.PROJECT]
        self._name = container.service

    async def targets(self) -> list[Target]:
        """Return the host addresses of each published TCP port, with the web ports first. Raises NotReady, CtlError."""
        containers = containers_of(self._engine, self._project, self._name)
        running = [container for container in containers if container.summary["State"] == "running"]
        if not running:
            raise NotReady("has no running container")
        try:
            inspected = why.inspect(self._engine, running[0].id)
        except DaemonError as err:
            raise NotReady("is being replaced") from err
        if not inspected.published:
            fail(f"service {self._name} publishes no TCP port: add one under 'ports' in its Compose file")
        published = published_targets(inspected.details)
        if inspected.sockets is not None:
            # Ask the kernel instead of connecting, because a debugger would mistake that connection for its client.
            listening = {port for _, port in inspected.sockets}
            published = {port: replace(item, is_listening=port in listening) for port, item in published.items()}
        return sorted(published.values(), key=lambda target: target.scheme not in DEFAULT_PORTS)

    async def check_backends(self, target: Target) -> str:
        """Return an empty string, because a container has no backends to check."""
        return ""


async def compose_urls(context: Context, name: str, every: bool, timeout_s: float) -> list[Url]:
    """Return the URLs of the Compose service ``name``, or an empty list if the name refers to none.

    Run it with ``run_blocking``. Raises CtlError.
    """
    try:
        if not context.is_own_cluster() or context.server:
            return []
        namespace = context.current_namespace()
        engine = connect(context)
        containers = containers_of(engine, "")
        async with context.client(blocking=True) as client:
            found = await client.list(Service, namespace, field_selector=f"metadata.name={name}")
    except CtlError, OSError, errors.ApiError:  # the lookup of the Service or container reports the cause
        return []
    container = select_container(containers, name, Path.cwd(), namespace, next(iter(found.items), None))
    if container is None:
        return []
    report_dir = forwarder_report_dir(context.layout.state_dir)
    advice = "For details, run: " + why_command(f"container/{container.name}", "", context)
    subject = _ComposeService(engine, container)
    return await wait_for_urls(subject, lambda: Shell(report_dir), f"service {name}", advice, every, timeout_s)
