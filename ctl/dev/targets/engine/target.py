"""The Compose engine as the target of ``ctl dev``.

It syncs and replaces containers as ``ctl compose watch`` does, but never makes the loop wait for a pull, a dependency
or a container that is slow to stop. Each service takes these steps by itself, with at most one thread at a time:

| a service in | waits for | then a thread |
| --- | --- | --- |
| ``_unpulled`` | nothing | pulls its image |
| ``_pending`` | the conditions of its ``depends_on`` | replaces its outdated containers, and starts them |

After a failure it is in ``_failed`` until its next deployment. Its old containers run until they are replaced.
"""

import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.dev.project.application import load_compose_project
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.targets.engine.report import Reporter
from knarr.ctl.dev.targets.engine.resources import LabeledUp, Resources
from knarr.ctl.dev.targets.logs import OLD_LINES, ServiceLogs
from knarr.ctl.dev.targets.pods.compose.deployment import file_inode
from knarr.ctl.dev.targets.start_order import GOALS, HEALTHY
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.lib.errors import CtlError, explain, fail
from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.compose.model import Hook, Service
from knarr.ctl.projects.compose.project import Project, replicas_of
from knarr.ctl.projects.engine.containers import Container, stop_container
from knarr.ctl.projects.engine.images import ensure_images, find
from knarr.ctl.projects.engine.logs import Logs
from knarr.ctl.projects.engine.target import Containers
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_detail, report_progress, warn
from knarr.ctl.projects.watch.dependencies import users_of
from knarr.ctl.projects.watch.loop import Loop, Overlays
from knarr.ctl.projects.watch.overlay import Overlay
from knarr.ctl.projects.watch.rules import has_sync_rules
from knarr.rpc.blocking_client import run_blocking


class _Step(threading.Thread):
    """Runs a function, keeps its error, and calls ``on_done``."""

    def __init__(self, work: Callable[[], object], on_done: Callable[[], object], is_pull: bool = False) -> None:
        super().__init__(daemon=True)
        self._work, self._on_done, self.is_pull = work, on_done, is_pull
        self.error: Exception | None = None
        self.is_done = self.is_superseded = False
        self.start()

    def run(self) -> None:
        try:
            self._work()
        except Exception as err:  # the loop's thread reports it
            self.error = err
        self.is_done = True
        self._on_done()


