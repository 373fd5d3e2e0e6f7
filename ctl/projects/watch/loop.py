"""The edit loop, which turns file changes into builds, deployments and syncs.

The loop records the pending work for each service, and clears a step only after it succeeds. After a failure, it prints
the error and retries on the next change. Builds run in threads (``builder.py``). A service is deployed as soon as the
builds that it needs have finished (``dependencies.py``), so a slow or failed build does not delay unrelated services.

- A change to a Compose file, env file or manifest reloads the project, builds all images and redeploys.
- A change to a Dockerfile, or to a file under a ``rebuild`` rule, rebuilds and redeploys that service.
- A change to a file under a ``sync`` rule is copied into the containers. During a build, the copy is deferred until the
  new image is deployed, because the build may have missed the change.

A service's "overlay" is the set of files synced since its last build. The target keeps every container equal to its
image plus the overlay, including containers that start later. A restart therefore never brings back old files.
"""

import gc
import queue
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from os.path import relpath
from pathlib import Path
from typing import NamedTuple, Protocol

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError, explain
from knarr.ctl.projects.compose.model import Hook
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.builder import Builder, with_bases
from knarr.ctl.projects.watch.dependencies import awaited_build, users_of
from knarr.ctl.projects.watch.extension import Extension
from knarr.ctl.projects.watch.files import Watcher
from knarr.ctl.projects.watch.images import Images
from knarr.ctl.projects.watch.index import Change
from knarr.ctl.projects.watch.mounted import EXPLAIN, MountedFiles
from knarr.ctl.projects.watch.overlay import Overlay
from knarr.ctl.projects.watch.reach import find_unreached
from knarr.ctl.projects.watch.rules import RELOAD, Rule, reload_rules, rules_of
from knarr.ctl.projects.watch.shared import note_bind_mounts

POLL_S = 0.5
QUICK_POLL_S = 0.1
PRUNE_S = 60.0
NAMES_SHOWN = 3
GATHER_S = 5.0
"""How long to wait for all builds after loading the project, so that cached builds are deployed together."""

Overlays = Mapping[str, Overlay]
"""The synced files of each service, keyed by service name."""


class NeedsRebuild(CtlError):
    """Raised when a change cannot be synced, so that the service's image must be rebuilt."""

    def __init__(self, service: str, reason: str) -> None:
        super().__init__(reason)
        self.service = service


class Delay(NamedTuple):
    """The reason why a service is not running the latest code."""

    reason: str
    is_failure: bool = False


class Target(Protocol):
    """The interface through which the edit loop deploys and updates services.

    The methods may raise any error that ``knarr.ctl.lib.errors.explain`` can format for the user.
    """

    keeps_files: bool
    """Whether a container keeps its own files until it is replaced, so that a needless build would delete data."""

    def load(self, sources: set[Path]) -> Project:
        """Load the project, and add the files that define it to ``sources``, even if they are missing or invalid."""

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None, held: Collection[str]) -> None:
        """Deploy the project with its current images, leaving the services in ``held`` unchanged.

        ``rebuilt`` lists the services to update, or is None for a full deployment. Outdated files that an earlier run
        has synced must be corrected or discarded.
        """

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """Bring a service's containers up to date, then run ``hooks`` in them or restart them. Raises NeedsRebuild."""

    def poll(self, overlays: Overlays) -> None:
        """Bring new containers up to date, follow their logs, and report their state. Raises NeedsRebuild."""


