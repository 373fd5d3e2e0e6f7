"""Implements ``ctl compose up`` in detached, attached and watch modes."""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.docker.compose.creation import CREATION, WAITING, Creation
from knarr.ctl.docker.compose.group import Session, compose_command
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.containers import Container, containers_of, run_in_reverse_order, stop_container
from knarr.ctl.projects.engine.logs import Logs
from knarr.ctl.projects.engine.up import Up
from knarr.ctl.projects.progress import report_progress
from knarr.ctl.projects.watch.shared import note_bind_mounts
lazy from knarr.ctl.docker.compose.watch import watch_target
lazy from knarr.ctl.projects.watch.loop import Loop

INTERRUPTED = 130
"""The conventional exit code after Ctrl-C (128 + SIGINT)."""


@compose_command("up")
@CREATION
@WAITING
@cli.Ignored("--menu", is_flag=True)
def up(
    session: Session,
    wait: bool,
    wait_timeout: int,
    menu: bool,
    detach: bool = cli.option("-d", "--detach", help="Run the containers in the background."),
    no_start: bool = cli.option("--no-start", help="Only create the containers."),
    aborts_on_exit: bool = cli.option("--abort-on-container-exit", help="Stop the services when one exits."),
    aborts_on_failure: bool = cli.option("--abort-on-container-failure", help="Stop the services when one fails."),
    exit_code_from: str | None = cli.option(
        "--exit-code-from",
        metavar="SERVICE",
        help="Stop the services when a container exits, and exit with the exit code of SERVICE.",
    ),
    attach: Sequence[str] = cli.option(
        "--attach", multiple=True, metavar="SERVICE", help="Show the logs of only this service; repeatable."
    ),
    no_attach: Sequence[str] = cli.option(
        "--no-attach", multiple=True, metavar="SERVICE", help="Hide the logs of this service; repeatable."
    ),
    attach_dependencies: bool = cli.option("--attach-dependencies", help="Also print the logs of dependencies."),
    watch: bool = cli.option("-w", "--watch", help="Sync files or rebuild images when their sources change."),
    no_color: bool = cli.option("--no-color", help="Disable colored output."),
    no_log_prefix: bool = cli.option("--no-log-prefix", help="Do not prefix lines with the container name."),
    timestamps: bool = cli.option("--timestamps", help="Show timestamps."),
    **flags: Any,
) -> int:
    """Create and start the services, and print their logs until they exit or Ctrl-C stops them.

    A container is replaced if its settings or its image have changed. Its volumes are kept. If you name services, their
    dependencies are started too, and keep running afterward.

    \b
        ctl compose up --build
        ctl compose -f compose.yaml -f test.yaml up --exit-code-from tests
    """
    creation = Creation(**flags)
    attached_flags = {
        "--abort-on-container-exit": aborts_on_exit,
        "--abort-on-container-failure": aborts_on_failure,
        "--exit-code-from": exit_code_from,
        "--attach": attach,
        "--attach-dependencies": attach_dependencies,
    }
    if detach or wait:
        refuse_with("--wait" if wait else "--detach", {**attached_flags, "--watch": watch})
    refuse_with("--abort-on-container-exit", {"--abort-on-container-failure": aborts_on_exit and aborts_on_failure})
    refuse_with("--attach", {"--attach-dependencies": attach and attach_dependencies})
    has_color = session.has_color and not no_color
    open_logs = partial(Logs, has_prefix=not no_log_prefix, has_color=has_color, follow=True, timestamps=timestamps)
    if watch:
        refuse_with("--watch", {**attached_flags, "--no-attach": no_attach, "--no-start": no_start})
        refuse_with("--watch", {"--no-build": creation.no_build, "--no-recreate": creation.no_recreate})
        return _up_and_watch(session, open_logs(session.client), creation)
    project = creation.select(session)
    for name in filter(None, (exit_code_from, *attach)):
        if name not in project.services:
            fail(f"{'--attach' if name in attach else '--exit-code-from'} {name}: no such service is started")
    steps = creation.create(session, project, starts=not no_start)
    steps.wait_timeout = wait_timeout
    if no_start:
        return 0
    note_bind_mounts(project)
    if detach or wait:
        steps.start()
        if wait:
            steps.wait()
        return 0

    def aborts(service: str, code: int) -> bool:
        if code or aborts_on_failure:
            return bool(code and (aborts_on_exit or aborts_on_failure or exit_code_from))
        # Other services wait for a job, such as a migration, to succeed. Its success must not stop them.
        return service == exit_code_from or bool((aborts_on_exit or exit_code_from) and not project.is_job(service))

    candidates = project.services if attach_dependencies else creation.names or project.services
    shown = {*(attach or (name for name in candidates if project.services[name].get("attach", True)))} - {*no_attach}
    return _Attached(session, project, creation, open_logs(session.client), shown, exit_code_from).run(steps, aborts)