class Engine(Containers):
    """A ``Target`` of the edit loop. ``name`` is that of the Compose project."""

    def __init__(
        self, context: Context, cluster: Client, resources: Resources, selection: Selection, name: str, loop: Loop
    ) -> None:
        logs = Logs(resources.client, follow=True)
        logs.lines = self.logs = ServiceLogs()
        super().__init__(context, resources.client, self._read_project, logs)
        self._cluster, self._resources, self._selection = cluster, resources, selection
        self._name, self._loop = name, loop
        loop.on_prune = self._remove_unused_images
        self._reporter = Reporter(context, resources.client)
        self._unpulled: set[str] = set()
        self._pending: dict[str, str] = {}
        """Each with what it waits for."""
        self._restarts: set[str] = set()
        """The pending services whose containers are restarted even if they are up to date."""
        self._renewed: set[str] = set()
        """The services that a thread has just restarted or replaced, for ``restart`` in ``depends_on``."""
        self._failed: set[str] = set()
        self._deployed: set[str] = set()
        self._held: Collection[str] = ()
        self._late: set[str] = set()
        """The services that had to wait for their first image, until they have started."""
        self._early: dict[str, set[str]] = {}
        """For each service, those that were late when it started."""
        self._inputs: dict[str, object] = {}
        """What each service was last deployed from."""
        self._steps: dict[str, _Step] = {}
        self._inodes: dict[str, dict[str, int]] = {}
        self._listed: list[Container] = []
        self._notes: list[str] = []
        self.is_deployed = False

    def _read_project(self, sources: set[Path]) -> Project:
        selection = self._selection
        project = load_compose_project(selection, Path.cwd(), sources)
        if project is None:
            fail("the Compose file is gone: restore it, or start 'ctl dev' again")
        if project.name != self._name:  # the names of resources and the values of variables depend on it
            options = Options([*map(str, project.files)], self._name, profiles=selection.profiles)
            project = load(options, Path.cwd(), project.variables, warn, (), sources)
        if not project.services:
            fail("no service selected: activate a profile with --profile")
        selected = project.choose([find_service(name, project.services) for name in selection.services])
        notes = self._resources.check(selected)
        for note in (note for note in notes if note not in self._notes):
            report_progress(note)
        self._notes, self._defined = notes, {*project.services}
        for name in selected.services:
            self.logs.add_source(name)
        return selected

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None, held: Collection[str]) -> None:
        """See ``Target``. It only records what ``poll`` has to do."""
        project = self.project
        due = {*(project.services if rebuilt is None else rebuilt)} - {*held}
        if rebuilt is None:
            self._finish_steps()
            self._find_stale()
            self._resources.remove_containers(project, kept=self._defined)
            LabeledUp(self._resources, project, {}).create_resources()
            self._pending = {name: reason for name, reason in self._pending.items() if name in project.services}
            self._deployed &= project.services.keys()
        self._held, self._applied, self.is_deployed = held, project, True
        due = {*filter(self._has_changed, due)}
        pulled = due - users_of(project, self._loop.builder.builds())
        self._unpulled = (self._unpulled - due) | {*filter(self._needs_pull, pulled)}
        self._late |= {*held, *self._unpulled} - self._deployed
        self._schedule(due)

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """See ``Target``."""
        # A thread may be replacing the container that would get the files. A pull changes no container.
        if (step := self._steps.get(name)) and not step.is_pull:
            step.join()
        if name in self._pending or name in self._failed:  # it gets the files when it starts
            self._hooked -= {container.id for container in self._containers(name) if hooks}
            return self._schedule([name], restart)
        if restart or self._reporter.status(name).state != "ready":
            self._reporter.reset(name)
            self._loop.on_change()
        super().sync(name, overlays, restart, hooks)

    def poll(self, overlays: Overlays) -> None:
        """See ``Target``."""
        self._collect_steps()
        self._listed = self._list()
        services, delays = self.project.services, self._loop.delays()
        idle = (self._deployed & services.keys()) - {*self._pending, *self._steps, *self._failed}
        for name in sorted(idle):
            containers = [container for container in self._listed if container.service == name]
            self._reporter.check(name, containers, replicas_of(services[name]), name in delays, self._early[name])
        if self.is_deployed and self._applied is self.project:  # otherwise the new settings wait for their builds
            self._restart_where_needed(idle - {*self._held})
            for name in sorted(self._pending.keys() - {*self._steps, *self._held}):
                self._advance(name, overlays[name])
        self._catch_up([item for item in self._listed if item.service in idle - self._steps.keys()], overlays)

    def restart(self, overlays: Overlays, names: Collection[str]) -> None:
        """Restart the containers of these services."""
        for name in (name for name in names if name in self.project.services):
            report_progress(f"Restarting {name}")
            self._schedule([name], restarts=True)

    def retry(self, names: Collection[str]) -> None:
        """Start those of these services again that have failed."""
        self._schedule([name for name in names if self._reporter.has_failed(name)])

    def statuses(self) -> list[ServiceStatus]:
        """The state of each service."""
        statuses = []
        for name in self.project.services:
            status = self._reporter.status(name)
            containers = [{"id": item.id, "name": item.name} for item in self._listed if item.service == name]
            statuses.append(replace(status, containers=containers, error=self._pending.get(name, status.error)))
        return statuses

    def leave(self, overlays: Overlays) -> None:
        """After the loop has stopped, leave no service between its old and its new container."""
        self._finish_steps()

    def _finish_steps(self) -> None:
        for step in self._steps.values():
            if not step.is_pull:
                step.join()

    def _schedule(self, names: Collection[str], restarts: bool = False) -> None:
        for name in names:
            self._pending.setdefault(name, "")
            self._failed.discard(name)
            self._reporter.reset(name)
            if name in self._steps:
                self._steps[name].is_superseded = True
        self._restarts.update(names if restarts else ())

    def _restart_where_needed(self, idle: Collection[str]) -> None:
        """An editor replaces a file, and a mount keeps the old one. And nginx exits if a backend does not exist yet."""
        for name in idle:
            current = _mounted_inodes(self.project.services[name])
            if any(current.get(path, inode) != inode for path, inode in self._inodes[name].items()):
                report_progress(f"Restarting {name}: a mounted file was replaced")
                self._schedule([name], restarts=True)
        self._late = self._late & self.project.services.keys() - self._deployed
        for name in self._early.keys() & {*idle}:
            arrived = self._early[name] - self._late
            if arrived and self._reporter.has_failed(name):
                report_progress(f"Restarting {name}, which had started before {', '.join(sorted(arrived))}")
                self._schedule([name])
            elif self._reporter.status(name).is_settled:
                self._early[name] -= arrived

    def _has_changed(self, name: str) -> bool:
        """Whether a deployment has to visit a service, which would run a completed migration again."""
        project, previous = self.project, self._inputs.get(name)
        resources = [project.model[kind][key] for kind, key in project.references(name)]
        image = self._loop.pinned.get(full_name(project.image_of(name))) or self._loop.images.find(
            project.image_of(name)
        )
        self._inputs[name] = project.services[name], resources, image and image.id
        is_same = previous == self._inputs[name] and name in self._deployed and not has_sync_rules(project, name)
        return not is_same or not self._reporter.status(name).is_settled

    def _needs_pull(self, name: str) -> bool:
        is_forced = self.project.services[name].get("pull_policy") == "always"
        return is_forced or not find(self._client.inspect_image, self.project.image_of(name))

    def _advance(self, name: str, overlay: Overlay) -> None:
        project = self.project.choose([name], with_dependencies=False)
        if name in self._unpulled:
            pull = partial(ensure_images, self._context, self._client, project, False, None, quiet_pull=True)
            self._steps[name] = _Step(pull, self._loop.wake, is_pull=True)
            self._pending[name] = f"pulling {project.image_of(name)}"
            return
        try:
            reason = self._find_wait(project.services[name])
        except CtlError as err:
            return self._fail(name, str(err))
        if reason:
            if not self._pending[name].startswith("waiting"):
                report_detail(f"service {name} is {reason}")
            self._pending[name] = reason
            return
        del self._pending[name]
        self._inodes[name] = _mounted_inodes(project.services[name])
        self._early[name] = self._late - {name}
        # The thread gets a copy of the overlay, because the loop goes on changing it.
        steps, files = LabeledUp(self._resources, project, self._loop.pinned), Overlay(dict(overlay.entries))
        self._steps[name] = _Step(partial(self._start, name, steps, files, name in self._restarts), self._loop.wake)
        self._restarts.discard(name)

    def _find_wait(self, service: Service) -> str:
        """What a service waits for; empty if it can start. Raises CtlError if it would wait forever."""
        unmet = []
        for other, use in service.get("depends_on", {}).items():
            if other not in self.project.services or self._reporter.meets(other, use["condition"]):
                continue
            is_hopeless = use["condition"] == HEALTHY and self._reporter.lacks_health_check(other)
            if not use["required"] and (is_hopeless or self._reporter.status(other).state in ("failed", "completed")):
                warn(f"the optional dependency {other} failed to start")
            elif is_hopeless:
                fail(f"it waits for {other} to be healthy: give {other} a healthcheck, or change the condition")
            else:
                unmet.append(f"{other} {GOALS.get(use['condition'], 'to start')}")
        return f"waiting for {', '.join(unmet)}" if unmet else ""

    def _start(self, name: str, steps: LabeledUp, overlay: Overlay, restarts: bool) -> None:
        for container in self._containers(name) if restarts else ():
            stop_container(self._client, container, None, self.project)
        self._bring_up(steps, {name: overlay})
        self._resources.remove_old_packages(name)
        if restarts or steps.replaced:
            self._renewed.add(name)

    def _collect_steps(self) -> None:
        for name in [name for name, step in self._steps.items() if step.is_done]:
            step = self._steps.pop(name)
            if step.error and explain(step.error) is None:
                raise step.error
            if step.is_superseded or name not in self.project.services:
                pass
            elif step.error:
                self._fail(name, (explain(step.error) or "").removeprefix("error: "))
            elif step.is_pull:
                self._unpulled.discard(name)
            else:
                self._deployed.add(name)
            if name in self._renewed:
                self._renewed.discard(name)
                self._schedule(self.project.restarted_with([name]), restarts=True)

    def _fail(self, name: str, problem: str) -> None:
        self._pending.pop(name, None)
        self._failed.add(name)
        self._reporter.fail(name, problem)

    def _follow(self, container: Container) -> None:
        if container.id not in self._followed and self.project.services.get(container.service, {}).get("attach", True):
            self._followed.add(container.id)
            is_old = container.is_up and container.summary["Created"] < self._started_at
            start = {"tail": OLD_LINES} if is_old else {"since": self._started_at}
            self._logs.add_as(container.service, container, start)

    def _remove_unused_images(self) -> None:
        with suppress(errors.ApiError, CtlError):  # what a stopped cluster or engine uses is not known
            used = run_blocking(self._cluster.workload_images())
            used += self._resources.images_in_use()
            self._loop.images.remove_pinned([*used, *(image.name for image in self._loop.pinned.values())])


def find_service(name: str, known: Collection[str]) -> str:
    """The service with this name, which may be spelled as that of its workload would be. Raises CtlError."""
    matches = [name] if name in known else [other for other in known if object_name(other) == object_name(name)]
    return (
        matches[0] if matches else fail(f"there is no service {name}: the application has {', '.join(sorted(known))}")
    )


def _mounted_inodes(service: Service) -> dict[str, int]:
    """The inodes of the single files that a service mounts from the host."""
    paths = [mount.get("source", "") for mount in service.get("volumes", ()) if mount["type"] == "bind"]
    return {path: inode for path in paths if (inode := file_inode(path))}
