"""Finds a Compose project's containers by their labels, and stops and removes them."""

import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from graphlib import CycleError, TopologicalSorter
from typing import TYPE_CHECKING, Any

from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.container_rows import name_of
from knarr.ctl.client.engine.errors import DaemonError, errors_about
from knarr.ctl.client.engine.streams import execute
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.compose.labels import HASH, NUMBER, ONE_OFF, PROJECT, SERVICE
from knarr.ctl.projects.compose.model import (
    HookKind,
    Service,
)
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.engine_requests import exec_body, project_of
from knarr.ctl.projects.progress import report_detail, report_progress
lazy from knarr.concurrency.unraised import pick_first

if TYPE_CHECKING:
    from knarr.containers.docker_responses import ContainerSummary

UP = ("running", "paused", "restarting")
START_POLL_S = 0.05


class Container:
    """A Compose container, created from an entry in the response to ``GET /containers/json``."""

    def __init__(self, summary: ContainerSummary) -> None:
        self.summary = summary
        self.labels = summary["Labels"]
        self.id = summary["Id"]
        self.path = f"/containers/{summary['Id']}"
        self.name = name_of(summary)
        self.service: str = self.labels.get(SERVICE, "")
        self.number = int(self.labels.get(NUMBER) or 0)
        self.is_up = summary["State"] in UP
        self.is_one_off = self.labels.get(ONE_OFF) == "True"

    def is_orphan(self, project: Project) -> bool:
        """Return whether the container's service is no longer defined, or it is an exited ``compose run`` container."""
        if self.is_one_off:
            return self.summary["State"] in ("exited", "dead")
        return self.service not in project.services | project.inactive


def containers_of(client: Client, project: str, service: str = "") -> list[Container]:
    """List the containers of a project or one of its services, sorted by service and replica number.

    If ``project`` is empty, the containers of all projects are listed.
    """
    labels = [HASH, f"{PROJECT}={project}" if project else PROJECT]
    labels += [f"{SERVICE}={service}", f"{ONE_OFF}=False"] if service else []
    containers = map(Container, client.list_containers(all=True, filters={"label": labels}))
    return sorted(containers, key=lambda container: (container.service, container.number, container.name))


def run_in_dependency_order(graph: Mapping[str, Iterable[str]], work: Callable[[str], object]) -> None:
    """Call ``work`` for each node of ``graph`` in parallel, starting a node once its dependencies have succeeded.

    The first error is raised after all threads have finished. KeyboardInterrupt is raised immediately.
    """
    predecessors = {name: [other for other in others if other in graph] for name, others in graph.items()}
    futures: dict[str, Future[Any]] = {}

    def follow(name: str) -> None:
        for other in predecessors[name]:
            futures[other].result()
        work(name)

    # A task blocks its thread while it waits for others, so a smaller pool would delay independent tasks.
    pool = ThreadPoolExecutor(len(graph) or 1)
    for name in _sort_breaking_cycles(predecessors):
        futures[name] = pool.submit(follow, name)
    pool.shutdown(wait=False)
    # The list waits for all tasks, so that none is still changing containers when an error is raised.
    if errors := [error for future in futures.values() if (error := future.exception())]:
        raise pick_first(errors)


def _sort_breaking_cycles(predecessors: dict[str, list[str]]) -> list[str]:
    """Sort a graph topologically, removing one edge from each cycle.

    Cycles can occur if containers were created from different versions of a Compose file.
    """
    while True:
        try:
            return [*TopologicalSorter(predecessors).static_order()]
        except CycleError as err:
            first, second, *_ = err.args[1]
            predecessors[second].remove(first)


def run_in_reverse_order(containers: Collection[Container], work: Callable[[Container], object]) -> None:
    """Call ``work`` for each container in reverse dependency order."""
    by_id = {container.id: container for container in containers}
    services = project_of([container.labels for container in containers]).services if containers else {}
    graph = {a.id: [b.id for b in containers if a.service in services[b.service]["depends_on"]] for a in containers}
    run_in_dependency_order(graph, lambda key: work(by_id[key]))


def stop_container(client: Client, container: Container, timeout: int | None, project: Project | None) -> None:
    """Stop a container, after the ``pre_stop`` hooks of its service."""
    if project and container.summary["State"] == "running" and not container.is_one_off:
        try:
            run_hooks(client, container, project.services.get(container.service, {}), "pre_stop")
        except CtlError as err:
            report_progress(f"Warning: {err}")
    if container.is_up:
        client.post(f"{container.path}/stop", t=timeout)
        report_detail(f"Container {container.name} Stopped")


def remove_container(client: Client, container: Container, volumes: bool = False) -> None:
    """Remove a container. If ``volumes`` is set, also remove its anonymous volumes."""
    client.delete(container.path, force=True, v=volumes)
    report_detail(f"Container {container.name} Removed")


def remove_resource(client: Client, kind: str, name: str) -> None:
    """Remove a network, volume or image, unless it is already removed or still in use."""
    try:
        client.delete(f"/{kind}s/{name}")
        report_progress(f"{kind.title()} {name} Removed")
    except DaemonError as err:
        if err.status not in (403, 404, 409):
            raise
        if err.status != 404:
            report_progress(f"{kind.title()} {name} is still in use")


def run_hooks(client: Client, container: Container, service: Service, kind: HookKind) -> None:
    """Run the ``post_start`` or ``pre_stop`` commands of a service. Raises CtlError if one fails."""
    for hook in service.get(kind, ()):
        with errors_about(f"the {kind} hook of {container.name}"):
            code = execute(client, container.id, exec_body(hook))
        if code:
            fail(f"the {kind} hook of {container.name} exited with code {code}")


@contextmanager
def post_start_hooks(client: Client, container_id: str, service: Service) -> Iterator[None]:
    """Run a service's ``post_start`` hooks in the background once the container starts, and wait for them on exit.

    A failed hook only causes a warning, so that the container's own exit code is preserved.
    """
    is_over = threading.Event()

    def run() -> None:
        try:
            while True:
                # Read before the request, so that the container is checked once more after the block ends.
                was_over = is_over.wait(START_POLL_S)
                found = client.list_containers(all=True, filters={"id": [container_id]})
                if found and found[0]["State"] != "created":
                    return run_hooks(client, Container(found[0]), service, "post_start")
                if was_over or not found:
                    return None
        except CtlError as err:
            report_progress(f"Warning: post_start failed: {err}")

    if not service.get("post_start"):
        yield
        return
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
    thread.join()
