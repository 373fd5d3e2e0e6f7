"""The edit loop: turns changes of files into builds, deployments and syncs.

The loop records what is still to do, and removes a step only when it has succeeded. After a failure it prints the
error, and the next change tries again.

| a change to | is recorded as | and causes |
| --- | --- | --- |
| a Compose file, env file or manifest | ``_needs_load`` | a load, a build of all images, and a deployment |
| a file of a ``rebuild`` rule, or a Dockerfile | ``_unbuilt`` | a build of the service's image, and a deployment |
| a file of a ``sync`` rule | an entry in the service's overlay | a copy to its containers |

The overlay of a service is all that was synced since its last build. The target keeps each container equal to its image
plus the overlay, also a container that starts later. So a restart never brings back old files.
"""

import gc
import io
import queue
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout, suppress
from dataclasses import dataclass, replace
from os.path import relpath
from pathlib import Path
from typing import Protocol

from ctl.client.context import Context
from ctl.lib.errors import CtlError, explain
from ctl.projects.compose.build import build
from ctl.projects.compose.build_order import bases_of, full_name, in_build_order, sharing_build, with_dependents
from ctl.projects.compose.model import Hook
from ctl.projects.compose.progress import report_progress, warn
from ctl.projects.compose.project import Project
from ctl.projects.watch.files import Change, Watcher
from ctl.projects.watch.images import Image, Images, draft_name
from ctl.projects.watch.overlay import Overlay
from ctl.projects.watch.rules import RELOAD, Rule, reload_rules, rules_of

POLL_S = 0.5
PRUNE_S = 60.0
NAMES_SHOWN = 3
OUTPUT_LINES = 40
"""How much of the output of a failed build is shown, if builds are quiet."""

Overlays = Mapping[str, Overlay]
"""By service."""


class NeedsRebuild(CtlError):
    """Only a new image can bring a service's containers up to date."""

    def __init__(self, service: str, reason: str) -> None:
        super().__init__(reason)
        self.service = service


@dataclass(frozen=True)
class Build:
    """The last build of a service's image. ``finished_at`` is a Unix time, or 0; ``error`` includes the output."""

    is_running: bool = False
    finished_at: float = 0
    seconds: float = 0
    error: str = ""


class Target(Protocol):
    """Where the services run. The methods raise the errors that ``ctl.lib.errors.explain`` knows."""

    def load(self, sources: set[Path]) -> Project:
        """Read the project. Add the files that define it to ``sources``, also those that are missing or invalid."""

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None) -> None:
        """Run the project with its current images. ``rebuilt`` are the services whose images may have changed, or None
        after a load. A sync of an earlier run must not survive the first call."""

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """Bring a service's containers up to date, then run ``hooks`` in them or restart them. Raises NeedsRebuild."""

    def poll(self, overlays: Overlays) -> None:
        """Bring new containers up to date, follow their logs, and report their state. Raises NeedsRebuild."""


