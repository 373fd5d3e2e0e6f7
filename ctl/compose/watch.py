"""``ctl compose watch``: the edit loop, with the engine's containers as its target."""

import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from ctl.client.docker.errors import DaemonError
from ctl.client.docker.streams import execute
from ctl.compose.group import SERVICES, Session, compose_command
from ctl.lib.errors import fail
from ctl.lib.parsing import cli
from ctl.projects.compose.model import Hook
from ctl.projects.compose.progress import report_progress
from ctl.projects.compose.project import Project
from ctl.projects.engine.containers import Container, containers_of, run_hooks, stop_container
from ctl.projects.engine.engine_requests import exec_body
from ctl.projects.engine.images import ensure_images
from ctl.projects.engine.logs import Logs
from ctl.projects.engine.up import Up
from ctl.projects.watch.loop import Loop, NeedsRebuild, Overlays
from ctl.projects.watch.overlay import Entries, Overlay, archive, copied, removal_commands
from ctl.projects.watch.rules import has_sync_rules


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
    target = Containers(session, lambda sources: session.project(names, sources).choose(names), logs)
    target.is_started = no_up
    Loop(session.context, prune).run(target, is_running=no_up)


class Containers:
    """A ``Target`` of the edit loop. The engine copies the files, so an image needs no tar, and any user works."""

    def __init__(
        self,
        session: Session,
        load: Callable[[set[Path]], Project],
        logs: Logs,
        timeout: int | None = None,
    ) -> None:
        self._session, self._client, self._load, self._logs = session, session.client, load, logs
        self._timeout = timeout
        self.is_started = False
        """If false, the next deployment replaces the containers to which an earlier run may have synced files."""
        self._present: dict[str, Entries] = {}
        """What each container has of its service's overlay, by ID."""
        self._hooked: set[str] = set()
        """The containers in which the hooks of the overlay have run."""
        self._followed: set[str] = set()
        self._started_at = time.time()

    def load(self, sources: set[Path]) -> Project:
        """See ``Target``."""
        if "-" in self._session.context.of_compose["files"]:
            fail("a Compose file on stdin cannot be watched: specify a file with -f")
        self.project = self._load(sources)
        if not any("build" in service or service.get("develop") for service in self.project.services.values()):
            fail("there is nothing to watch: no selected service has a build section or develop.watch rules")
        return self.project

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None) -> None:
        """See ``Target``. New containers get their files before they start."""
        project = self.project
        if rebuilt is not None:
            images = {*map(project.image_of, rebuilt)}
            names = [name for name in project.services if project.image_of(name) in images]
            project = project.choose([*names, *project.restarted_with(names)], with_dependencies=False)
        else:
            ensure_images(self._session.context, self._client, project, False, None)
        steps = Up(self._client, project, self._timeout)
        steps.create_resources()
        # These may have synced files that the overlay no longer lists, even if the image is the same as before.
        stale = {
            c.service for c in self._containers() if {*self._present.get(c.id, ())} - {*overlays[c.service].entries}
        }
        stale |= {name for name in project.services if not self.is_started and has_sync_rules(project, name)}
        self.is_started = True
        steps.create(lambda name: True if name in stale else None)
        for container in self._containers():
            self._copy(container, overlays[container.service])
        steps.start(lambda container, since: self._follow(container))

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """See ``Target``. A container that has exited is started, because the change may be its fix."""
        for container in self._containers(name):
            if self._copy(container, overlays[name]):
                report_progress(f"Container {container.name} Synced")
            if container.summary["State"] == "running":
                self._remove(container, overlays[name])
                for hook in hooks:
                    self._run_hook(container, hook)
            elif not all(entry.stamp for entry in overlays[name].missing_from(self._present[container.id]).values()):
                raise NeedsRebuild(name, "files were deleted while its container is not running")
            if restart or container.summary["State"] in ("exited", "created", "restarting"):
                stop_container(self._client, container, self._timeout, self.project)
                self._client.post(f"{container.path}/start")
                run_hooks(self._client, container, self.project.services[name], "post_start")
                report_progress(f"Container {container.name} Restarted")

    def poll(self, overlays: Overlays) -> None:
        """See ``Target``."""
        existing = containers_of(self._client, self.project.name, "")
        ids = {container.id for container in existing}
        self._present = {key: entries for key, entries in self._present.items() if key in ids}
        self._hooked &= ids
        self._followed &= ids
        for container in filter(self._is_selected, existing):
            if container.summary["State"] != "running":
                continue
            overlay = overlays[container.service]
            self._follow(container)
            if self._copy(container, overlay):
                report_progress(f"Container {container.name} Synced")
            self._remove(container, overlay)
            if container.id not in self._hooked:
                self._hooked.add(container.id)
                for hook in overlay.hooks:
                    self._run_hook(container, hook)

    def _containers(self, service: str = "") -> list[Container]:
        return [*filter(self._is_selected, containers_of(self._client, self.project.name, service))]

    def _is_selected(self, container: Container) -> bool:
        return not container.is_one_off and container.service in self.project.services

    def _follow(self, container: Container) -> None:
        if container.id not in self._followed:
            self._followed.add(container.id)
            is_shown = self.project.services[container.service].get("attach", True)
            self._logs.add_until_removed(container, self._started_at, is_shown)

    def _copy(self, container: Container, overlay: Overlay) -> bool:
        """Copy the files that a container lacks, and return whether there were any. Raises NeedsRebuild."""
        present = self._present.setdefault(container.id, {})
        missing = {target: entry for target, entry in overlay.missing_from(present).items() if entry.stamp}
        if not missing:
            return False
        self._present[container.id] = {**present, **missing}  # a failure is reported once
        data = archive({target: entry.source for target, entry in copied(missing).items()})
        try:
            self._client.open("PUT", f"{container.path}/archive", [data], path="/", copyUIDGID=True).read()
        except DaemonError as err:
            raise NeedsRebuild(container.service, f"cannot copy files to {container.name}: {err}") from None
        return True

    def _remove(self, container: Container, overlay: Overlay) -> None:
        """Apply the deletions that a running container lacks. Raises NeedsRebuild."""
        missing = overlay.missing_from(self._present[container.id])
        self._present[container.id] = dict(overlay.entries)
        for command in removal_commands(missing):
            try:
                code = self._run_quietly(container, command)
            except DaemonError:
                code = 127
            if code and command[0] == "rm":
                raise NeedsRebuild(
                    container.service, f"cannot delete files in {container.name}: rm is missing or has failed"
                )
            if command[0] == "rm":
                report_progress(f"Container {container.name} Synced")

    def _run_quietly(self, container: Container, command: Sequence[str]) -> int:
        body = {"Cmd": command, "User": "0", "AttachStdout": True, "AttachStderr": True}
        path = "/exec/" + self._client.post(f"{container.path}/exec", body)["Id"]
        self._client.upgrade(f"{path}/start", {}).read()
        return int(self._client.get(f"{path}/json")["ExitCode"] or 0)

    def _run_hook(self, container: Container, hook: Hook) -> None:
        if code := execute(self._client, container.id, exec_body(hook)):
            report_progress(f"Warning: the command of sync+exec exited with code {code} in {container.name}")
