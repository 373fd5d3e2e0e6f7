"""Reconciles the engine's networks, volumes and containers with a project."""

from __future__ import annotations

import io
import re
import tarfile
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Literal

from ctl.client.docker.engine import Client
from ctl.client.images.docker_config import with_proxies
from ctl.lib.console.text_files import read_text
from ctl.lib.errors import CtlError, fail
from ctl.projects.compose import labels
from ctl.projects.compose.model import ResourceKind, Service
from ctl.projects.compose.progress import report_detail, report_progress, warn_unsupported_keys
from ctl.projects.compose.project import RESOURCES, Project, replicas_of
from ctl.projects.compose.schema import Data
from ctl.projects.engine import engine_requests
from ctl.projects.engine.containers import (
    Container,
    containers_of,
    remove_container,
    run_hooks,
    run_in_dependency_order,
    stop_container,
)
from ctl.projects.engine.images import find

if TYPE_CHECKING:
    from ctl.client.docker.responses import ContainerState

POLL_S = 0.1
RUNNING_OR_HEALTHY = "running_or_healthy"
"""The condition of ``--wait``."""
_BODIES: dict[ResourceKind, Callable[[Project, str], Data]] = {
    "networks": engine_requests.network_body,
    "volumes": engine_requests.volume_body,
}
_SHARED_NAMESPACES: tuple[Literal["network_mode", "ipc", "pid"], ...] = ("network_mode", "ipc", "pid")


