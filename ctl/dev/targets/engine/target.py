"""Deploys a ``ctl dev`` project to the Compose engine.

Containers are synced and replaced as in ``ctl compose watch``. Pulls and starts run in background threads, at most one
per service, so that a slow service does not block the edit loop. Only the loop's thread modifies the services' status.
"""

import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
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
from knarr.ctl.dev.targets.status import STABLE_S, ServiceStatus, State
from knarr.ctl.lib.errors import CtlError, explain, fail
from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.model import Hook, Service
from knarr.ctl.projects.compose.project import Project, replicas_of
from knarr.ctl.projects.engine.containers import Container, stop_container
from knarr.ctl.projects.engine.images import ensure_images, find
from knarr.ctl.projects.engine.logs import Logs
from knarr.ctl.projects.engine.target import Containers
from knarr.ctl.projects.engine.up import POLL_S
from knarr.ctl.projects.progress import report_detail, report_progress, warn
from knarr.ctl.projects.watch.dependencies import users_of
from knarr.ctl.projects.watch.extension import Extension
from knarr.ctl.projects.watch.index import Change
from knarr.ctl.projects.watch.loop import Loop, Overlays
from knarr.ctl.projects.watch.overlay import Overlay
from knarr.ctl.projects.watch.rules import has_sync_rules
from knarr.rpc.blocking_client import run_blocking


class _Step(threading.Thread):
    """A thread that runs a function, stores the result or exception, and then calls ``on_done``.

    ``up`` is the object with which the function starts a service, or None if the function only pulls images.
    """

    def __init__(self, work: Callable[[], object], on_done: Callable[[], object], up: LabeledUp | None = None) -> None:
        super().__init__(daemon=True)
        self._work = work
        self._on_done = on_done
        self._up = up
        self.is_pull = up is None
        self.result: object = None
        self.error: Exception | None = None
        self.is_done = False
        self.is_superseded = False
        self.start()

    def run(self) -> None:
        try:
            self.result = self._work()
        except Exception as err:  # the loop's thread reports it
            self.error = err
        self.is_done = True
        self._on_done()

    @property
    def is_in_hook(self) -> bool:
        """Whether the thread is running a ``pre_start`` hook."""
        return bool(self._up and self._up.in_pre_start)

    def settle(self) -> bool:
        """Wait for the thread's container changes. Return False early if it is in a hook, which may never finish."""
        while self._up and self.is_alive():
            if self.is_in_hook:
                return False
            self.join(POLL_S)
        return True

    def interrupt(self) -> None:
        """Wait for the thread's container changes to finish, but cancel the thread if it is running a hook."""
        if self._up and not self.settle():
            self._up.cancelled.set()
            self.join()


