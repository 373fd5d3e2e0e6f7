"""The flags and preparation steps shared by ``ctl compose up``, ``create``, ``scale`` and ``run``."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from knarr.ctl.docker.compose.group import SERVICES, TIMEOUT, Session
from knarr.ctl.docker.compose.old_pods import move_from_pods
from knarr.ctl.docker.prompts import confirm
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.compose.project import Project, check, check_container_names, is_true
from knarr.ctl.projects.engine.containers import containers_of, remove_container, stop_container
from knarr.ctl.projects.engine.engine_requests import container_body
from knarr.ctl.projects.engine.images import ensure_images
from knarr.ctl.projects.engine.up import Up
from knarr.ctl.projects.progress import report_progress
from knarr.formats.units import is_number

NO_DEPS = cli.option("--no-deps", is_flag=True, help="Do not start dependencies.")
PREPARATION = cli.options(
    cli.option("--build", is_flag=True, help="Build all images, not only those that are missing."),
    cli.option("--no-build", is_flag=True, help="Do not build images, even if they are missing."),
    cli.option("--pull", type=cli.choice("always", "missing", "never", "build"), help="When to pull images."),
    cli.option("--quiet-pull", is_flag=True, help="Pull without progress output."),
    cli.option("--quiet-build", is_flag=True, help="Build without progress output."),
    NO_DEPS,
    cli.option(
        "--remove-orphans",
        is_flag=True,
        envvar="COMPOSE_REMOVE_ORPHANS",
        help="Remove the containers of undefined services, and exited one-off containers.",
    ),
)
CREATION = cli.options(
    SERVICES,
    PREPARATION,
    TIMEOUT,
    cli.option("--force-recreate", is_flag=True, help="Recreate containers even if nothing has changed."),
    cli.option("--always-recreate-deps", is_flag=True, help="Recreate the dependencies of the named services."),
    cli.option("--no-recreate", is_flag=True, help="Keep existing containers."),
    cli.option("-V", "--renew-anon-volumes", is_flag=True, help="Recreate containers with new anonymous volumes."),
    cli.option("--scale", "scales", multiple=True, metavar="SERVICE=N", help="Scale SERVICE to N; repeatable."),
    cli.option("-y", "--yes", is_flag=True, help="Recreate volumes whose settings have changed, deleting their data."),
)
WAITING = cli.options(
    cli.option("--wait", is_flag=True, help="Wait until the containers are running and healthy, then detach."),
    cli.option(
        "--wait-timeout",
        type=cli.at_least(0),
        default=0,
        metavar="SECONDS",
        help="Timeout for --wait, and for each condition of depends_on.",
    ),
)


@dataclass(frozen=True)
class Creation:
    """The command-line options that control how containers are created. The methods raise CtlError."""

    names: Sequence[str] = ()
    build: bool = False
    no_build: bool = False
    pull: str | None = None
    quiet_pull: bool = False
    quiet_build: bool = False
    no_deps: bool = False
    remove_orphans: bool = False
    timeout: int | None = None
    force_recreate: bool = False
    always_recreate_deps: bool = False
    no_recreate: bool = False
    renew_anon_volumes: bool = False
    scales: Sequence[str] = ()
    yes: bool = False

    def __post_init__(self) -> None:
        refuse_with("--no-build", {"--build": self.build and self.no_build})
        if self.no_recreate:
            refuse_with("--no-recreate", self.forcing_flags)

    @property
    def forcing_flags(self) -> dict[str, bool]:
        """Maps each flag that forces containers to be recreated to whether the flag is set."""
        return {
            "--force-recreate": self.force_recreate,
            "--always-recreate-deps": self.always_recreate_deps,
            "--renew-anon-volumes": self.renew_anon_volumes,
        }

    def select(self, session: Session, sources: set[Path] | None = None) -> Project:
        """Load the project, select the services to start, and apply ``--scale``."""
        whole = session.project(self.names, sources)
        project = whole.choose(self.names, not self.no_deps)
        if not project.services:
            fail("no service selected: name one, or activate a profile with --profile")
        for name, _, number in (text.partition("=") for text in self.scales):
            # With --no-deps, a dependency is still a valid name, although it is not started.
            services = project.services if name in project.services else whole.choose(self.names).services
            if name not in services or not is_number(number):
                fail(f"cannot scale {name}={number}: expected SERVICE=NUMBER, with one of {', '.join(services)}")
            services[name]["scale"] = int(number)
        check(project)
        return project

    def prepare(self, session: Session, project: Project, starts: bool = True) -> None:
        """Pull and build the images, and remove or report orphaned containers.

        If the command ``starts`` services, the project's data is also moved from any old claims.
        """
        session.warn_about_other_name(project)
        for name, service in project.services.items():
            container_body(project, name, service, [])  # refuses unsupported keys before the slow steps begin
        self._ensure_images(session, project)
        if starts:
            move_from_pods(session.context, session.client, project)
        self._handle_orphans(session, project)

    def _ensure_images(self, session: Session, project: Project) -> None:
        builds = False if self.no_build else self.build or None
        quiet_pull = self.quiet_pull or session.is_quiet
        build_flags = Build(quiet=True) if self.quiet_build else session.build_flags
        ensure_images(session.context, session.client, project, builds, self.pull, quiet_pull, build_flags)

    def _handle_orphans(self, session: Session, project: Project) -> None:
        orphans = [c for c in containers_of(session.client, project.name) if c.is_orphan(project)]
        if self.remove_orphans:
            for orphan in orphans:
                stop_container(session.client, orphan, self.timeout, None)
                remove_container(session.client, orphan)
        elif orphans and not is_true(project.variables, "COMPOSE_IGNORE_ORPHANS"):
            names = ", ".join(orphan.name for orphan in orphans)
            report_progress(f"Warning: found orphan containers ({names}); --remove-orphans removes them")

    def create(self, session: Session, project: Project, starts: bool = True) -> Up:
        """Create the project's images, networks, volumes and containers. Return an object that can start them."""
        check_container_names(project)
        self.prepare(session, project, starts)
        steps = Up(session.client, project, self.timeout)
        steps.create_resources(self._may_delete)
        steps.create(self._recreates, self.renew_anon_volumes)
        return steps

    def _may_delete(self, volume: str) -> bool:
        warning = f"The settings of volume {volume} have changed. Recreating it will delete its data."
        return self.yes or (os.isatty(0) and os.isatty(1) and confirm(warning))

    def _recreates(self, name: str) -> bool | None:
        if self.no_recreate:
            return False
        if self.names and name not in self.names:
            return self.always_recreate_deps or None
        return self.force_recreate or self.renew_anon_volumes or None
