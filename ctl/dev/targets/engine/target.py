"""The Compose engine as the target of ``ctl dev``.

It syncs and replaces containers as ``ctl compose watch`` does, but never makes the loop wait for a pull, a dependency
or a container that is slow to stop. Each service goes through the phases of ``service.py`` by itself, with at most one
thread at a time. Only the loop's thread changes the records.
"""

import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.dev.plan.plan import Plan, Request, make_plan
from knarr.ctl.dev.targets.engine.report import Reporter, report_failure
from knarr.ctl.dev.targets.engine.resources import LabeledUp, Resources
from knarr.ctl.dev.targets.engine.service import EngineService, Phase
from knarr.ctl.dev.targets.logs import OLD_LINES, ServiceLogs
from knarr.ctl.dev.targets.mounts import file_inode
from knarr.ctl.dev.targets.start_order import GOALS, HEALTHY
from knarr.ctl.dev.targets.status import ServiceStatus, State
from knarr.ctl.lib.errors import CtlError, explain, fail
from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.model import Hook, Service
from knarr.ctl.projects.compose.project import Project, replicas_of
from knarr.ctl.projects.engine.containers import Container, stop_container
from knarr.ctl.projects.engine.images import ensure_images, find
from knarr.ctl.projects.engine.logs import Logs
from knarr.ctl.projects.engine.target import Containers
from knarr.ctl.projects.progress import report_detail, report_progress, warn
from knarr.ctl.projects.watch.dependencies import users_of
from knarr.ctl.projects.watch.extension import Extension
from knarr.ctl.projects.watch.loop import Loop, Overlays
from knarr.ctl.projects.watch.overlay import Overlay
from knarr.ctl.projects.watch.rules import has_sync_rules
from knarr.rpc.blocking_client import run_blocking


class _Step(threading.Thread):
    """Runs a function, keeps its result or error, and calls ``on_done``."""

    def __init__(self, work: Callable[[], object], on_done: Callable[[], object], is_pull: bool = False) -> None:
        super().__init__(daemon=True)
        self._work, self._on_done, self.is_pull = work, on_done, is_pull
        self.result: object = None
        self.error: Exception | None = None
        self.is_done = self.is_superseded = False
        self.start()

    def run(self) -> None:
        try:
            self.result = self._work()
        except Exception as err:  # the loop's thread reports it
            self.error = err
        self.is_done = True
        self._on_done()


