"""Reconciles the engine's networks, volumes and containers with a project."""

import posixpath
import re
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Literal

from knarr.containers import id_sharing
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import errors_about
from knarr.ctl.client.engine.hints import with_similar_image
from knarr.ctl.client.images.docker_config import with_proxies
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.compose import keep_id, labels
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import RESOURCES, Project, replicas_of
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.compose.supported_keys import warn_unsupported_keys
from knarr.ctl.projects.engine import engine_requests, pre_start
from knarr.ctl.projects.engine.conditions import COMPLETED, RUNNING_OR_HEALTHY, STARTED, Wait
from knarr.ctl.projects.engine.containers import (
    Container,
    containers_of,
    remove_container,
    run_hooks,
    run_in_dependency_order,
    run_in_reverse_order,
    stop_container,
)
from knarr.ctl.projects.engine.images import find
from knarr.ctl.projects.engine.resources import apply_change, plan_changes
from knarr.ctl.projects.names import anonymous_claim, moved_volume
from knarr.ctl.projects.progress import report_detail, report_progress, warn
from knarr.trees.entry import Entry
from knarr.trees.pack import pack

if TYPE_CHECKING:
    from knarr.containers.docker_responses import ImageDetails

POLL_S = 0.1
CRASH_LOOP_RESTARTS = 10
"""The number of restarts (about 100 s of backoff) after which waiting for a container fails if no timeout is set."""
_SHARED_NAMESPACES: tuple[Literal["network_mode", "ipc", "pid"], ...] = ("network_mode", "ipc", "pid")