class Engine(Containers):
    """The deployment target that runs a project as containers on the Compose engine."""

    def __init__(self, context: Context, cluster: Client, resources: Resources, request: Request, loop: Loop) -> None:
        self.logs = ServiceLogs()
        logs = Logs(resources.client, follow=True)
        logs.lines = self.logs
        super().__init__(context, resources.client, self._replan, logs)
        self.extension = Extension()
        self._cluster = cluster
        self._resources = resources
        self._request = request
        self._loop = loop
        loop.mounted.on_edit = self._restart_crashed
        self._reporter = Reporter(context, resources.client, cluster)
        self._services: dict[str, EngineService] = {}
        self._steps: dict[str, _Step] = {}
        self._deployed: Plan | None = None
        self._held: Collection[str] = ()
        """The services that cannot be deployed until an image build finishes."""
        self._notes: list[str] = []

    @property
    def is_deployed(self) -> bool:
        """Whether a plan has been deployed during this run."""
        return self._deployed is not None

    @property
    def _selected(self) -> list[EngineService]:
        return [self._services[name] for name in sorted(self.project.services)]

    def _replan(self, sources: set[Path]) -> Project:
        plan = make_plan(self._request, sources)
        notes = self._resources.check(plan.project)
        for note in notes:
            if note not in self._notes:
                report_progress(note)
        self._plan = plan
        self._notes = notes
        for name in plan.project.services:
            service = self._services.setdefault(name, EngineService(name, images=[name]))
            service.is_task = plan.project.is_task(name)
            service.definition = plan.project.services[name]
            self.logs.add_source(name)
        return plan.project

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None, held: Collection[str]) -> None:
        """Schedule the changed services for deployment. Later calls to ``poll`` start their containers."""
        project = self.project
        self._begin_deployment()
        if rebuilt is None:
            for name, step in self._steps.items():
                if not step.settle() and name not in project.services:
                    step.interrupt()
            self._resources.remove_containers(project, kept=self._plan.defined_services)
            self._reporter.keep_only(self._plan.defined_services)
            LabeledUp(self._resources, project, {}).create_resources()
            self._services = {name: self._services[name] for name in project.services}
            for name in self._steps.keys() - project.services.keys():
                del self._steps[name]
        self._held = held
        self._deployed = self._plan
        built = {project.image_of(name) for name in users_of(project, self._loop.builder.builds())}
        for service in self._selected:
            is_due = service.name not in held and (rebuilt is None or service.name in rebuilt)
            previous = service.inputs
            if is_due and self._has_changed(service):
                if service.inputs != previous:
                    self._interrupt_hook(service.name)
                service.needs_pull = self._needs_pull(service.name, built)
                self._schedule(service)
            if not service.has_started and (service.name in held or service.needs_pull):
                service.is_late = True

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """Copy changed files into a service's containers, or defer the copy until the service starts."""
        service = self._services[name]
        step = self._steps.get(name)
        # A thread may be replacing the container that would get the files, unless it only pulls.
        is_in_hook = step is not None and not step.settle()
        if is_in_hook or service.phase in (Phase.PENDING, Phase.ABORTED):  # it gets the files when it starts
            containers = self._containers(name)
            if hooks:
                self._hooked -= {container.id for container in containers}
            self._schedule(service, restart)
            return
        if restart or not service.is_settled:
            service.reset()
            self._loop.on_change()
        super().sync(name, overlays, restart, hooks)

    def poll(self, overlays: Overlays) -> None:
        """Check the started services, and start the pending services whose dependencies are met."""
        self._collect_steps()
        listed = self._list()
        delays = self._loop.delays()
        started = [service for service in self._selected if service.phase is Phase.STARTED]
        for service in self._selected:
            containers = [container for container in listed if container.service == service.name]
            service.containers = [{"id": item.id, "name": item.name} for item in containers]
            if service.phase is Phase.STARTED:
                replicas = replicas_of(self.project.services[service.name])
                is_outdated = service.name in delays
                self._reporter.check(service, containers, replicas, is_outdated)
        starting = [item for service in started if service.state is State.STARTING for item in service.inspected]
        self._loop.polls_quickly = any(item.is_running and item.uptime_s < STABLE_S for item in starting)
        if self._deployed is self._plan:  # otherwise the new settings wait for their builds
            self._advance_all(overlays)
        idle = {service.name for service in started} - self._steps.keys()
        self._catch_up([container for container in listed if container.service in idle], overlays)

    def statuses(self) -> list[ServiceStatus]:
        """Return the status of each selected service."""
        return [self._services[name] for name in self.project.services]

    def intercept_arguments(self, name: str) -> list[str]:
        """Return the ``ctl intercept`` arguments for a service, or an empty list if it is not deployed yet."""
        service = self._services[name]
        if self._deployed is not self._plan:
            return []
        if service.phase not in (Phase.STARTED, Phase.ABORTED) or not service.containers:
            return []
        container = service.containers[0]
        return [f"container/{container['name']}"]

    def restart(self, overlays: Overlays, names: Collection[str]) -> None:
        """Schedule a restart of the named services."""
        for service in self._selected:
            if service.name in names:
                report_progress(f"Restarting {service.name}")
                self._interrupt_hook(service.name)
                self._schedule(service, restarts=True)

    def retry(self, names: Collection[str]) -> None:
        """Schedule another start for each named service that has failed."""
        for service in self._selected:
            if service.name in names and service.has_failed:
                self._schedule(service)

    def remove_unused_images(self) -> None:
        """Remove old image builds that no workload or container uses."""
        # If the cluster or the engine is stopped, it is not known which images are in use.
        with suppress(errors.ApiError, CtlError):
            used = run_blocking(self._cluster.workload_images())
            used += self._resources.images_in_use()
            used += [image.name for image in self._loop.pinned.values()]
            self._loop.images.remove_pinned(used)

    def leave(self, overlays: Overlays) -> None:
        """Wait for the container replacements in progress, so that no service is left half replaced."""
        for step in self._steps.values():
            step.interrupt()

    def _restart_crashed(self, changes: Sequence[Change]) -> None:
        """Schedule a start for each service whose mounted code was edited after the service had crashed.

        An earlier change may have been made by the service itself. Tasks such as migrations are skipped, because a
        container that shares the mount may have made the change.
        """
        for service in self._selected:
            edited_ns = [item.new.changed_ns for item in changes if item.new and item.rule.service == service.name]
            if not edited_ns or service.is_task or service.phase is not Phase.STARTED:
                continue
            with suppress(CtlError):  # the next poll reports a problem with the engine
                if any(crashed_s < max(edited_ns) / 1e9 for crashed_s in self._crash_times(service.name)):
                    report_progress(f"Restarting {service.name}: a mounted file was saved")
                    self._schedule(service)

    def _crash_times(self, name: str) -> Iterator[float]:
        """Yield the Unix time at which each of a service's crashed containers has exited."""
        for container in self._containers(name):
            if container.summary["State"] == "exited" and not self._has_completed(container):
                state = self._client.inspect_container(container.path)["State"]
                yield datetime.fromisoformat(state["FinishedAt"]).timestamp()

    def _interrupt_hook(self, name: str) -> None:
        if (step := self._steps.get(name)) and step.is_in_hook:
            step.interrupt()

    def _schedule(self, service: EngineService, restarts: bool = False) -> None:
        service.schedule(restarts)
        if step := self._steps.get(service.name):
            step.is_superseded = True

    def _has_changed(self, service: EngineService) -> bool:
        """Record a service's current settings and image, and return whether the service needs deploying.

        Unchanged services are skipped so that a completed task, such as a migration, does not run again.
        """
        project = self.project
        name = service.name
        resources = [project.model[kind][key] for kind, key in project.references(name)]
        reference = project.image_of(name)
        image = self._loop.pinned.get(full_name(reference)) or self._loop.images.find(reference)
        image_id = image.id if image else None
        previous = service.inputs
        service.inputs = (project.services[name], resources, image_id)
        if previous != service.inputs or not service.has_started:
            return True
        return has_sync_rules(project, name) or not service.is_settled

    def _needs_pull(self, name: str, built: Collection[str]) -> bool:
        images = {self.project.image_of(name), *(hook["image"] for hook in self.project.pre_start_of(name))}
        is_forced = self.project.services[name].get("pull_policy") == "always"
        return any(is_forced or not find(self._client.inspect_image, image) for image in images.difference(built))

    def _advance_all(self, overlays: Overlays) -> None:
        late = {service.name for service in self._selected if service.is_late}
        released = [service for service in self._selected if service.name not in self._held]
        for service in released:
            if service.phase is Phase.STARTED:
                self._restart_if_needed(service, late)
        for service in released:
            if service.phase is Phase.PENDING and service.name not in self._steps:
                self._advance(service, overlays[service.name], late)

    def _restart_if_needed(self, service: EngineService, late: set[str]) -> None:
        """Restart a service if a bind-mounted file was replaced, or if it failed before another service had started.

        A bind mount keeps showing the old file after an editor replaces it. Servers such as nginx exit if a backend
        does not exist yet.
        """
        inodes = _mounted_inodes(self.project.services[service.name])
        arrived = service.started_without - late
        if any(inodes.get(path, inode) != inode for path, inode in service.inodes.items()):
            report_progress(f"Restarting {service.name}: a mounted file was replaced")
            self._schedule(service, restarts=True)
        elif arrived and service.has_failed:
            names = ", ".join(sorted(arrived))
            report_progress(f"Restarting {service.name}, which had started before {names}")
            self._schedule(service)
        elif service.is_settled:
            service.started_without -= arrived

    def _advance(self, service: EngineService, overlay: Overlay, late: set[str]) -> None:
        name = service.name
        project = self.project.choose([name], with_dependencies=False)
        if service.needs_pull:
            self._begin_pull(service, project)
            return
        try:
            reason = self._find_wait(project.services[name])
        except CtlError as err:
            _abort(service, str(err))
            return
        if reason:
            if service.wait_for_dependency(reason):
                report_detail(f"service {name} is {reason}")
            return
        steps = LabeledUp(self._resources, project, self._loop.pinned)
        if service.needs_restart:
            self._completed -= {item["id"] for item in service.containers}
        steps.completed = {*self._completed}
        files = Overlay(dict(overlay.entries))  # a copy, because the loop goes on changing it
        start = partial(self._start, name, steps, files, service.needs_restart)
        service.begin_start(_mounted_inodes(project.services[name]), late)
        self._steps[name] = _Step(start, self._loop.wake, steps)

    def _begin_pull(self, service: EngineService, project: Project) -> None:
        def pull() -> None:
            ensure_images(self._context, self._client, project, False, None, quiet_pull=True)

        self._steps[service.name] = _Step(pull, self._loop.wake)
        service.wait_for_pull(project.image_of(service.name))

    def _find_wait(self, service: Service) -> str:
        """Describe a service's unmet dependencies, or return an empty string if the service can start.

        Raises CtlError if a condition can never be met.
        """
        unmet = []
        for name, use in service.get("depends_on", {}).items():
            if name not in self.project.services:
                continue
            other = self._services[name]
            condition = use["condition"]
            if other.meets(condition, self.project.services[name]):
                continue
            is_hopeless = condition == HEALTHY and other.lacks_health_check
            has_ended = other.state in (State.FAILED, State.STOPPED, State.COMPLETED)
            if not use["required"] and (is_hopeless or has_ended):
                warn(f"the optional dependency {name} failed to start")
            elif is_hopeless:
                fail(f"it waits for {name} to be healthy: give {name} a healthcheck, or change the condition")
            else:
                unmet.append(f"{name} {GOALS.get(condition, 'to start')}")
        return f"waiting for {', '.join(unmet)}" if unmet else ""

    def _start(self, name: str, steps: LabeledUp, overlay: Overlay, restarts: bool) -> bool:
        """Bring the containers of a service up to date, in the service's thread.

        Returns whether its containers were restarted or replaced.
        """
        if restarts:
            for container in self._containers(name):
                stop_container(self._client, container, None, self.project)
        self._bring_up(steps, {name: overlay})
        self._resources.remove_old_packages(name)
        return restarts or bool(steps.replaced)

    def _collect_steps(self) -> None:
        done = [name for name, step in self._steps.items() if step.is_done]
        for name in done:
            step = self._steps.pop(name)
            if step.error and explain(step.error) is None:
                raise step.error
            if not step.is_superseded and name in self.project.services:
                _record_outcome(self._services[name], step)
            if step.result and not step.is_pull:
                for other in self.project.restarted_with([name]):
                    self._schedule(self._services[other], restarts=True)

    def _follow(self, container: Container) -> None:
        if container.id in self._followed:
            return
        service = self.project.services.get(container.service, {})
        if not service.get("attach", True):
            return
        self._followed.add(container.id)
        is_old = container.is_up and container.summary["Created"] < self._started_at
        start = {"tail": OLD_LINES} if is_old else {"since": self._started_at}
        self._logs.add_as(container.service, container, start)


def _record_outcome(service: EngineService, step: _Step) -> None:
    if step.error:
        message = explain(step.error) or ""
        _abort(service, message.removeprefix("error: "))
    elif step.is_pull:
        service.needs_pull = False
    else:
        service.finish_start()


def _abort(service: EngineService, problem: str) -> None:
    service.abort()
    report_failure(service, problem)


def _mounted_inodes(service: Service) -> dict[str, int]:
    """Return the inode number of each regular file that a service bind-mounts from the host."""
    paths = [mount.get("source", "") for mount in service.get("volumes", ()) if mount["type"] == "bind"]
    return {path: inode for path in paths if (inode := file_inode(path))}
