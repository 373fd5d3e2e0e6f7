"""Builds a project's images in background threads, running independent builds in parallel.

A build stays queued until its base images are built and no conflicting build is running. It then runs, and succeeds or
fails. It is queued again when it or one of its base images is requested. A service can be both running and queued,
because the running build may have missed a change.

Each build thread records its results only in its own ``_Job``.
"""

import re
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from pathlib import Path

from knarr.containers.image_names import repository_of
from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.thread_output import LineWriter, redirect_thread_stdout
from knarr.ctl.lib.errors import explain
from knarr.ctl.projects.compose.build import build
from knarr.ctl.projects.compose.build_order import bases_of, full_name, in_build_order, sharing_build, with_dependents
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import report_output, report_progress, warn
from knarr.ctl.projects.watch.extension import Extension
from knarr.ctl.projects.watch.images import Image, Images, draft_name

PARALLEL_MAX = 4
"""The maximum number of concurrent builds, which limits memory and CPU use when many images change at once."""
LOG_LINES = 400
OUTPUT_LINES = 40
"""The number of output lines to show for a failed build when build output is otherwise hidden."""
_STEP = re.compile(r"Step (\S+) : (.*)")
"""Matches the line of build output that announces a Dockerfile instruction, such as ``Step 2/5 : RUN make``."""


@dataclass(frozen=True)
class Build:
    """The status of a service's latest image build.

    ``finished_at`` is a Unix time, or 0 if no build has finished. ``error`` includes the last lines of output.
    """

    is_running: bool = False
    finished_at: float = 0
    seconds: float = 0
    error: str = ""
    log: str = ""
    elapsed_s: int = 0
    """How long the running build has taken so far."""
    step: str = ""
    """The Dockerfile instruction that started most recently, or the last output line for builders such as Jib."""


@dataclass
class _Job:
    """A build in progress. ``services`` lists all services that share the resulting image."""

    project: Project
    name: str
    services: list[str]
    started_at: float = field(default_factory=time.monotonic)
    lines: deque[str] = field(default_factory=lambda: deque(maxlen=LOG_LINES))
    step: str = ""
    error: Exception | None = None
    is_done: bool = False