class Loop:
    """The edit loop of one project. Only ``wake`` and ``call_soon`` may be called from another thread.

    If ``is_quiet`` is set, build output is printed only on failure. If ``owner`` is set, each build gets a unique tag,
    and a change synced to a base image also updates the images built on it.
    """

    def __init__(self, context: Context, prunes: bool = True, is_quiet: bool = False, owner: str = "") -> None:
        self._prunes = prunes
        self._follows_images = bool(owner)
        self.images = Images(context)
        self.builder = Builder(context, self.images, owner, is_quiet, self.wake)
        self.pinned = self.builder.pinned
        self.extension = Extension()
        self.error = ""
        """Why the project cannot be loaded or deployed."""
        self.polls_quickly = False
        """Whether the target expects a service to become ready at any moment."""
        self.on_prune: Callable[[], object] = lambda: None
        """Called when unused images should be removed."""
        self.on_edit: Callable[[], object] = lambda: None
        """Called before the loop acts on saved files."""
        self.on_change: Callable[[], object] = lambda: None
        """Called when a build, ``error`` or the target's state may have changed."""
        self._calls: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        self._events: queue.SimpleQueue[set[Path] | CtlError] = queue.SimpleQueue()
        self._watcher = Watcher(self._events.put)
        self.overlays: dict[str, Overlay] = defaultdict(Overlay)
        self._sources: set[Path] = set()
        self._rules: list[Rule] = []
        self.mounted = MountedFiles(explains=bool(owner))
        self._needs_load = self._needs_rules = self._needs_full_deploy = False
        self._builds_all = True
        """Whether the next load must also build the services that have not changed."""
        self._unbuilt: set[str] = set()
        """The services whose images have not been built since the last load."""
        self._undeployed: set[str] = set()
        self._deferred: dict[str, list[Change]] = {}
        self._sync_errors: dict[str, str] = {}
        self._poll_error = ""

    def wake(self) -> None:
        """Wake up the loop so that it polls the deployment target."""
        self._events.put(set())

    def call_soon(self, function: Callable[[], object]) -> None:
        """Schedule ``function`` to run in the loop's thread, which reports any user-facing error that it raises."""
        self._calls.put(function)
        self.wake()

    def rebuild(self, names: Collection[str] | None) -> None:
        """Rebuild the named services. If ``names`` is None, retry any failures, or else reload the project."""
        if names is None:
            if not (self.error or self.builder.failed):
                self._needs_load = self._builds_all = True
            return self.builder.request(self.builder.failed)
        self.builder.request(self.builder.builds().keys() & {*names, *users_of(self._project, names)})

    def reload(self) -> None:
        """Schedule a reload of the project."""
        self._needs_load = True
        self.error = ""
        self.wake()

    def fail_deployment(self, text: str) -> None:
        """Report that a deployment failed in the background, and retry it on the next change."""
        self._needs_full_deploy = True
        self._report_failure(text)

    def delays(self) -> dict[str, Delay]:
        """Return the services that are not running the latest code, with the reason for each."""
        outdated = self._undeployed | users_of(self._project, self.builder.outdated)
        awaited = self._find_held() | self.builder.blocked
        delays = {
            name: Delay(f"waiting for the build of {awaited[name]}" if name in awaited else "") for name in outdated
        }
        if self.error:
            delays = dict.fromkeys(outdated, Delay(f"not deployed: {self.error.removeprefix('error: ')}", True))
        return {name: Delay(text, True) for name, text in self._sync_errors.items()} | delays

    def run(self, target: Target, is_running: bool = False) -> None:
        """Deploy the project, unless ``is_running`` is set, and watch its files until KeyboardInterrupt.

        Raises CtlError if the project cannot be loaded at startup or its files cannot be watched.
        """
        self._target = target
        try:
            self._load(is_running)
            pruned_at = time.monotonic()
            is_announced = False
            while True:
                self._converge()
                if not is_announced and (self.error or not self.builder.in_progress):
                    report_progress("Watching for changes. Press Ctrl-C to stop.")
                    is_announced = True
                self._poll()
                self.on_change()
                if time.monotonic() > pruned_at + PRUNE_S and not self.builder.running:
                    self._prune()
                    pruned_at = time.monotonic()
                if changes := self._wait_for_changes():
                    report_progress(f"Changed: {_summarize([*dict.fromkeys(relpath(item.path) for item in changes)])}")
                    self.error = ""
                    self.on_edit()
                    self._handle(changes)
                self._run_calls()
        except KeyboardInterrupt:
            self._prune()
            raise
        finally:
            self._watcher.close()
            self.extension.close()

    def _run_calls(self) -> None:
        while not self._calls.empty():
            with _reporting(report_progress):
                try:
                    self._calls.get()()
                except NeedsRebuild as err:
                    self._schedule_rebuild(err)
            self.error = ""

    def _prune(self) -> None:
        if self._prunes:
            self.on_prune()
            self.images.prune()
        gc.collect()  # ctl sets a threshold for short commands, at which garbage would stay for hours

    def _wait_for_changes(self) -> list[Change]:
        paths = self._wait()
        if not paths:
            return []
        changes = self.mounted.filter(self._watcher.changes(paths))
        self._needs_rules |= not self.mounted.is_watching and any(rule.action == EXPLAIN for rule in self._rules)
        return self.extension.classify(changes)

    def _wait(self) -> set[Path]:
        """Wait briefly for file events, and return their paths."""
        paths: set[Path] = set()
        with suppress(queue.Empty):
            event = self._events.get(timeout=QUICK_POLL_S if self.polls_quickly else POLL_S)
            while not isinstance(event, CtlError):
                paths |= event
                event = self._events.get_nowait()
            raise event
        return paths

    def _load(self, is_running: bool = False) -> None:
        """Load the project, queue its builds, and start watching before they run so that no edit is missed."""
        try:
            project = self._target.load(self._sources)
            skipped = project.services.keys() if is_running else self._find_unchanged(project)
            self._project = project
            self.builder.reset(project, skipped)
            self._unbuilt = users_of(self._project, self.builder.queued)
            self._undeployed = set() if is_running else {*self._project.services}
            self._update_rules()
            note_bind_mounts(self._project)
        finally:
            # The files of a failed load are watched too, because the fix will be in one of them.
            self._watcher.set_rules([*reload_rules(self._sources), *self._rules])
        for name in self.overlays.keys() - self._project.services.keys():
            del self.overlays[name]
        for rule in self._rules:
            if rule.initial_sync and rule.target:
                for change in self._watcher.files_of(rule):
                    self.overlays[rule.service].add(change)
        self._needs_load = self._builds_all = False
        self._needs_full_deploy = not is_running
        self._loaded_at = time.monotonic()
        self._sync_errors = {}

    def _find_unchanged(self, project: Project) -> set[str]:
        """Return the services of a reloaded project that have the same settings as before, and are up to date.

        A build would add the synced files to their images. That would replace their containers, and repeat their tasks.
        """
        if self._builds_all or not self._target.keeps_files or project.name != self._project.name:
            return set()
        old, new = (item.services | item.inactive for item in (self._project, project))
        same = {name for name in new if new[name] == old.get(name)} - self.builder.outdated - self._sync_errors.keys()
        built = self.builder.builds().keys() & same
        return {name for name in built if with_bases(project, [name]) | users_of(project, [name]) <= same}

    def _update_rules(self) -> None:
        self._rules = rules_of(self._project, warn)
        self._rules += self.mounted.watch(self._project, self._rules)
        self._needs_rules = False
        self._watcher.set_rules([*reload_rules(self._sources), *self._rules])

    def _handle(self, changes: Sequence[Change], is_deferred: bool = False) -> None:
        self._needs_load |= any(change.rule.action == RELOAD for change in changes)
        self._needs_rules |= any(change.path.name.endswith(".dockerignore") for change in changes)
        # A saved Dockerfile may install from other files than before.
        self._needs_rules |= any(c.new and c.path == c.rule.path and c.rule.action == "rebuild" for c in changes)
        by_service: dict[str, list[Change]] = defaultdict(list)
        for change in changes:
            if change.rule.service in self._project.services:
                by_service[change.rule.service].append(change)
        stuck = {*self.builder.failed, *self.builder.blocked}  # any of their files may be the fix
        self.builder.request(
            [name for name, own in by_service.items() if name in stuck or any(c.rule.action == "rebuild" for c in own)]
        )
        for name in by_service if self._follows_images and not is_deferred else ():
            self._reach_other_services(name, changes)
        for name, own in by_service.items():
            own = self._deferred.pop(name, []) + [change for change in own if change.rule.action != "rebuild"]
            if own and self._defers_syncs(name):
                self._deferred[name] = own
                continue
            for change in own:
                if change.rule.target:
                    self.overlays[name].add(change)
            if own and name not in self.builder.outdated:
                self._sync_errors.pop(name, None)
                with _reporting(partial(self._report_sync_failure, name)):
                    self._sync(name, own)

    def _reach_other_services(self, name: str, changes: Sequence[Change]) -> None:
        dependents, sharing = find_unreached(self._project, name, changes)
        if name in users_of(self._project, self.builder.queued):
            return
        if dependents:
            report_progress(f"Rebuilding {name} instead of syncing it: {', '.join(sorted(dependents))} is built on it")
            return self.builder.request([name])
        for other in sorted(sharing):
            warn(
                f"{other} runs the image of {name}, but keeps the old files until the next build: "
                "give it the same rules under develop.watch"
            )

    def _defers_syncs(self, name: str) -> bool:
        return name in self.builder.running or name in self._undeployed - self.builder.queued

    def _report_sync_failure(self, name: str, text: str) -> None:
        self._sync_errors[name] = text
        report_progress(text)

    def _remember_hooks(self, name: str, changes: Sequence[Change]) -> list[Hook]:
        rules = dict.fromkeys(change.rule for change in changes)
        hooks = [rule.hook for rule in rules if rule.action == "sync+exec" and rule.hook]
        self.overlays[name].hooks += [hook for hook in hooks if hook not in self.overlays[name].hooks]
        return hooks

    def _sync(self, name: str, changes: Sequence[Change]) -> None:
        restart = any(change.rule.action.endswith("restart") for change in changes)
        try:
            if any(c.old and c.new and c.old.is_directory != c.new.is_directory and c.rule.target for c in changes):
                raise NeedsRebuild(name, "a file has replaced a directory, or a directory a file")
            with self.extension.syncing(name, changes):
                self._target.sync(name, self.overlays, restart, self._remember_hooks(name, changes))
        except NeedsRebuild as err:
            self._schedule_rebuild(err)

    def _schedule_rebuild(self, err: NeedsRebuild) -> None:
        if "build" not in self._project.services[err.service]:
            raise CtlError(f"cannot sync {err.service}, which has no build section: {err}") from None
        report_progress(f"Rebuilding {err.service}: {err}")
        self.builder.request([err.service])
        self.wake()

    def _converge(self) -> None:
        """Perform any pending reload, builds, deployment and deferred syncs.

        A failed load or deployment is retried only after a file change or a new image.
        """
        built = self.builder.collect()
        for name in built:
            self.overlays[name].forget_built()
        self._unbuilt -= users_of(self._project, built)
        self._undeployed |= users_of(self._project, built)
        reported = self.error  # each of several builds may be followed by the same failure
        if built and not self._needs_load:
            self.error = ""
        with _reporting(partial(self._report_failure, reported=reported)):
            if self._needs_load and not self.error:
                self._load()
            elif self._needs_rules and not self.error:
                self._update_rules()
            self._rebuild_synced_bases()
            self.builder.start(self.extension)
            if not self.error:
                self._deploy()
        for name in [name for name in self._deferred if not self._defers_syncs(name)]:
            self._handle(self._deferred.pop(name), is_deferred=True)

    def _rebuild_synced_bases(self) -> None:
        """Rebuild the base images of queued builds if files have been synced since those images were built."""
        synced = {name for name, overlay in self.overlays.items() if overlay.differs_from_image}
        if self._follows_images and synced and self.builder.queued:
            bases = with_bases(self._project, self.builder.queued) - self.builder.outdated
            self.builder.request([name for name in bases if users_of(self._project, [name]) & synced])

    def _find_held(self) -> dict[str, str]:
        """Map each service that cannot be deployed yet to the service whose build it is waiting for."""
        project = self._project
        building = users_of(project, self.builder.in_progress)
        failed = users_of(project, self.builder.outdated) - building
        awaited = {name: awaited_build(project, name, self._unbuilt, building, failed) for name in self._undeployed}
        return {name: other for name, other in awaited.items() if other}

    def _deploy(self) -> None:
        if self._needs_full_deploy and self.builder.in_progress and time.monotonic() < self._loaded_at + GATHER_S:
            return
        held = {*self._find_held()}
        if (due := self._undeployed - held) or self._needs_full_deploy:
            self.on_change()
            with self.extension.deploying():
                self._target.deploy(self.overlays, None if self._needs_full_deploy else due, held)
            self._needs_full_deploy = False
            self._undeployed = held
            self._sync_errors = {name: text for name, text in self._sync_errors.items() if name not in due}

    def _report_failure(self, text: str, reported: str = "") -> None:
        self.error = text
        if text != reported:
            report_progress(f"{text}\nWaiting for a change to try again.")

    def _poll(self) -> None:
        """Poll the deployment target and the extension. A persistent error is printed only once."""
        errors: list[str] = []
        with _reporting(errors.append):
            try:
                self._target.poll(self.overlays)
            except NeedsRebuild as err:
                self._schedule_rebuild(err)
            self.extension.poll()
        if (error := "".join(errors)) and error != self._poll_error:
            report_progress(error)
        self._poll_error = error


@contextmanager
def _reporting(report: Callable[[str], object]) -> Iterator[None]:
    """Pass user-facing errors to ``report`` and suppress them. Unexpected exceptions propagate."""
    try:
        yield
    except Exception as err:
        if isinstance(err, BrokenPipeError) or (text := explain(err)) is None:
            raise
        report(text)


def _summarize(names: Sequence[str]) -> str:
    rest = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(names[:NAMES_SHOWN]) + rest