class Up:
    """The steps of ``up`` for the selected services of a project. Each raises CtlError."""

    def __init__(
        self, client: Client, project: Project, timeout: int | None = None, started: Collection[str] = ()
    ) -> None:
        """``started`` are services that were started earlier. Their conditions are awaited too."""
        self._awaited = {*project.services, *started}
        self._client, self._project, self._timeout = client, project, timeout
        self._graph = {name: service.get("depends_on", {}) for name, service in project.services.items()}
        self.replaced: set[str] = set()
        """The services whose containers were recreated."""
        self.resource_labels: dict[str, str] = {}
        """Additional labels of new networks and volumes."""
        self.cancelled = threading.Event()
        """Cancels all waits, and prevents further containers from being created or started."""
        self._changes, self._changed = 0, threading.Condition()
        """How many threads are in ``_changing``."""

    def _in_order(self, work: Callable[[str], object]) -> None:
        """Call ``work`` for each service. After an interrupt, wait for the changes in progress and start no more: the
        engine completes a request even if its client exits, so the caller would miss a container that is just starting.
        A second interrupt does not wait."""
        try:
            run_in_dependency_order(self._graph, work)
        except KeyboardInterrupt:
            with self._changed:
                self.cancelled.set()
                self._changed.wait_for(lambda: not self._changes)
            raise

    @contextmanager
    def _changing(self, name: str) -> Iterator[None]:
        """Mark a change to a service's containers as in progress, so that an interrupt waits for it."""
        with self._changed:
            if self.cancelled.is_set():
                fail(f"service {name} was not started in time: see 'ctl compose ps --all'")
            self._changes += 1
        try:
            yield
        finally:
            with self._changed:
                self._changes -= 1
                self._changed.notify_all()

    def create_resources(self) -> None:
        """Create the networks and volumes that are missing."""
        for section in RESOURCES:
            for key, resource in self._project.used(section).items():
                warn_unsupported_keys(section[:-1], key, engine_requests.ignored_resource_keys(section, resource))
        for section, body_of in _BODIES.items():
            kind = section[:-1]
            for key, resource in self._project.used(section).items():
                name, body = resource["name"], body_of(self._project, key)
                existing = find(self._client, f"/{kind}s/{name}")
                if existing and existing["Name"] == name:  # a network also matches by ID prefix
                    if not resource.get("external") and _differs(body, existing):
                        report_progress(
                            f"Warning: {kind} {name} exists with other settings, and keeps them until it is removed"
                        )
                elif resource.get("external"):
                    fail(f"external {kind} {name} not found: create it with 'ctl container {kind} create {name}'")
                else:
                    body["Labels"] |= self.resource_labels
                    if warning := self._client.post(f"/{kind}s/create", body).get("Warning"):
                        report_progress(f"Warning: {kind} {name}: {warning}")
                    report_detail(f"{kind.title()} {name} Created")

    def create(self, recreates: Callable[[str], bool | None] = lambda name: None, renews_volumes: bool = False) -> None:
        """Scale each service to its replica count, and recreate containers whose settings or image have changed.

        ``recreates`` returns True for a service whose containers are always recreated, and False for never.
        """

        def converge(name: str) -> None:
            with self._changing(name):
                self._converge(name, recreates(name), renews_volumes)

        self._in_order(converge)

    def _converge(self, name: str, recreates: bool | None, renews_volumes: bool) -> None:
        service = self._project.services[name]
        existing, desired = self._without_replacements(name), replicas_of(service)
        for surplus in existing[desired:]:
            stop_container(self._client, surplus, self._timeout, self._project)
            remove_container(self._client, surplus)
        last = max((container.number for container in existing), default=0)
        numbers = [container.number for container in existing] + [*range(last + 1, last + 1 + desired)]
        for index, number in enumerate(numbers[:desired]):
            container_name = service.get("container_name") or f"{self._project.name}-{name}-{number}"
            body = self.body_of(name, service, [container_name, name])
            body["Labels"][labels.NUMBER] = str(number)
            if index >= len(existing):
                self.create_container(container_name, service, body)
                report_detail(f"Container {container_name} Created")
                continue
            old = existing[index]
            has_changed = any(old.labels.get(label) != body["Labels"][label] for label in (labels.HASH, labels.IMAGE))
            if has_changed if recreates is None else recreates:
                if not renews_volumes:
                    body["HostConfig"]["Mounts"] = _with_volumes_of(old, body)
                self._replace(old, container_name, service, body)

    def _without_replacements(self, name: str) -> list[Container]:
        """The containers of a service, after undoing or completing each ``_replace`` whose process was killed."""
        containers = self._containers(name)
        names = {container.name for container in containers}
        unfinished = [(c, match[1]) for c in containers if (match := re.fullmatch(r"[0-9a-f]{12}_(.+)", c.name))]
        for container, final_name in unfinished:
            if final_name in names:
                self._client.delete(container.path, force=True)
            elif container.name != self._project.services[name].get("container_name"):
                self._client.post(f"{container.path}/rename", name=final_name)
        return self._containers(name) if unfinished else containers

    def _replace(self, old: Container, name: str, service: Service, body: Data) -> None:
        """Create the new container first, so that the old one keeps running if the engine rejects the new settings."""
        new = self.create_container(f"{old.id[:12]}_{name}", service, body)
        try:
            stop_container(self._client, old, self._timeout, self._project)
            self._client.delete(old.path, force=True)
        except CtlError:
            self._client.delete(f"/containers/{new}")
            raise
        self._client.post(f"/containers/{new}/rename", name=name)
        self.replaced.add(old.service)
        report_detail(f"Container {name} Recreated")

    def body_of(self, name: str, service: Service, aliases: list[str]) -> Data:
        """The request body that creates a container, with references to other services resolved to containers."""
        service = service.copy()
        for key in _SHARED_NAMESPACES:
            if service.get(key, "").startswith("service:"):
                service[key] = f"container:{self._first(service[key].removeprefix('service:'))}"
        sources = [text.partition(":") for text in service.get("volumes_from", ())]
        service["volumes_from"] = [b if a == "container" else self._first(a) + colon + b for a, colon, b in sources]
        links = [text.partition(":") for text in service.get("links", ())]
        service["links"] = [
            f"{container.name}:{alias or key}" for key, _, alias in links for container in self._containers(key)
        ]
        service["links"] += service.get("external_links", ())
        service["security_opt"] = [self._with_profile(option) for option in service.get("security_opt", ())]
        body = engine_requests.container_body(self._project, name, service, aliases)
        warn_unsupported_keys("service", name, engine_requests.ignored_keys(self._project, service))
        body["Image"] = self.image_of(name)
        body["Labels"][labels.IMAGE] = self._client.get(f"/images/{body['Image']}/json")["Id"]
        return body

    def image_of(self, name: str) -> str:
        """The image of a service's new containers."""
        return self._project.image_of(name)

    def _with_profile(self, option: str) -> str:
        """The engine expects the content of a seccomp profile instead of its path."""
        match = re.fullmatch(r"seccomp[=:](?!unconfined$|builtin$)(.+)", option)
        return f"seccomp={read_text(self._project.directory / match[1])}" if match else option

    def create_container(self, name: str, service: Service, body: Data) -> str:
        """Create a container with the secrets and configs that have no file to mount. Returns its id."""
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w") as tar:
            for target, use, resource in self._project.files_of(service):
                if "file" not in resource:
                    content = self._project.content_of(resource)
                    member = tarfile.TarInfo(target.lstrip("/"))
                    member.size, member.mode, member.mtime = (
                        len(content),
                        int(use.get("mode", "444"), 8),
                        int(time.time()),
                    )
                    member.uid, member.gid = int(use.get("uid", 0)), int(use.get("gid", 0))
                    tar.addfile(member, io.BytesIO(content))
            has_files = bool(tar.getmembers())
        body = {**body, "Env": with_proxies(body.get("Env"))}
        created = self._client.post("/containers/create", body, name=name, platform=self._project.platform_of(service))
        for warning in created.get("Warnings") or ():
            report_progress(f"Warning: {warning}")
        try:
            if has_files:
                self._client.open("PUT", f"/containers/{created['Id']}/archive", [archive.getvalue()], path="/").read()
        except CtlError:
            self._client.delete(f"/containers/{created['Id']}", v=True)
            raise
        return str(created["Id"])

    def start(self, follow: Callable[[Container, float], None] = lambda container, since: None) -> None:
        """Start each service when its dependencies are ready. ``follow`` gets each container and its start time."""

        def start_service(name: str) -> None:
            service = self._project.services[name]
            self.wait_for_dependencies(service)
            restarts = name in self._project.restarted_with(self.replaced)
            for container in self._containers(name):
                since, starts = time.time(), restarts or not container.is_up
                with self._changing(name):
                    if starts:
                        self._client.post(f"{container.path}/{'restart' if container.is_up else 'start'}")
                    report_detail(f"Container {container.name} {'Started' if starts else 'Running'}")
                    follow(container, since)
                if starts:
                    run_hooks(self._client, container, service, "post_start")

        self._in_order(start_service)

    def wait_for_dependencies(self, service: Service) -> None:
        """Wait until the selected services that ``service`` depends on meet their conditions."""
        for other, dependency in service.get("depends_on", {}).items():
            try:
                if other in self._awaited and dependency["condition"] != "service_started":
                    self._wait(other, dependency["condition"])
            except CtlError as err:
                if dependency["required"]:
                    fail(f"dependency failed to start: {err}")
                report_progress(f"Warning: the optional dependency {other} failed to start: {err}")

    def wait(self) -> None:
        """Wait until all services are running and healthy, or have completed if another one depends on that."""
        for name in self._graph:
            is_job = self._project.is_job(name)
            self._wait(name, "service_completed_successfully" if is_job else RUNNING_OR_HEALTHY)

    def _wait(self, name: str, condition: str) -> None:
        for container in self._containers(name):
            while not _meets(container.name, self._client.inspect_container(container.path)["State"], condition):
                if self.cancelled.wait(POLL_S):
                    fail(f"container {container.name} was not ready in time: see 'ctl compose logs {name}'")

    def _containers(self, name: str) -> list[Container]:
        return containers_of(self._client, self._project.name, name)

    def _first(self, name: str) -> str:
        """The id of a service's first container."""
        containers = self._containers(name) or fail(f'service "{name}" has no container to share with: start it first')
        return str(containers[0].id)


