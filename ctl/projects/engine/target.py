"""Applies the edit loop's deployments and file syncs to containers on the Compose engine."""

import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.engine.files import ContainerFiles
from knarr.ctl.client.engine.streams import execute
from knarr.ctl.projects.compose.model import Hook
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.containers import Container, containers_of, run_hooks, stop_container
from knarr.ctl.projects.engine.engine_requests import exec_body
from knarr.ctl.projects.engine.images import ensure_images
from knarr.ctl.projects.engine.logs import Logs
from knarr.ctl.projects.engine.sync_records import SyncRecord
from knarr.ctl.projects.engine.up import Up
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.loop import NeedsRebuild, Overlays
from knarr.ctl.projects.watch.overlay import Entries, Overlay, archive, deleted_paths, find_corrections, plan_sync
from knarr.ctl.projects.watch.rules import Rule, rules_of


class Containers:
    """Deploys services and syncs files for ``ctl compose watch``.

    Files are copied and removed through the engine's API, so the container needs no programs and no write permission.
    A container is replaced only if its settings or its image have changed, because that deletes the container's files.
    """

    keeps_files = True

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
        self._started: set[str] = set()
        """The services that have been started during this run."""
        self._completed: set[str] = set()
        """The IDs of the containers that had completed during this run when the last deployment began."""
        self._present: dict[str, Entries] = {}
        """The synced files that each container has received in this run or an earlier one, keyed by container ID."""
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
        self._begin_deployment()
        names = self.project.services if rebuilt is None else [*rebuilt, *self.project.restarted_with(rebuilt)]
        if due := [name for name in names if name not in held]:
            project = self.project.choose(due, with_dependencies=False)
            ensure_images(self._context, self._client, project, False, None if rebuilt is None else "missing")
            is_late = any(not self._containers(name) for name in due)  # its dependencies may still be starting
            steps = Up(self._client, project, self._timeout, self.project.services if is_late else ())
            steps.completed = self._completed
            # A changed network stops all its containers, also those that still wait for their builds.
            (Up(self._client, self.project, self._timeout) if rebuilt is None else steps).create_resources()
            self._bring_up(steps, {name: overlays[name] for name in due})

    def _begin_deployment(self) -> None:
        """Find the completed containers. Call this before any container is stopped, since that may exit with 0 too."""
        self.is_started = True
        started = [container for container in self._containers() if container.service in self._started]
        self._completed = {container.id for container in started if self._has_completed(container)}

    def _has_completed(self, container: Container) -> bool:
        """Return whether a container has exited with code 0. For a server, even that counts as a crash."""
        is_server = self.project.services[container.service].get("ports") and not self.project.is_task(
            container.service
        )
        if container.summary["State"] != "exited" or is_server:
            return False
        return self._client.inspect_container(container.path)["State"]["ExitCode"] == 0

    def _bring_up(self, steps: Up, overlays: Overlays) -> None:
        """Create the services' containers, bring their synced files up to date, and start them."""
        steps.create()
        hooks: list[tuple[Container, Hook]] = []
        for name, overlay in overlays.items():
            for container in self._containers(name):
                rules = self._correct(container, overlay)
                self._apply(container, overlay)
                hooks += [(container, rule.hook) for rule in rules if rule.action == "sync+exec" and rule.hook]
                if any(rule.action == "sync+restart" for rule in rules):
                    steps.completed.discard(container.id)
                    stop_container(self._client, container, self._timeout, self.project)
        steps.start(lambda container, since: self._follow(container))
        self._started.update(overlays)
        for container, hook in hooks:
            if self._client.inspect_container(container.path)["State"]["Running"]:
                self._run_hook(container, hook)

    def _correct(self, container: Container, overlay: Overlay) -> list[Rule]:
        """Update the files that were synced before the last build, and return the rules of those that had changed.

        Such files remain in a container whose image the build did not change, for example after an edit was reverted.
        """
        earlier = {target: entry for target, entry in self._synced(container).items() if target not in overlay.entries}
        if not earlier:
            return []
        own_rules = [rule for rule in rules_of(self.project, warn) if rule.service == container.service]
        corrections, rules = find_corrections(earlier, own_rules)
        try:
            if self._apply(container, Overlay(dict(corrections))):
                report_progress(f"Container {container.name} Synced")
        except NeedsRebuild as err:
            warn(f"{err}. It may have outdated files until you remove it with 'ctl container rm -f {container.name}'")
        return rules

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """Sync files into a service's containers. Crashed containers are started, in case the change fixes them."""
        for container in self._containers(name):
            if self._apply(container, overlays[name]):
                report_progress(f"Container {container.name} Synced")
            for hook in hooks if container.summary["State"] == "running" else ():
                self._run_hook(container, hook)
            is_down = container.summary["State"] in ("exited", "created", "restarting")
            if restart or (is_down and not self._has_completed(container)):
                self._completed.discard(container.id)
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
            if self._apply(container, overlay):
                report_progress(f"Container {container.name} Synced")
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

    def _record_of(self, container: Container) -> SyncRecord:
        return SyncRecord(self._context.layout, container.id, self.project.directory)

    def _synced(self, container: Container) -> Entries:
        if container.id not in self._present:
            self._present[container.id] = self._record_of(container).read()
        return self._present[container.id]

    def _apply(self, container: Container, overlay: Overlay) -> bool:
        """Apply the changes that a container lacks, and return whether there were any. Raises NeedsRebuild."""
        present = self._synced(container)
        missing = overlay.missing_from(present)
        if not missing:
            return False
        self._present[container.id] = {**present, **missing}  # a failure is reported once
        # A file may replace a directory only as it did on the host. Otherwise, the directory has the container's data.
        replaces = any(present.get(path, entry).is_directory != entry.is_directory for path, entry in missing.items())
        files = ContainerFiles(self._client, container.path)
        try:
            with self._record_of(container).adding(missing):
                applicable, sources = plan_sync(missing, files, _mounts_of(container))
                if sources:
                    options = {"path": "/", "copyUIDGID": True, "noOverwriteDirNonDir": not replaces}
                    self._client.open("PUT", files.url, [archive(sources)], **options).read()
                removal = {"Files": deleted_paths(applicable, False), "Directories": deleted_paths(applicable, True)}
                if any(removal.values()):
                    self._client.post(f"/knarr{container.path}/remove-files", removal)
        except DaemonError as err:
            raise NeedsRebuild(container.service, f"cannot sync files to {container.name}: {err}") from None
        return True

    def _run_hook(self, container: Container, hook: Hook) -> None:
        if code := execute(self._client, container.id, exec_body(hook)):
            report_progress(f"Warning: the command of sync+exec exited with code {code} in {container.name}")


def _mounts_of(container: Container) -> list[str]:
    return [mount["Destination"] for mount in container.summary["Mounts"] or ()]
