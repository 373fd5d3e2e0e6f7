"""Applies the edit loop's deployments and file syncs to containers on the Compose engine."""

import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.client.docker.engine import Client
from knarr.ctl.client.docker.errors import DaemonError
from knarr.ctl.client.docker.files import ContainerFiles
from knarr.ctl.client.docker.streams import execute
from knarr.ctl.projects.compose.model import Hook
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.containers import Container, containers_of, run_hooks, stop_container
from knarr.ctl.projects.engine.engine_requests import exec_body
from knarr.ctl.projects.engine.images import ensure_images
from knarr.ctl.projects.engine.logs import Logs
from knarr.ctl.projects.engine.up import Up
from knarr.ctl.projects.progress import report_progress
from knarr.ctl.projects.watch.loop import NeedsRebuild, Overlays
from knarr.ctl.projects.watch.overlay import Entries, Overlay, archive, plan_sync, removal_commands
from knarr.ctl.projects.watch.rules import has_sync_rules


class Containers:
    """Deploys services and syncs files for ``ctl compose watch``.

    Files are copied through the engine's API, so the container needs neither tar nor write permission.
    """

    def __init__(
        self,
        context: Context,
        client: Client,
        load: Callable[[set[Path]], Project],
        logs: Logs,
        timeout: int | None = None,
    ) -> None:
        self._context = context
        self._client = client
        self._load = load
        self._logs = logs
        self._timeout = timeout
        self.is_started = False
        self._stale: set[str] = set()
        """The services whose containers may have files that an earlier run has synced."""
        self._present: dict[str, Entries] = {}
        """The synced files that each container has received, keyed by container ID."""
        self._hooked: set[str] = set()
        """The IDs of the containers in which earlier ``sync+exec`` commands have been replayed."""
        self._followed: set[str] = set()
        self._started_at = time.time()

    def load(self, sources: set[Path]) -> Project:
        """Load the project, and add the files that define it to ``sources``."""
        self.project = self._load(sources)
        return self.project

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None, held: Collection[str]) -> None:
        """Create and start the containers of new or rebuilt services, except for the services in ``held``."""
        self._find_stale()
        names = self.project.services if rebuilt is None else [*rebuilt, *self.project.restarted_with(rebuilt)]
        if due := [name for name in names if name not in held]:
            project = self.project.choose(due, with_dependencies=False)
            ensure_images(self._context, self._client, project, False, None if rebuilt is None else "missing")
            is_late = any(not self._containers(name) for name in due)  # its dependencies may still be starting
            steps = Up(self._client, project, self._timeout, self.project.services if is_late else ())
            # A changed network stops all its containers, also those that still wait for their builds.
            (Up(self._client, self.project, self._timeout) if rebuilt is None else steps).create_resources()
            self._bring_up(steps, {name: overlays[name] for name in due})

    def _find_stale(self) -> None:
        if not self.is_started:
            self._stale = {name for name in self.project.services if has_sync_rules(self.project, name)}
        self.is_started = True

    def _bring_up(self, steps: Up, overlays: Overlays) -> None:
        """Create the services' containers, copy the synced files into them, and start them."""

        def recreates(name: str) -> bool | None:
            """Return True if a service's containers may hold obsolete synced files, and None otherwise."""
            synced = {path for container in self._containers(name) for path in self._present.get(container.id, ())}
            return True if name in self._stale or synced - {*overlays[name].entries} else None

        steps.create(recreates)
        self._stale.difference_update(overlays)
        for name, overlay in overlays.items():
            for container in self._containers(name):
                self._copy(container, overlay)
        steps.start(lambda container, since: self._follow(container))

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """Sync files into a service's containers. Exited containers are started, in case the change fixes them."""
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
        """Sync files into newly started containers, and follow their logs."""
        self._catch_up(self._list(), overlays)

    def _list(self) -> list[Container]:
        """Return the selected services' containers, and forget any containers that no longer exist."""
        known = {*self._present, *self._followed}  # first, because another thread may add a container
        existing = containers_of(self._client, self.project.name, "")
        for key in known - {container.id for container in existing}:
            self._present.pop(key, None)
            self._hooked.discard(key)
            self._followed.discard(key)
        return [*filter(self._is_selected, existing)]

    def _catch_up(self, containers: Sequence[Container], overlays: Overlays) -> None:
        for container in containers:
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
        # A file may replace a directory only as it did on the host. Otherwise, the directory has the container's data.
        replaces = any(present.get(path, entry).is_directory != entry.is_directory for path, entry in missing.items())
        files = ContainerFiles(self._client, container.path)
        try:
            _, sources = plan_sync(missing, files, _mounts_of(container))
            data = archive(sources)
            self._client.open(
                "PUT", files.url, [data], path="/", copyUIDGID=True, noOverwriteDirNonDir=not replaces
            ).read()
        except DaemonError as err:
            raise NeedsRebuild(container.service, f"cannot copy files to {container.name}: {err}") from None
        return True

    def _remove(self, container: Container, overlay: Overlay) -> None:
        """Apply pending file deletions in a running container. Raises NeedsRebuild."""
        missing = overlay.missing_from(self._present[container.id])
        self._present[container.id] = dict(overlay.entries)
        deletions, _ = plan_sync(missing, ContainerFiles(self._client, container.path), _mounts_of(container))
        for command in removal_commands(deletions):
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
        # The container's own user may lack the permission to delete files of the image.
        body = {"Cmd": command, "User": "0", "AttachStdout": True, "AttachStderr": True}
        path = "/exec/" + self._client.create(f"{container.path}/exec", body)["Id"]
        self._client.upgrade(f"{path}/start", {}).read()
        return int(self._client.inspect_exec(path)["ExitCode"] or 0)

    def _run_hook(self, container: Container, hook: Hook) -> None:
        if code := execute(self._client, container.id, exec_body(hook)):
            report_progress(f"Warning: the command of sync+exec exited with code {code} in {container.name}")


def _mounts_of(container: Container) -> list[str]:
    return [mount["Destination"] for mount in container.summary["Mounts"] or ()]