def _meets(name: str, state: ContainerState, condition: str) -> bool:
    """Pure: whether a container's state meets a condition. Raises CtlError if it never will."""
    health = check.get("Status") if (check := state.get("Health")) else None
    if state["Status"] in ("exited", "dead"):
        if condition == "service_completed_successfully" and not state["ExitCode"]:
            return True
        fail(f"container {name} exited ({state['ExitCode']})")
    if condition == "service_completed_successfully":
        return False
    if not health and condition != RUNNING_OR_HEALTHY:
        fail(f"container {name} has no healthcheck configured")
    if health == "unhealthy":
        output = "".join(result["Output"] for result in (state["Health"].get("Log") or [])[-1:]).strip()
        fail(f"container {name} is unhealthy" + (f": {output}" if output else ""))
    return health == "healthy" if health else state["Status"] == "running"


def _differs(desired: Data, existing: Data) -> bool:
    """Pure: whether a network or volume lacks a setting of the request that would create it."""
    subnets = [
        {pool.get("Subnet") for pool in resource.get("IPAM", {}).get("Config") or ()}
        for resource in (desired, existing)
    ]
    options = desired.get("Options") or desired.get("DriverOpts") or {}
    return (
        desired.get("Internal", False) != existing.get("Internal", False)
        or not subnets[0] <= subnets[1]
        or not options.items() <= (existing.get("Options") or {}).items()
    )


def _with_volumes_of(old: Container, body: Data) -> list[Data]:
    """Pure: the mounts of ``body``, with the anonymous volumes of ``old`` wherever nothing else is mounted."""
    host = body["HostConfig"]
    mounts = {mount["Target"]: mount for mount in host["Mounts"]}
    taken = {*host["Tmpfs"], *(bind.split(":")[-2] for bind in host["Binds"])}
    for old_mount in old.summary["Mounts"]:
        target = old_mount["Destination"]
        mount = mounts.get(target, {"Type": "volume", "Target": target})
        is_free = target not in taken and mount["Type"] == "volume" and not mount.get("Source")
        if is_free and re.fullmatch(r"[0-9a-f]{64}", old_mount.get("Name", "")):
            mounts[target] = {**mount, "Source": old_mount["Name"]}
    return list(mounts.values())