class Loop:
    """The edit loop of one project. Only ``wake`` and ``call_soon`` may be called from another thread.

    If it ``is_quiet``, it prints the output of a build only if that fails. With an ``owner``, each build also gets a
    name of its content (``images.py``).
    """

    def __init__(self, context: Context, prunes: bool = True, is_quiet: bool = False, owner: str = "") -> None:
        self._owner = owner
        self.pinned: dict[str, Image] = {}
        """The last build of each image, by its ``full_name``."""
        self.on_prune: Callable[[], object] = lambda: None
        """Called when unused images should be removed."""
        self._context, self._prunes, self._is_quiet = context, prunes, is_quiet
        self.builds: dict[str, Build] = {}
        self.error = ""
        """Why the project cannot be loaded, built or deployed."""
        self.on_change: Callable[[], object] = lambda: None
        """Called when ``builds``, ``error`` or the target's state may have changed."""
        self._calls: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        self.images = Images(context)
        self._events: queue.SimpleQueue[set[Path] | CtlError] = queue.SimpleQueue()
        self._watcher = Watcher(self._events.put)
        self.overlays: dict[str, Overlay] = defaultdict(Overlay)
        self._sources: set[Path] = set()
        self._rules: list[Rule] = []
        self._needs_load = self._needs_full_deploy = False
        self._unbuilt: set[str] = set()
        self._undeployed: set[str] = set()
        self._poll_error = ""

    def wake(self) -> None:
        """Call the target's ``poll`` soon."""
        self._events.put(set())

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call ``function`` in the loop, and then do what is still to do. It may raise as the target's methods do."""
        self._calls.put(function)
        self.wake()

    def rebuild(self, names: Collection[str] | None) -> None:
        """Build these services again, besides retrying what has failed. None reloads and deploys everything."""
        self._needs_load |= names is None and not self.error
        self._unbuilt |= {name for name in names or () if "build" in self._project.services.get(name, {})}

    def run(self, target: Target, is_running: bool = False) -> None:
        """Deploy the project unless it ``is_running``, and watch it until KeyboardInterrupt.

        Raises CtlError if the project cannot be loaded at the start, or its files cannot be watched.
        """
        self._target = target
        try:
            self._load()
            if is_running:
                self._unbuilt, self._needs_full_deploy = set(), False
            self._converge()
            report_progress("Watching for changes. Press Ctrl-C to stop.")
            pruned_at = time.monotonic()
            while True:
                if changes := self._watcher.changes(paths) if (paths := self._wait()) else []:
                    self._handle(changes)
                self._run_calls()
                self._poll()
                self.on_change()
                if time.monotonic() > pruned_at + PRUNE_S:
                    self._prune()
                    pruned_at = time.monotonic()
        except KeyboardInterrupt:
            self._prune()
            raise
        finally:
            self._watcher.close()

    def _run_calls(self) -> None:
        while not self._calls.empty():
            with _reporting(report_progress):
                try:
                    self._calls.get()()
                except NeedsRebuild as err:
                    self._schedule_rebuild(err)
            self._converge()

    def _prune(self) -> None:
        if self._prunes:
            self.on_prune()
            self.images.prune()
        gc.collect()  # ctl sets a threshold for short commands, at which garbage would stay for hours

    def _wait(self) -> set[Path]:
        """The paths of all events that have arrived, or that arrive within POLL_S."""
        paths: set[Path] = set()
        with suppress(queue.Empty):
            event = self._events.get(timeout=POLL_S)
            while not isinstance(event, CtlError):
                paths |= event
                event = self._events.get_nowait()
            raise event
        return paths

    def _load(self) -> None:
        """The watch begins before the build, so that a file that is saved during the build is not missed."""
        try:
            self._project = self._target.load(self._sources)
            self._unbuilt = {name for name, service in self._project.services.items() if "build" in service}
            self._unbuilt = _with_bases(self._project, self._unbuilt)
            self._update_rules()
        finally:
            self._watcher.set_rules([*reload_rules(self._sources), *self._rules])
        for name in self.overlays.keys() - self._project.services.keys():
            del self.overlays[name]
        self.builds = {name: build for name, build in self.builds.items() if name in self._unbuilt}
        for rule in self._rules:
            if rule.initial_sync and rule.target:
                for change in self._watcher.files_of(rule):
                    self.overlays[rule.service].add(change)
        self._needs_load, self._needs_full_deploy = False, True

    def _update_rules(self) -> None:
        self._rules = rules_of(self._project, warn)
        self._watcher.set_rules([*reload_rules(self._sources), *self._rules])

    def _handle(self, changes: Sequence[Change]) -> None:
        report_progress(f"Changed: {_summarize([*dict.fromkeys(relpath(change.path) for change in changes)])}")
        by_service: dict[str, list[Change]] = defaultdict(list)
        for change in changes:
            if change.rule.action == RELOAD:
                self._needs_load = True
                continue
            by_service[change.rule.service].append(change)
            if change.rule.target:
                self.overlays[change.rule.service].add(change)
            if change.rule.action == "rebuild":
                self._unbuilt.add(change.rule.service)
        for name, own in by_service.items():  # first, because builds take longer
            if name not in self._unbuilt and name in self._project.services:
                with _reporting(report_progress):
                    self._sync(name, own)
        self._converge(any(change.path.name.endswith(".dockerignore") for change in changes))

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
            self._target.sync(name, self.overlays, restart, self._remember_hooks(name, changes))
        except NeedsRebuild as err:
            self._schedule_rebuild(err)

    def _schedule_rebuild(self, err: NeedsRebuild) -> None:
        if "build" not in self._project.services[err.service]:
            raise CtlError(f"cannot sync {err.service}, which has no build section: {err}") from None
        report_progress(f"Rebuilding {err.service}: {err}")
        self._unbuilt.add(err.service)

    def _converge(self, has_new_ignores: bool = False) -> None:
        """Do what is still to do, up to the first failure."""
        self.error = ""
        with _reporting(self._report_failure):
            if self._needs_load:
                self._load()
            elif has_new_ignores:
                self._update_rules()
            self._unbuilt = with_dependents(self._project, self._unbuilt)
            for name in in_build_order(self._project, self._unbuilt):
                if name in self._unbuilt:
                    self._build(name)
                    for twin in sharing_build(self._project, name):
                        self.builds[twin] = self.builds[name]
                        self.overlays[twin].forget_built()
                        self._unbuilt.discard(twin)
                        self._undeployed.add(twin)
            if self._needs_full_deploy or self._undeployed:
                self._target.deploy(self.overlays, None if self._needs_full_deploy else self._undeployed)
                self._needs_full_deploy, self._undeployed = False, set()

    def _report_failure(self, text: str) -> None:
        self.error = text
        report_progress(f"{text}\nWaiting for a change to try again.")

    def _build(self, name: str) -> None:
        self.builds[name] = replace(self.builds.get(name, Build()), is_running=True, error="")
        self.on_change()
        output, started_at, error = io.StringIO(), time.monotonic(), ""
        try:
            with redirect_stdout(output if self._is_quiet else sys.stdout):
                self._build_image(name)
        except Exception as err:
            if tail := output.getvalue().splitlines()[-OUTPUT_LINES:]:
                report_progress("\n".join(tail))
            error = "\n".join([*tail, explain(err) or ""])
            raise
        finally:
            self.builds[name] = Build(False, time.time(), time.monotonic() - started_at, error)
        for line in output.getvalue().splitlines():
            if line.startswith("warning: "):
                warn(f"{name}: {line.removeprefix('warning: ')}")

    def _build_image(self, name: str) -> None:
        """Build on the bases that this loop has built, because another checkout may have moved their tags."""
        project = self._project
        image, service = project.image_of(name), (project.services | project.inactive)[name]
        section = service["build"].copy()
        for reference, base in bases_of(project, name).items():
            if "build" in (project.services | project.inactive).get(base, {}):
                pinned = self.pinned.get(full_name(project.image_of(base)))
                if pinned or reference in section.get("additional_contexts", {}):
                    source = f"docker-image://{pinned.id if pinned else project.image_of(base)}"
                    section["additional_contexts"] = {**section.get("additional_contexts", {}), reference: source}
        if self._owner:
            section["tags"] = [*section.get("tags", ()), draft_name(image, self._owner)]
            if (previous := self.images.find(image)) and previous.is_local:  # such as that of an earlier run
                self.images.record_build(image)
        services = {**project.services, name: service | {"build": section}}
        inactive = {other: item for other, item in project.inactive.items() if other != name}
        build(self._context, replace(project, model={**project.model, "services": services}, inactive=inactive), [name])
        self.images.record_build(image)
        if self._owner:
            self.pinned[full_name(image)] = self.images.pin(draft_name(image, self._owner))

    def _poll(self) -> None:
        """An error that persists, such as a stopped cluster, is printed once."""
        errors: list[str] = []
        with _reporting(errors.append):
            try:
                self._target.poll(self.overlays)
            except NeedsRebuild as err:
                self._schedule_rebuild(err)
                self._converge()
        if (error := "".join(errors)) and error != self._poll_error:
            report_progress(error)
        self._poll_error = error


@contextmanager
def _reporting(report: Callable[[str], object]) -> Iterator[None]:
    """Report a failure that the user can act on, and continue. Bugs are raised."""
    try:
        yield
    except Exception as err:
        if isinstance(err, BrokenPipeError) or (text := explain(err)) is None:
            raise
        report(text)


def _with_bases(project: Project, names: Collection[str]) -> set[str]:
    """``names``, and the services whose images their builds use, also if those are not selected."""
    result, services = list(names), project.services | project.inactive
    for name in result:  # the list grows during the loop
        bases = {base for base in bases_of(project, name).values() if "build" in services.get(base, {})}
        result += bases - {*result}
    return {*result}


def _summarize(names: Sequence[str]) -> str:
    rest = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(names[:NAMES_SHOWN]) + rest
