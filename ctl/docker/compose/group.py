"""Defines the ``ctl compose`` command group, its global flags, and helpers shared by its commands."""

import os
import signal
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing
from functools import cache, cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from knarr.ctl.client.advice import flags_repeated
from knarr.ctl.client.engine.api import Client, connect
from knarr.ctl.docker.compose.engine_names import name_with_namespace, running_projects
from knarr.ctl.docker.compose.old_pods import warn_about_pods
from knarr.ctl.lib.console.details import details_hidden
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.containers import Container, containers_of
from knarr.ctl.projects.progress import report_progress
from knarr.ctl.projects.run_on import refuse_pods
lazy from knarr.ctl.projects.compose.loader import Options, load, load_uninterpolated

if TYPE_CHECKING:
    from knarr.ctl.client.context import Context

PROGRESS = cli.option("--progress", metavar="auto|tty|plain|quiet", help="How to show progress [auto].")
FLAGS = (
    cli.option("-f", "--file", "files", multiple=True, metavar="FILE", help="Compose file (- for stdin); repeatable."),
    cli.option("-p", "--project-name", default="", metavar="NAME", help="Project name [the directory's name]."),
    cli.option(
        "--project-directory",
        default="",
        metavar="DIR",
        help="Directory for resolving relative paths [the first Compose file's directory].",
    ),
    cli.option("--env-file", "env_files", multiple=True, metavar="FILE", help="Environment file [.env]; repeatable."),
    cli.option("--profile", "profiles", multiple=True, metavar="NAME", help="Activate a profile; repeatable."),
    cli.option("--all-resources", is_flag=True, help="With config, include the resources that no service uses."),
    cli.option("--compatibility", is_flag=True, help="Join the parts of container and image names with _, not with -."),
    cli.option("--ansi", metavar="auto|never", help="Set to never to disable colored output [auto]."),
    cli.option("--run-on", type=cli.choice("pods", "engine"), hidden=True),
    PROGRESS,
    cli.Ignored("--parallel"),
)
SERVICES = cli.argument("names", nargs=-1, metavar="[SERVICE...]")
INDEX = cli.option("--index", type=cli.at_least(1), default=0, metavar="N", help="Index of the replica [the first].")
TIMEOUT = cli.option("-t", "--timeout", type=int, metavar="SECONDS", help="Shutdown timeout for each container.")


def _begin(context: Context, parallel: str | None, **flags: Any) -> None:
    context.of_compose = flags
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # like Ctrl-C: changes in progress are completed


compose = cli.Group(
    """Run the services of a compose.yaml on this node, with docker compose's commands.

    The flags below must precede the command. See docs/run/compose.md for details.
    """,
    {
        "up": "knarr.ctl.docker.compose.up_command:up",
        **{
            name: f"knarr.ctl.docker.compose.start_commands:{name}"
            for name in ("create", "scale", "start", "restart", "run")
        },
        **{name: f"knarr.ctl.docker.compose.image_commands:{name}" for name in ("build", "pull", "push")},
        **{
            name: f"knarr.ctl.docker.compose.stop_commands:{name}"
            for name in ("down", "stop", "kill", "rm", "pause", "unpause")
        },
        **{
            name: f"knarr.ctl.docker.compose.inspect_commands:{name}"
            for name in ("ps", "ls", "logs", "port", "images", "volumes", "version")
        },
        **{
            name: f"knarr.ctl.docker.compose.container_commands:{name}"
            for name in ("cp", "top", "wait", "events", "stats", "attach")
        },
        **{name: f"knarr.ctl.docker.compose.config_commands:{name}" for name in ("config", "convert")},
        "watch": "knarr.ctl.docker.compose.watch:watch",
        "exec": "knarr.ctl.docker.compose.start_commands:exec_",
    },
    parameters=FLAGS,
    begin=_begin,
)