class Up:
    """Implements the steps of ``compose up`` for a project's selected services. The methods raise CtlError."""

    def __init__(
        self, client: Client, project: Project, timeout: int | None = None, started: Collection[str] = ()
    ) -> None:
        """``started`` lists already started services whose ``depends_on`` conditions must also be awaited."""
        self._awaited = {*project.services, *started}
        self._client = client
        self._project = project
        self._timeout = timeout
        self._graph = {name: service.get("depends_on", {}) for name, service in project.services.items()}
        self.replaced: set[str] = set()
        """The services whose containers were recreated."""
        self.completed: set[str] = set()
        """The IDs of the containers that ``start`` skips, unless they must restart along with a dependency."""
        self.resource_labels: dict[str, str] = {}
        """Additional labels of new networks and volumes."""
        self.wait_timeout = 0
        """The timeout for each wait in seconds, or 0 for no timeout."""
        self._stopping_dependents = threading.Lock()
        self.cancelled = threading.Event()
        """An event that, when set, cancels all waits and prevents more containers from being created or started."""
        self.in_pre_start: set[str] = set()
        """The services whose ``pre_start`` hooks are running."""
        self._changes = 0
        self._changed = threading.Condition()
        """Guards the count of container changes in progress, and is notified when a change finishes."""

    def _in_order(self, work: Callable[[str], object], graph: Mapping[str, Collection[str]] | None = None) -> None:
        """Call ``work`` for each service in dependency order.

        After Ctrl-C, no new changes start, but changes in progress are awaited. Otherwise the caller could miss a
        container that the engine is still starting. A second Ctrl-C ends the wait.
        """
        try:
            run_in_dependency_order(graph or self._graph, work)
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
                fail(f"service {name} was not started, because the command was interrupted")
            self._changes += 1
        try:
            with errors_about(f'service "{name}"'):
                yield
        finally:
            with self._changed:
                self._changes -= 1
                self._changed.notify_all()

    def create_resources(
        self, may_delete: Callable[[str], bool] = lambda volume: False, untouched: Collection[str] = ()
    ) -> None:
        """Create missing networks and volumes, and recreate them if their settings have changed.

        This may stop containers, except for the services in ``untouched``. A volume is recreated only if ``may_delete``
        returns True for it.
        """
        for section in RESOURCES:
            for key, resource in self._project.used(section).items():
                warn_unsupported_keys(section[:-1], key, engine_requests.ignored_resource_keys(section, resource))
        for change in plan_changes(self._client, self._project, self._graph.keys() - untouched, may_delete):
            with errors_about(f"{change.kind} {change.body['Name']}"):
                apply_change(self._client, self._project, change, self._timeout, self.resource_labels)

    def create(self, recreates: Callable[[str], bool | None] = lambda name: None, renews_volumes: bool = False) -> None:
        """Scale each service to its replica count, and recreate containers whose settings or image have changed.

        ``recreates(service)`` returns True to force recreation, False to prevent it, or None for the default.
        """

        def converge(name: str) -> None:
            with self._changing(name):
                self._converge(name, recreates(name), renews_volumes)

        self._in_order(converge)

    def _converge(self, name: str, recreates: bool | None, renews_volumes: bool) -> None:
        service = self._project.services[name]
        existing = self._without_replacements(name)
        desired = replicas_of(service)
        last = max((container.number for container in existing), default=0)
        if recreates is None and existing and desired:
            outdated = self._find_outdated(name, existing)
        else:
            outdated = [*existing] if recreates else []
        existing.sort(key=lambda container: container in outdated)  # scaling down removes the outdated ones first
        for surplus in existing[desired:]:
            stop_container(self._client, surplus, self._timeout, self._project)
            remove_container(self._client, surplus)
        for old in (container for container in existing[:desired] if container in outdated):
            container_name, body = self._replica(name, old.number)
            if not renews_volumes:
                volumes = {mount["Destination"]: mount.get("Name", "") for mount in old.summary["Mounts"]}
                self._reuse_volumes(name, body, volumes.get)
            self._replace(old, container_name, service, body)
        for number in range(last + 1, last + 1 + desired - len(existing)):
            container_name, body = self._replica(name, number)
            if number == 1 and not renews_volumes:
                self._reuse_volumes(name, body, partial(self._find_moved_volume, name))
            self.create_container(container_name, service, body)
            report_detail(f"Container {container_name} Created")
        warn_unsupported_keys("service", name, engine_requests.ignored_keys(self._project, service))

    def _reuse_volumes(self, name: str, body: Data, find_volume: Callable[[str], str | None]) -> None:
        """Give a new container existing anonymous volumes. ``find_volume`` returns the volume for a path, if any."""
        host = body["HostConfig"]
        declared = self._image(name)["Config"].get("Volumes") or ()
        mounts = {mount["Target"]: mount for mount in host["Mounts"]}
        taken = {*host["Tmpfs"], *(bind.split(":")[-2] for bind in host["Binds"])}
        for target in sorted({*mounts, *(posixpath.normpath(posixpath.join("/", path)) for path in declared)} - taken):
            mount = mounts.get(target, {"Type": "volume", "Target": target})
            if mount["Type"] == "volume" and not mount.get("Source") and (volume := find_volume(target)):
                mounts[target] = {**mount, "Source": volume}
        host["Mounts"] = list(mounts.values())

    def _find_moved_volume(self, name: str, path: str) -> str | None:
        """Return the volume with the data that a service had at ``path`` when it ran on pods, if there is one."""
        volume = moved_volume(self._project.name, anonymous_claim(name, path))
        return volume if find(self._client.inspect_resource, f"/volumes/{volume}") else None

    def _replica(self, name: str, number: int) -> tuple[str, Data]:
        """Return the container name and create request for one replica of a service."""
        service = self._project.services[name]
        container_name = self._project.container_name_of(name, number)
        body = self.body_of(name, service, [container_name, name])
        body["Labels"][labels.NUMBER] = str(number)
        return container_name, body

    def _find_outdated(self, name: str, containers: list[Container]) -> list[Container]:
        """Return the containers whose settings or image have changed, or that were disconnected from a network."""
        service = self._resolve(self._project.services[name])
        image = self._image(name)["Id"]
        hashes = [engine_requests.config_hash(self._project, name, service, is_legacy) for is_legacy in (False, True)]
        networks = [self._project.model["networks"][key] for key in service.get("networks", ())]
        # The name of an external network may be an ID.
        expected = {network["name"] for network in networks if not network.get("external")}
        return [
            container
            for container in containers
            if container.labels[labels.HASH] not in hashes
            or container.labels.get(labels.IMAGE) != image
            or (container.is_up and expected.difference(container.summary["NetworkSettings"]["Networks"] or ()))
        ]

    def _without_replacements(self, name: str) -> list[Container]:
        """Finish or roll back any interrupted container replacements, and return the service's containers."""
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
        """Replace a container. The new container is created first, so that invalid settings cause no downtime."""
        new = self.create_container(f"{old.id[:12]}_{name}", service, body)
        try:
            self._stop_dependents(old.service)
            stop_container(self._client, old, self._timeout, self._project)
            self._client.delete(old.path, force=True)
        except CtlError:
            self._client.delete(f"/containers/{new}")
            raise
        self._client.post(f"/containers/{new}/rename", name=name)
        self.replaced.add(old.service)
        report_detail(f"Container {name} Recreated")

    def _stop_dependents(self, name: str) -> None:
        """Stop the services that depend on ``name`` with ``restart: true``, so that they get started again later."""
        with self._stopping_dependents:  # two services may have the same dependent, whose hooks must run once
            for dependent in self._project.restarted_with([name]):
                for container in self._containers(dependent):
                    self.completed.discard(container.id)
                    stop_container(self._client, container, self._timeout, self._project)

    def body_of(self, name: str, service: Service, aliases: list[str]) -> Data:
        """The request body that creates a container."""
        body = engine_requests.container_body(self._project, name, self._resolve(service), aliases)
        warn_unsupported_keys("service", name, engine_requests.ignored_keys(self._project, service))
        body["Image"] = self.image_of(name)
        body["Labels"][labels.IMAGE] = self._image(name)["Id"]
        if peers := keep_id.peers_annotation(self._project, name, self.image_of):
            annotations = body["HostConfig"].get("Annotations") or {}
            body["HostConfig"]["Annotations"] = {**annotations, id_sharing.ANNOTATION: peers}
        return body

    def _image(self, name: str) -> ImageDetails:
        with with_similar_image(self._client, self.image_of(name)):
            return self._client.inspect_image(self.image_of(name))

    def _resolve(self, service: Service) -> Service:
        """Return a copy of a service with references to other services replaced by references to their containers."""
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
        return service

    def image_of(self, name: str) -> str:
        """The image of a service's new containers."""
        return self.build_of(self._project.image_of(name))

    def build_of(self, image: str) -> str:
        """Return the image to run for the Compose file's ``image``. A subclass may substitute a specific build."""
        return image

    def _with_profile(self, option: str) -> str:
        """Replace the profile path in a seccomp option with the file's content, as the engine requires."""
        match = re.fullmatch(r"seccomp[=:](?!unconfined$|builtin$)(.+)", option)
        return f"seccomp={read_text(self._project.directory / match[1])}" if match else option

    def create_container(self, name: str, service: Service, body: Data) -> str:
        """Create a container, copy in any secrets and configs that are not files, and return the container ID."""
        entries = []
        for target, use, resource in self._project.files_of(service):
            if "file" not in resource:
                content = self._project.content_of(resource)
                entry = Entry(target.lstrip("/"), size=len(content), mtime_ns=time.time_ns(), content=[content])
                entry.mode = int(use.get("mode", "444"), 8)
                entry.uid, entry.gid = int(use.get("uid", 0)), int(use.get("gid", 0))
                entries.append(entry)
        body = {**body, "Env": with_proxies(body.get("Env"))}
        created = self._client.create(
            "/containers/create", body, name=name, platform=self._project.platform_of(service)
        )
        for warning in created.get("Warnings") or ():
            warn(f'service "{body["Labels"][labels.SERVICE]}": {warning}')
        try:
            if entries:
                self._client.open("PUT", f"/containers/{created['Id']}/archive", pack(entries), path="/").read()
        except CtlError:
            self._client.delete(f"/containers/{created['Id']}", v=True)
            raise
        return str(created["Id"])

    def start(self, follow: Callable[[Container, float], None] = lambda container, since: None) -> None:
        """Start each service once its dependencies are ready, calling ``follow(container, start_time)``."""

        def start_service(name: str) -> None:
            service = self._project.services[name]
            self.wait_for_dependencies(service)
            containers = [container for container in self._containers(name) if container.id not in self.completed]
            self.run_pre_start(name, containers)
            for container in containers:
                since = time.time()
                starts = container.summary["State"] not in ("running", "restarting")
                with self._changing(name):
                    if starts:
                        self._client.post(f"{container.path}/start")
                    report_detail(f"Container {container.name} {'Started' if starts else 'Running'}")
                    follow(container, since)
                if starts:
                    run_hooks(self._client, container, service, "post_start")

        self._in_order(start_service)

    def run_pre_start(self, name: str, containers: Sequence[Container]) -> None:
        """Run a service's ``pre_start`` hooks. Call this before starting its stopped ``containers``.

        A hook runs once, and only if no replica is running. With ``per_replica``, it runs for each stopped container.
        """
        hooks = self._project.pre_start_of(name)
        stopped = [container for container in containers if not container.is_up]
        if not hooks or not stopped:
            return
        first = stopped[:1] if len(stopped) == len(containers) else []
        self.in_pre_start.add(name)
        try:
            pre_start.remove_leftovers(self._client, self._project.name, [name])
            for index, hook in enumerate(hooks):
                for container in stopped if hook.get("per_replica") else first:
                    with self._changing(name):
                        created = self._create_hook(container, index, hook)
                        pre_start.run_to_completion(self._client, created, name, index, self.cancelled)
        finally:
            self.in_pre_start.remove(name)

    def _create_hook(self, container: Container, index: int, hook: Service) -> str:
        """Create the container of a hook, with the volumes of ``container``, and return its ID."""
        name = container.service
        warn_unsupported_keys("service", name, engine_requests.ignored_keys(self._project, hook))
        body = engine_requests.container_body(self._project, name, self._resolve(hook), [])
        is_same_image = hook["image"] == self._project.image_of(name)
        body["Image"] = container.summary["ImageID"] if is_same_image else self.build_of(hook["image"])
        body["HostConfig"]["VolumesFrom"].insert(0, container.id)
        body["Healthcheck"] = {"Test": ["NONE"]}
        # Without the label for its hash, no command takes this container for a replica.
        own_labels = {labels.PROJECT: self._project.name, labels.SERVICE: name, labels.HOOK: "pre_start"}
        body["Labels"] = hook.get("labels", {}) | own_labels
        return self.create_container(f"{container.name}-pre-start-{index}", hook, body)

    def restart(self) -> None:
        """Restart all services. Each service first waits for its dependencies that have ``restart: true``."""
        graph = {
            name: {other: use for other, use in uses.items() if use.get("restart")}
            for name, uses in self._graph.items()
        }

        def restart_service(name: str) -> None:
            self.wait_for_dependencies({"depends_on": graph[name]})
            run_in_reverse_order(self._containers(name), restart_container)

        def restart_container(container: Container) -> None:
            with self._changing(container.service):
                stop_container(self._client, container, self._timeout, self._project)
                self._client.post(f"{container.path}/start")
            report_detail(f"Container {container.name} Started")
            run_hooks(self._client, container, self._project.services[container.service], "post_start")

        self._in_order(restart_service, graph)

    def wait_for_dependencies(self, service: Service) -> None:
        """Wait until the selected services that ``service`` depends on meet their conditions."""
        for other, dependency in service.get("depends_on", {}).items():
            try:
                if other in self._awaited and dependency["condition"] != STARTED:
                    self._wait({other: dependency["condition"]})
            except CtlError as err:
                if dependency["required"]:
                    fail(f"dependency failed to start: {err}")
                report_progress(f"Warning: the optional dependency {other} failed to start: {err}")

    def wait(self) -> None:
        """Wait until all services are running and healthy, or have completed if they are one-time jobs."""
        self._wait({name: COMPLETED if self._project.is_job(name) else RUNNING_OR_HEALTHY for name in self._graph})

    def _wait(self, conditions: Mapping[str, str]) -> None:
        """Wait until the containers of these services all meet their conditions at the same time."""
        waits: dict[Container, Wait] = {}
        began = time.monotonic()
        for name, condition in conditions.items():
            if not replicas_of(self._project.services.get(name, {})):
                continue
            containers = self._containers(name)
            if not containers and name in self._graph:
                fail(f"service {name} has no container: 'ctl compose up' creates it")
            waits |= {container: Wait(container.name, condition) for container in containers}
        while late := [container for container, wait in waits.items() if not self._is_over(container, wait)]:
            if 0 < self.wait_timeout < time.monotonic() - began or self.cancelled.wait(POLL_S):
                fail(f"container {late[0].name} was not ready in time: see 'ctl compose logs {late[0].service}'")

    def _is_over(self, container: Container, wait: Wait) -> bool:
        now = time.monotonic()  # before the request, so that a slow response does not count as time running
        details = self._client.inspect_container(container.path)
        if details["State"]["Restarting"]:
            problem = f"container {container.name} exited ({details['State']['ExitCode']})"
            if details["RestartCount"] > CRASH_LOOP_RESTARTS and not self.wait_timeout:
                fail(f"{problem} and is crash-looping: see 'ctl compose logs {container.service}'")
            warn(f"{problem} and is restarting")
        return wait.is_over(details["State"], now)

    def _containers(self, name: str) -> list[Container]:
        return containers_of(self._client, self._project.name, name)

    def _first(self, name: str) -> str:
        """The id of a service's first container."""
        containers = self._containers(name) or fail(f'service "{name}" has no container to share with: start it first')
        return str(containers[0].id)