class Engine(Containers):
    """A ``Target``."""

    def __init__(self, context: Context, cluster: Client, resources: Resources, request: Request, loop: Loop) -> None:
        logs = Logs(resources.client, follow=True)
        logs.lines = self.logs = ServiceLogs()
        super().__init__(context, resources.client, self._replan, logs)
        self.extension = Extension()
        self._cluster, self._resources, self._request, self._loop = cluster, resources, request, loop
        self._reporter = Reporter(context, resources.client, cluster)
        self._services: dict[str, EngineService] = {}
        self._steps: dict[str, _Step] = {}
        self._deployed: Plan | None = None
        self._held: Collection[str] = ()
        """The services that wait for a build."""
        self._notes: list[str] = []

    @property
    def is_deployed(self) -> bool:
        """See ``Target``."""
        return self._deployed is not None

    @property
    def _selected(self) -> list[EngineService]:
        return [self._services[name] for name in sorted(self.project.services)]

    def _replan(self, sources: set[Path]) -> Project:
        plan = make_plan(self._request, sources)
        notes = self._resources.check(plan.project)
        for note in (note for note in notes if note not in self._notes):
            report_progress(note)
        self._plan, self._notes = plan, notes
        for name in plan.project.services:
            service = self._services.setdefault(name, EngineService(name, images=[name]))
            service.is_task = plan.project.is_task(name)
            self.logs.add_source(name)
        return plan.project

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None, held: Collection[str]) -> None:
        """See ``Target``. It only records what ``poll`` has to do."""
        project = self.project
        if rebuilt is None:
            self._finish_steps()
            self._find_stale()
            self._resources.remove_containers(project, kept=self._plan.defined_services)
            self._reporter.keep_only(self._plan.defined_services)
            LabeledUp(self._resources, project, {}).create_resources()
            self._services = {name: self._services[name] for name in project.services}
            self._steps = {name: step for name, step in self._steps.items() if name in project.services}
        self._held, self._deployed = held, self._plan
        built = users_of(project, self._loop.builder.builds())
        for service in self._selected:
            is_due = service.name not in held and (rebuilt is None or service.name in rebuilt)
            if is_due and self._has_changed(service):
                service.needs_pull = service.name not in built and self._needs_pull(service.name)
                self._schedule(service)
            if not service.has_started and (service.name in held or service.needs_pull):
                service.is_late = True

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """See ``Target``."""
        service, step = self._services[name], self._steps.get(name)
        # A thread may be replacing the container that would get the files. A pull changes no container.
        if step and not step.is_pull:
            step.join()
        if service.phase in (Phase.PENDING, Phase.ABORTED):  # it gets the files when it starts
            self._hooked -= {container.id for container in self._containers(name) if hooks}
            return self._schedule(service, restart)
        if restart or service.state is not State.READY:
            service.reset()
            self._loop.on_change()
        super().sync(name, overlays, restart, hooks)

    def poll(self, overlays: Overlays) -> None:
        """See ``Target``."""
        self._collect_steps()
        listed, delays = self._list(), self._loop.delays()
        started = [service for service in self._selected if service.phase is Phase.STARTED]
        for service in self._selected:
            containers = [container for container in listed if container.service == service.name]
            service.containers = [{"id": container.id, "name": container.name} for container in containers]
            if service.phase is Phase.STARTED:
                replicas = replicas_of(self.project.services[service.name])
                self._reporter.check(service, containers, replicas, is_outdated=service.name in delays)
        if self._deployed is self._plan:  # otherwise the new settings wait for their builds
            self._advance_all(overlays)
        idle = {service.name for service in started} - self._steps.keys()
        self._catch_up([container for container in listed if container.service in idle], overlays)

    def statuses(self) -> list[ServiceStatus]:
        """See ``Target``."""
        return [self._services[name] for name in self.project.services]

    def intercept_arguments(self, name: str) -> list[str]:
        """See ``Target``."""
        service = self._services[name]
        is_current = self._deployed is self._plan and service.phase in (Phase.STARTED, Phase.ABORTED)
        return [f"container/{service.containers[0]['name']}"] if is_current and service.containers else []

    def restart(self, overlays: Overlays, names: Collection[str]) -> None:
        """See ``Target``."""
        for service in self._selected:
            if service.name in names:
                report_progress(f"Restarting {service.name}")
                self._schedule(service, restarts=True)

    def retry(self, names: Collection[str]) -> None:
        """See ``Target``."""
        for service in self._selected:
            if service.name in names and service.has_failed:
                self._schedule(service)

    def remove_unused_images(self) -> None:
        """See ``Target``."""
        with suppress(errors.ApiError, CtlError):  # what a stopped cluster or engine uses is not known
            used = run_blocking(self._cluster.workload_images())
            used += self._resources.images_in_use()
            self._loop.images.remove_pinned([*used, *(image.name for image in self._loop.pinned.values())])

    def leave(self, overlays: Overlays) -> None:
        """See ``Target``. No service is left between its old and its new container."""
        self._finish_steps()

    def _finish_steps(self) -> None:
        for step in self._steps.values():
            if not step.is_pull:
                step.join()

    def _schedule(self, service: EngineService, restarts: bool = False) -> None:
        service.schedule(restarts)
        if step := self._steps.get(service.name):
            step.is_superseded = True

    def _has_changed(self, service: EngineService) -> bool:
        """Whether a deployment has to visit a service, which would run a completed migration again."""
        project, name, previous = self.project, service.name, service.inputs
        resources = [project.model[kind][key] for kind, key in project.references(name)]
        reference = project.image_of(name)
        image = self._loop.pinned.get(full_name(reference)) or self._loop.images.find(reference)
        service.inputs = project.services[name], resources, image and image.id
        is_same = previous == service.inputs and service.has_started and not has_sync_rules(project, name)
        return not is_same or not service.is_settled

    def _needs_pull(self, name: str) -> bool:
        is_forced = self.project.services[name].get("pull_policy") == "always"
        return is_forced or not find(self._client.inspect_image, self.project.image_of(name))

    def _advance_all(self, overlays: Overlays) -> None:
        late = {service.name for service in self._selected if service.is_late}
        for service in (service for service in self._selected if service.name not in self._held):
            if service.phase is Phase.STARTED:
                self._restart_if_needed(service, late)
        for service in (service for service in self._selected if service.name not in self._held):
            if service.phase is Phase.PENDING and service.name not in self._steps:
                self._advance(service, overlays[service.name], late)

    def _restart_if_needed(self, service: EngineService, late: set[str]) -> None:
        """An editor replaces a file, and a mount keeps the old one. And nginx exits if a backend does not exist yet."""
        inodes = _mounted_inodes(self.project.services[service.name])
        arrived = service.started_without - late
        if any(inodes.get(path, inode) != inode for path, inode in service.inodes.items()):
            report_progress(f"Restarting {service.name}: a mounted file was replaced")
            self._schedule(service, restarts=True)
        elif arrived and service.has_failed:
            report_progress(f"Restarting {service.name}, which had started before {', '.join(sorted(arrived))}")
            self._schedule(service)
        elif service.is_settled:
            service.started_without -= arrived

    def _advance(self, service: EngineService, overlay: Overlay, late: set[str]) -> None:
        name = service.name
        project = self.project.choose([name], with_dependencies=False)
        if service.needs_pull:
            pull = partial(ensure_images, self._context, self._client, project, False, None, quiet_pull=True)
            self._steps[name] = _Step(pull, self._loop.wake, is_pull=True)
            return service.wait(f"pulling {project.image_of(name)}")
        try:
            reason = self._find_wait(project.services[name])
        except CtlError as err:
            return _abort(service, str(err))
        if reason:
            if not service.error.startswith("waiting"):
                report_detail(f"service {name} is {reason}")
            return service.wait(reason)
        steps = LabeledUp(self._resources, project, self._loop.pinned)
        files = Overlay(dict(overlay.entries))  # a copy, because the loop goes on changing the overlay
        start = partial(self._start, name, steps, files, service.needs_restart)
        service.begin_start(_mounted_inodes(project.services[name]), late)
        self._steps[name] = _Step(start, self._loop.wake)

    def _find_wait(self, service: Service) -> str:
        """What a service waits for; empty if it can start. Raises CtlError if it would wait forever."""
        unmet = []
        for name, use in service.get("depends_on", {}).items():
            if name not in self.project.services or self._services[name].meets(use["condition"]):
                continue
            other = self._services[name]
            is_hopeless = use["condition"] == HEALTHY and other.lacks_health_check
            if not use["required"] and (is_hopeless or other.state in (State.FAILED, State.COMPLETED)):
                warn(f"the optional dependency {name} failed to start")
            elif is_hopeless:
                fail(f"it waits for {name} to be healthy: give {name} a healthcheck, or change the condition")
            else:
                unmet.append(f"{name} {GOALS.get(use['condition'], 'to start')}")
        return f"waiting for {', '.join(unmet)}" if unmet else ""

    def _start(self, name: str, steps: LabeledUp, overlay: Overlay, restarts: bool) -> bool:
        """Runs in the service's thread. Returns whether its containers were restarted or replaced."""
        for container in self._containers(name) if restarts else ():
            stop_container(self._client, container, None, self.project)
        self._bring_up(steps, {name: overlay})
        self._resources.remove_old_packages(name)
        return restarts or bool(steps.replaced)

    def _collect_steps(self) -> None:
        for name in [name for name, step in self._steps.items() if step.is_done]:
            step = self._steps.pop(name)
            if step.error and explain(step.error) is None:
                raise step.error
            if not step.is_superseded and name in self.project.services:
                _record_outcome(self._services[name], step)
            if step.result and not step.is_pull:
                for other in self.project.restarted_with([name]):
                    self._schedule(self._services[other], restarts=True)

    def _follow(self, container: Container) -> None:
        if container.id not in self._followed and self.project.services.get(container.service, {}).get("attach", True):
            self._followed.add(container.id)
            is_old = container.is_up and container.summary["Created"] < self._started_at
            start = {"tail": OLD_LINES} if is_old else {"since": self._started_at}
            self._logs.add_as(container.service, container, start)


def _record_outcome(service: EngineService, step: _Step) -> None:
    if step.error:
        _abort(service, (explain(step.error) or "").removeprefix("error: "))
    elif step.is_pull:
        service.needs_pull = False
    else:
        service.finish_start()


def _abort(service: EngineService, problem: str) -> None:
    service.abort()
    report_failure(service, problem)


def _mounted_inodes(service: Service) -> dict[str, int]:
    """The inodes of the single files that a service mounts from the host."""
    paths = [mount.get("source", "") for mount in service.get("volumes", ()) if mount["type"] == "bind"]
    return {path: inode for path in paths if (inode := file_inode(path))}