class Session:
    """Gives a Compose command access to its project and to the container engine."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self._flags = dict(context.of_compose)
        self.has_all_resources = bool(self._flags.pop("all_resources", False))
        if self._flags.pop("run_on", None) == "pods":
            refuse_pods(deletes=context.command_path[-1] in ("down", "rm"))
        self._follows_dev = False
        self.files: Sequence[str] = self._flags["files"]
        self.reads_files = bool(self.files or not self._flags["project_name"])
        """Whether commands such as ``ps`` load the project. As in Compose, ``-p`` without ``-f`` prevents that."""
        self._warn = cache(lambda text: report_progress(f"Warning: {text}"))
        self._cleanup = ExitStack()
        ansi = self._flags.pop("ansi", None)
        if ansi not in (None, "auto", "never"):
            self._warn(f"--ansi {ansi} has no effect: knarr uses colors only in a terminal")
        self.has_color: bool = ansi != "never"
        self._progress = "auto" if self.has_color else "plain"
        self.set_progress(self._flags.pop("progress", None))

    def set_progress(self, mode: str | None) -> None:
        """Apply a ``--progress`` mode until the session is closed. Do nothing if ``mode`` is None."""
        if mode not in (None, "auto", "tty", "plain", "quiet"):
            self._warn(f"--progress {mode} has no effect in knarr: install docker-compose-plugin for it")
        elif mode:
            self._progress = mode
        if mode == "quiet":
            self._cleanup.enter_context(details_hidden())

    def close(self) -> None:
        """Show progress again if the session has hidden it."""
        self._cleanup.close()

    @property
    def is_quiet(self) -> bool:
        """Whether the user has asked for no progress output."""
        return self._progress == "quiet"

    @property
    def build_flags(self) -> Build:
        """The build settings that select the kind of progress output that the user asked for."""
        return Build(quiet=self.is_quiet, style=None if self._progress in ("auto", "quiet") else self._progress)

    @cached_property
    def client(self) -> Client:
        """The engine client. Starts the engine if it is not running."""
        return connect(self.context)

    def project(self, names: Sequence[str] = (), sources: set[Path] | None = None, **options: Any) -> Project:
        """Load the project, also activating the services in ``names``. ``options`` are passed to the loader."""
        project = load(Options(**self._flags, **options), Path.cwd(), os.environ, self._warn, names, sources)
        if self._follows_dev and (name := self._name_on_engine(project)):
            self._flags["project_name"] = name
            return self.project(names, sources, **options)
        return project

    def follow_dev(self) -> None:
        """Make ``project()`` use the name that ``ctl dev -n NAMESPACE`` gave the project on the engine.

        Commands that stop or delete services do not call this, so they act on that copy only if ``-p`` selects it.
        """
        self._follows_dev = "-" not in self.files  # stdin cannot be loaded twice

    def _name_on_engine(self, project: Project) -> str:
        if self._flags["project_name"]:
            return ""
        return name_with_namespace(self.client, project.name, project.directory.resolve())

    def warn_about_other_name(self, project: Project) -> None:
        """Warn if ``ctl dev`` runs this directory on the engine under a different name, as it does with ``-n``."""
        names = running_projects(self.client, project.directory.resolve())
        if names and project.name not in names:
            self._warn(
                f"'ctl dev' runs this directory as the project {min(names)}, which 'ctl compose -p {min(names)}' acts "
                f"on. The project {project.name} has separate containers and data"
            )

    def uninterpolated(self, **options: Any) -> dict[str, Any]:
        """Return the merged files with their variables left in place. ``options`` are passed to the loader."""
        all_options = Options(**self._flags, **options, is_for_printing=True)
        return load_uninterpolated(all_options, Path.cwd(), os.environ, self._warn)

    def existing(self, names: Sequence[str] = ()) -> tuple[str, Project | None, list[Container]]:
        """Return the project's name, the loaded project, and its containers. Raises CtlError for unknown services.

        The project is None unless ``reads_files`` is set.
        """
        project = self.project(names) if self.reads_files else None
        name = project.name if project else self.context.of_compose["project_name"]
        if project:
            self.warn_about_other_name(project)
        warn_about_pods(self.context, self.client, name, project.directory.resolve() if project else None)
        containers = containers_of(self.client, name)
        if not project:
            for service in names:
                if all(container.service != service for container in containers):
                    fail(f"no such service: {service}; 'ctl compose -p {name} ps -a' lists the containers")
        return name, project, containers

    def replicas(self, names: Sequence[str] = ()) -> tuple[Project | None, list[Container]]:
        """Return the project and the containers of the named services, or of all services by default.

        Orphans, one-off containers and the containers of inactive services are excluded.
        """
        _, project, containers = self.existing(names)
        containers = of_services(containers, names)
        return project, [c for c in containers if not c.is_one_off and (not project or c.service in project.services)]

    def running(self, service: str, index: int) -> Container:
        """Return a service's running replica number ``index`` (0 for the first). Raises CtlError."""
        self.follow_dev()
        _, containers = self.replicas([service])
        for container in containers:
            if container.is_up and index in (0, container.number):
                return container
        replica = f" container #{index}" if index else ""
        fail(f'service "{service}" is not running{replica}')


def of_services(containers: Sequence[Container], names: Sequence[str]) -> list[Container]:
    """Filter containers by service name. If ``names`` is empty, return all containers."""
    return [container for container in containers if not names or container.service in names]


def print_lines(lines: Iterable[str]) -> None:
    """Print each string on a line of its own."""
    cli.echo("".join(f"{line}\n" for line in lines), nl=False)


def compose_command(name: str, **attributes: Any) -> Callable[[Callable[..., int | None]], cli.Command]:
    """Return a decorator that turns ``f(session, ...)`` into a command. The function returns the exit code."""

    def decorate(function: Callable[..., int | None]) -> cli.Command:
        def run(context: Context, /, **values: object) -> int | None:
            with flags_repeated(context), closing(Session(context)) as session:
                return function(session, **values)

        return cli.Command(function, name, run, **attributes)

    return decorate