class Builder:
    """Schedules and runs image builds. When a build ends, ``on_done`` is called from the build's thread."""

    def __init__(
        self, context: Context, images: Images, owner: str, is_quiet: bool, on_done: Callable[[], object]
    ) -> None:
        self._context = context
        self._images = images
        self._owner = owner
        self._is_quiet = is_quiet
        self._on_done = on_done
        self.pinned: dict[str, Image] = {}
        """The last successful build of each image, keyed by normalized image name."""
        self.failed: set[str] = set()
        self._queued: dict[str, set[str]] = {}
        """Maps each queued service to the services that build its base images, in build order."""
        self._jobs: list[_Job] = []
        self._warned: dict[str, str] = {}
        """Maps each build warning to the first service that produced it, so that it is printed only once."""
        self._finished: dict[str, Build] = {}

    @property
    def queued(self) -> set[str]:
        """The services whose builds have not started."""
        return {*self._queued}

    @property
    def running(self) -> set[str]:
        """The services whose builds are running."""
        return {name for job in self._jobs for name in job.services}

    @property
    def blocked(self) -> dict[str, str]:
        """Maps each queued service that depends on a failed build to the service whose build failed."""
        return {name: min(bases & self.failed) for name, bases in self._queued.items() if bases & self.failed}

    @property
    def outdated(self) -> set[str]:
        """The services whose builds are queued, running or failed."""
        return {*self._queued, *self.running, *self.failed}

    @property
    def in_progress(self) -> set[str]:
        """The services whose builds are running, or are queued and not blocked by a failure."""
        return self.running | (self._queued.keys() - self.blocked.keys())

    def builds(self) -> dict[str, Build]:
        """Return each service's build status. A queued build counts as running unless it is blocked."""
        builds = {name: self._finished.get(name, Build()) for name in (*self._finished, *self.outdated)}
        for name in self.in_progress:
            builds[name] = replace(builds[name], is_running=True, error="", log="")
        for job in self._jobs:
            lines = job.lines.copy()
            step = job.step or (lines[-1] if lines else "")
            elapsed_s = int(time.monotonic() - job.started_at)
            for name in job.services:
                builds[name] = replace(builds[name], log="\n".join(lines), step=step, elapsed_s=elapsed_s)
        return builds

    def reset(self, project: Project, skipped: Collection[str]) -> None:
        """Switch to a reloaded project, and queue the builds of its services, except for those in ``skipped``.

        The results of builds that are still running will be discarded.
        """
        self._project = project
        self._queued = {}
        self.failed = set()
        built = {name for name, service in project.services.items() if "build" in service}
        names = with_bases(project, built)
        self._finished = {name: item for name, item in self._finished.items() if name in names}
        self.request(with_bases(project, built.difference(skipped)))

    def request(self, names: Collection[str]) -> None:
        """Queue builds for the named services, their failed base images, and all images built on top of them."""
        if not names:
            return
        project = self._project
        requested = with_dependents(project, {*names} | (with_bases(project, names) & self.failed))
        self.failed -= {twin for name in requested for twin in sharing_build(project, name)}
        ordered = in_build_order(project, {*requested, *self._queued})
        # If two Dockerfiles name each other's images, the first must not wait for the second.
        self._queued = {name: with_bases(project, [name]) - {*ordered[index:]} for index, name in enumerate(ordered)}

    def start(self, extension: Extension) -> None:
        """Start the queued builds that are ready to run."""
        for name, bases in [*self._queued.items()]:
            if name not in self._queued or bases & self.outdated or len(self._jobs) >= PARALLEL_MAX:
                continue
            if any(_conflict_keys(self._project, name) & _conflict_keys(job.project, job.name) for job in self._jobs):
                continue
            twins = sharing_build(self._project, name)
            job = _Job(self._project, name, [n for n in twins if n in self._queued or n in self._project.services])
            self._queued = {other: item for other, item in self._queued.items() if other not in twins}
            self._jobs.append(job)
            threading.Thread(target=self._run, args=(job, extension), name=f"build {name}", daemon=True).start()

    def collect(self) -> set[str]:
        """Report the builds that have ended, and return the services that have a new image."""
        built: set[str] = set()
        for job in [job for job in self._jobs if job.is_done]:
            self._jobs.remove(job)
            try:
                self._record_image(job)
                error = ""
            except Exception as err:
                if isinstance(err, BrokenPipeError) or not (error := explain(err) or ""):
                    raise
            is_superseded = any(name in self._queued for name in job.services)
            # A failure is not reported if another build is queued, because the newer change may have fixed it.
            if job.project is self._project and not (error and is_superseded):
                self._report(job, error)
                (self.failed if error else built).update(job.services)
        return built

    def _record_image(self, job: _Job) -> None:
        if job.error:
            raise job.error
        image = job.project.image_of(job.name)
        self._images.record_build(image)
        if self._owner:
            self.pinned[full_name(image)] = self._images.pin(draft_name(image, self._owner))

    def _report(self, job: _Job, error: str) -> None:
        log = "\n".join([*job.lines, error]).rstrip()
        last_lines = [*job.lines][-OUTPUT_LINES:]
        ending = "\n".join([*last_lines, error])
        result = Build(False, time.time(), time.monotonic() - job.started_at, ending if error else "", log)
        self._finished |= dict.fromkeys(job.services, result)
        if error:
            outcome = f"The build of {job.name} has failed. Waiting for a change to try again."
            if self._is_quiet and last_lines:
                report_output("\n".join(last_lines))
            report_progress(f"{error}\n{outcome}")

    def _run(self, job: _Job, extension: Extension) -> None:
        image = job.project.image_of(job.name)
        try:
            if self._owner and (previous := self._images.find(image)) and previous.is_local:  # of an earlier run
                self._images.record_build(image)
            output = LineWriter(lambda text: self._log(job, text))
            with redirect_thread_stdout(output), extension.building(job.name, image):
                if "program" in (job.project.services | job.project.inactive)[job.name]["build"]:
                    self._build_with_program(job.name, image, extension)
                else:
                    build(self._context, self._with_own_images(job.project, job.name), [job.name])
        except Exception as err:  # the loop's thread reports it
            job.error = err
        job.is_done = True
        self._on_done()

    def _build_with_program(self, name: str, image: str, extension: Extension) -> None:
        with tempfile.TemporaryDirectory(prefix="knarr-build-") as scratch:
            archive = Path(scratch, "image.tar")
            draft = draft_name(image, self._owner)
            extension.run_program(name, draft, archive)
            self._images.load(archive, draft, image)

    def _log(self, job: _Job, text: str) -> None:
        for line in text.split("\n"):
            job.lines.append(line)
            if step := _STEP.fullmatch(line):
                job.step = f"step {step[1]}: {step[2]}"
            if not self._is_quiet:
                report_output(f"[{job.name}] {line}")
            elif line.startswith("warning: ") and self._warned.setdefault(line, job.name) == job.name:
                warn(f"{job.name}: {line.removeprefix('warning: ')}")

    def _with_own_images(self, project: Project, name: str) -> Project:
        """Return the project with a service's base images pinned to this process's builds.

        Plain tags are unreliable, because a build in another checkout may have moved them.
        """
        service = (project.services | project.inactive)[name]
        section = service["build"].copy()
        for reference, base in bases_of(project, name).items():
            if "build" in (project.services | project.inactive).get(base, {}):
                pinned = self.pinned.get(full_name(project.image_of(base)))
                if pinned or reference in section.get("additional_contexts", {}):
                    source = f"docker-image://{pinned.id if pinned else project.image_of(base)}"
                    section["additional_contexts"] = {**section.get("additional_contexts", {}), reference: source}
        if self._owner:
            section["tags"] = [*section.get("tags", ()), draft_name(project.image_of(name), self._owner)]
        services = {**project.services, name: service | {"build": section}}
        inactive = {other: item for other, item in project.inactive.items() if other != name}
        return replace(project, model={**project.model, "services": services}, inactive=inactive)


def _conflict_keys(project: Project, name: str) -> set[str]:
    """Return a build's image repository and its settings. Two builds conflict if either value is the same.

    If they ran concurrently, they would overwrite each other's temporary tag, or repeat work that could be cached.
    """
    return {repository_of(project.image_of(name)), repr((project.services | project.inactive)[name]["build"])}


def with_bases(project: Project, names: Collection[str]) -> set[str]:
    """Return ``names`` plus the services that build their base images, including unselected services."""
    result = list(names)
    services = project.services | project.inactive
    for name in result:  # the list grows during the loop
        bases = {base for base in bases_of(project, name).values() if "build" in services.get(base, {})}
        result += bases - {*result}
    return {*result}