class _Attached:
    """Runs ``ctl compose up`` in the foreground, streaming logs until the services exit."""

    def __init__(
        self,
        session: Session,
        project: Project,
        creation: Creation,
        logs: Logs,
        shown: Collection[str],
        exit_code_from: str | None,
    ) -> None:
        self._session = session
        self._project = project
        self._creation = creation
        self._logs = logs
        self._shown = shown
        self._exit_code_from = exit_code_from
        self._awaited = {*(creation.names or shown or project.services), *filter(None, [exit_code_from])}

    def run(self, steps: Up, aborts: Callable[[str, int], bool]) -> int:
        """Start the services, wait for them, and return the exit code.

        ``aborts(service, code)`` decides whether a container's exit stops the other services.
        """
        try:
            steps.start(self._follow)
            code = self._wait(aborts)
        except KeyboardInterrupt:
            self._stop()
            return INTERRUPTED
        if code is not None:
            self._stop()
        if self._exit_code_from:
            for container in containers_of(self._session.client, self._project.name, self._exit_code_from)[:1]:
                code = self._session.client.inspect_container(container.path)["State"]["ExitCode"]
        return code or 0

    def _follow(self, container: Container, since: float) -> None:
        if container.service in self._awaited:
            self._logs.add(container, since, container.service in self._shown)
        elif container.service in self._shown:
            self._logs.add_until_removed(container, since, is_shown=True)

    def _wait(self, aborts: Callable[[str, int], bool]) -> int | None:
        for container, code in self._logs.ends():
            cli.echo(f"{container.name.removeprefix(f'{self._project.name}-')} exited with code {code}")
            if aborts(container.service, code):
                return code
        return None

    def _stop(self) -> None:
        names = self._awaited if self._creation.names else self._project.services
        _stop_services(self._session, self._project, names, self._creation.timeout)
        for _ in self._logs.ends():
            pass


def _up_and_watch(session: Session, logs: Logs, creation: Creation) -> int:
    """Build the images and watch for file changes until Ctrl-C, and then stop the containers."""
    # The loop does not know these flags, so they take effect once, before it starts.
    if any((creation.pull, creation.remove_orphans, creation.yes, *creation.forcing_flags.values())):
        creation.create(session, creation.select(session))
    target = watch_target(session, partial(creation.select, session), logs, creation.timeout)
    with suppress(KeyboardInterrupt):
        Loop(session.context).run(target)
    if target.is_started:
        _stop_services(session, target.project, target.project.services, creation.timeout)
    return INTERRUPTED


def _stop_services(session: Session, project: Project, names: Collection[str], timeout: int | None) -> None:
    report_progress("Stopping the containers; press Ctrl-C to kill them")
    containers = [container for name in names for container in containers_of(session.client, project.name, name)]
    try:
        run_in_reverse_order(containers, lambda container: stop_container(session.client, container, timeout, project))
    except KeyboardInterrupt:
        for container in containers:
            with suppress(DaemonError):  # it has stopped
                session.client.post(f"{container.path}/kill")
