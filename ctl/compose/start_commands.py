"""Commands that build images and start containers: up, create, start, restart, run, exec, build and pull."""

import os
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from ctl.client.docker.errors import DaemonError
from ctl.client.docker.flags import parse_env
from ctl.client.docker.streams import attach, console_size, execute, removed_if_interrupted
from ctl.compose.group import INDEX, SERVICES, TIMEOUT, Session, compose_command
from ctl.lib.errors import fail
from ctl.lib.parsing import cli
from ctl.lib.parsing.flags import refuse_with, warn_ignored
from ctl.projects.compose import labels
from ctl.projects.compose.build import build as build_images
from ctl.projects.compose.merge import merge
from ctl.projects.compose.model import Service
from ctl.projects.compose.progress import report_progress
from ctl.projects.compose.project import Project, check, is_true
from ctl.projects.compose.schema import FILE, long_form, unknown_mount_options
from ctl.projects.engine import engine_requests, images
from ctl.projects.engine.containers import (
    containers_of,
    post_start_hooks,
    remove_container,
    run_in_reverse_order,
    stop_container,
)
from ctl.projects.engine.logs import Logs
from ctl.projects.engine.up import Up

NO_DEPS = cli.option("--no-deps", is_flag=True, help="Do not start dependencies.")
IMAGES = cli.options(
    cli.option(
        "--build/--no-build", "builds", default=None, help="Build all images, or none [those that are missing]."
    ),
    cli.option("--pull", "policy", type=cli.choice("always", "missing", "never"), help="When to pull images."),
    cli.option("--quiet-pull", is_flag=True, help="Pull without progress output."),
)
CREATION = cli.options(
    SERVICES,
    IMAGES,
    NO_DEPS,
    TIMEOUT,
    cli.option(
        "--force-recreate/--no-recreate", "recreates", default=None, help="Always, or never, recreate containers."
    ),
    cli.option("-V", "--renew-anon-volumes", "renews", is_flag=True, help="Recreate anonymous volumes."),
    cli.option("--scale", "scales", multiple=True, metavar="SERVICE=N", help="Scale SERVICE to N; repeatable."),
    cli.option("--remove-orphans", is_flag=True, envvar="COMPOSE_REMOVE_ORPHANS", help="Remove undefined services."),
)
PROCESS_OPTIONS = cli.options(
    cli.option("-d", "--detach", is_flag=True, help="Run in the background."),
    cli.option("-e", "--env", "variables", multiple=True, metavar="NAME[=VALUE]", help="Set a variable; repeatable."),
    cli.option("-u", "--user", metavar="USER", help="Run as this user."),
    cli.option("-w", "--workdir", metavar="DIR", help="Working directory inside the container."),
    cli.option("-T", "--no-tty", "--no-TTY", is_flag=True, help="Do not allocate a TTY [auto-detected]."),
    cli.option("-i", "--interactive", is_flag=True, default=True, help="Forward stdin to the container [true]."),
    cli.Implied("-t", "--tty", is_flag=True, help="Allocate a TTY. This is the default in a terminal."),
)


@compose_command("up")
@CREATION
def up(
    session: Session,
    detach: bool = cli.option("-d", "--detach", help="Run the containers in the background."),
    wait: bool = cli.option("--wait", help="Wait until the containers are running and healthy, then detach."),
    wait_timeout: int = cli.option(
        "--wait-timeout", type=cli.at_least(0), default=0, metavar="SECONDS", help="Timeout for --wait."
    ),
    aborts: bool = cli.option("--abort-on-container-exit", help="Stop all containers when one exits."),
    exit_code_from: str | None = cli.option(
        "--exit-code-from", metavar="SERVICE", help="Also stop all, and return this service's exit code."
    ),
    watch: bool = cli.option("-w", "--watch", help="Sync files or rebuild images when their sources change."),
    no_color: bool = cli.option("--no-color", help="Disable colored output."),
    no_log_prefix: bool = cli.option("--no-log-prefix", help="Do not prefix lines with the container name."),
    **creation: Any,
) -> int:
    """Create and start the services, and print their logs until they exit or Ctrl-C stops them.

    A container is replaced if its settings or its image have changed. Its volumes are kept.

    \b
        ctl compose up --build
        ctl compose -f compose.yaml -f test.yaml up --exit-code-from tests
    """
    if (detach or wait) and (aborts or exit_code_from):
        fail("--abort-on-container-exit and --exit-code-from stay attached: omit --detach and --wait")
    warn_ignored("without --wait", {"--wait-timeout": wait_timeout and not wait})
    if watch:
        refuse_with("--watch", {"--detach": detach, "--wait": wait, "--abort-on-container-exit": aborts})
        refuse_with("--watch", {"--exit-code-from": exit_code_from, "--no-build": creation["builds"] is False})
        return _up_and_watch(session, Logs(session.client, not no_log_prefix, not no_color, follow=True), creation)
    if exit_code_from and exit_code_from not in session.project(creation["names"]).choose(creation["names"]).services:
        fail(f"--exit-code-from {exit_code_from}: no such service is started")
    project, steps = _create(session, **creation)
    if detach or wait:
        if wait and wait_timeout:
            threading.Timer(wait_timeout, steps.cancelled.set).start()
        steps.start()
        if wait:
            steps.wait()
        return 0
    logs = Logs(session.client, not no_log_prefix, not no_color, follow=True)
    attached = [name for name in creation["names"] or project.services if project.services[name].get("attach", True)]
    code = 130
    try:
        steps.start(lambda container, since: logs.add(container, since, container.service in attached))
        for container, code in logs.ends():
            cli.echo(f"{container.name.removeprefix(f'{project.name}-')} exited with code {code}")
            if (aborts or exit_code_from) and (
                code or container.service == exit_code_from or not project.is_job(container.service)
            ):
                break
        else:
            return 0
    except KeyboardInterrupt:
        code = 130
    _stop(session, project, creation["timeout"])
    if exit_code_from and code != 130:
        for container in containers_of(session.client, project.name, exit_code_from)[:1]:
            code = session.client.inspect_container(container.path)["State"]["ExitCode"]
    for _ in logs.ends():
        pass
    return code


def _up_and_watch(session: Session, logs: Logs, creation: dict[str, Any]) -> int:
    """Run the edit loop, which always builds the images, and stop the containers after Ctrl-C."""
    from ctl.compose.watch import watch_target
    from ctl.projects.watch.loop import Loop

    def load(sources: set[Path]) -> Project:
        return _select(session, creation["names"], creation["no_deps"], creation["scales"], sources)

    if creation["recreates"] is False:
        fail("--watch replaces containers, so it cannot be used with --no-recreate")
    if any(creation[key] for key in ("policy", "recreates", "renews", "remove_orphans")):
        _create(session, **creation)
    target = watch_target(session, load, logs, creation["timeout"])
    with suppress(KeyboardInterrupt):
        Loop(session.context).run(target)
    if target.is_started:
        _stop(session, target.project, creation["timeout"])
    return 130


def _stop(session: Session, project: Project, timeout: int | None) -> None:
    report_progress("Stopping the containers; press Ctrl-C to kill them")
    containers = [
        container for name in project.services for container in containers_of(session.client, project.name, name)
    ]
    try:
        run_in_reverse_order(containers, lambda container: stop_container(session.client, container, timeout, project))
    except KeyboardInterrupt:
        for container in containers:
            with suppress(DaemonError):  # it has stopped
                session.client.post(f"{container.path}/kill")


@compose_command("create")
@CREATION
def create(session: Session, **creation: Any) -> None:
    """Create the services' containers without starting them."""
    _create(session, **creation)


def _select(
    session: Session, names: Sequence[str], no_deps: bool, scales: Sequence[str], sources: set[Path] | None = None
) -> Project:
    """The project with the services to start, scaled."""
    project = session.project(names, sources).choose(names, not no_deps)
    if not project.services:
        fail("no service selected: name one, or activate a profile with --profile")
    for name, _, number in (text.partition("=") for text in scales):
        if name not in project.services or not number.isdecimal():
            fail(f"--scale {name}={number}: expected SERVICE=NUMBER, with one of {', '.join(project.services)}")
        project.services[name]["scale"] = int(number)
    check(project)
    return project


def _create(
    session: Session,
    names: Sequence[str],
    builds: bool | None,
    policy: str | None,
    quiet_pull: bool,
    no_deps: bool,
    timeout: int | None,
    recreates: bool | None,
    renews: bool,
    scales: Sequence[str],
    remove_orphans: bool,
) -> tuple[Project, Up]:
    project = _select(session, names, no_deps, scales)
    images.ensure_images(session.context, session.client, project, builds, policy, quiet_pull)
    for orphan in containers_of(session.client, project.name):
        if orphan.service in project.services | project.inactive:
            continue
        if remove_orphans:
            stop_container(session.client, orphan, timeout, None)
            remove_container(session.client, orphan)
        elif not is_true(project.variables, "COMPOSE_IGNORE_ORPHANS"):
            report_progress(f"Warning: found orphan container {orphan.name}; --remove-orphans removes it")
    steps = Up(session.client, project, timeout)
    steps.create_resources()
    steps.create(lambda name: None if recreates and names and name not in names else recreates, renews)
    return project, steps


@compose_command("start")
@SERVICES
def start(session: Session, names: Sequence[str]) -> None:
    """Start the existing containers of the services."""
    project, containers = session.replicas(names)
    if not containers:
        fail("there is no container to start: 'ctl compose up' creates them")
    Up(
        session.client, project.choose(names) if project else engine_requests.project_of([c.labels for c in containers])
    ).start()


@compose_command("restart")
@SERVICES
@TIMEOUT
def restart(session: Session, names: Sequence[str], timeout: int | None) -> None:
    """Restart the services' containers, and dependents with 'restart: true'. Only 'up' applies changed files."""
    project, containers = session.replicas(names)
    if project and names:
        names = [*names, *project.restarted_with(names)]
        containers = session.replicas(names)[1]
    run_in_reverse_order(containers, lambda container: stop_container(session.client, container, timeout, project))
    if containers:
        labeled = engine_requests.project_of([container.labels for container in containers])
        Up(session.client, project.choose(names, with_dependencies=False) if project else labeled).start()


@compose_command("run", options_first=True)
@PROCESS_OPTIONS
@IMAGES
@NO_DEPS
@cli.option("--rm", is_flag=True, help="Remove the container when it exits.")
@cli.option("--name", "own", metavar="NAME", help="Name of the container.")
@cli.option("--entrypoint", metavar="COMMAND", help="Override the entrypoint.")
@cli.option("-v", "--volume", "volumes", multiple=True, metavar="SOURCE:TARGET", help="Add a mount; repeatable.")
@cli.option("-p", "--publish", multiple=True, metavar="HOST:PORT", help="Publish a port; repeatable.")
@cli.option("-P", "--service-ports", is_flag=True, help="Publish the service's ports.")
@cli.option("--use-aliases", is_flag=True, help="Use the service's network aliases.")
def run(
    session: Session,
    no_deps: bool,
    name: str = cli.argument(metavar="SERVICE"),
    command: Sequence[str] = cli.argument(nargs=-1, metavar="[COMMAND...]"),
    **flags: Any,
) -> int:
    """Run a command in a new container of a service, after starting the services that it depends on.

    \b
        ctl compose run --rm web python3 manage.py migrate
    """
    project = session.project([name]).choose([name], not no_deps)
    tty = _has_terminal(flags)
    changes = {"user": flags["user"], "working_dir": flags["workdir"], "tty": tty, "stdin_open": flags["interactive"]}
    changes |= {"environment": parse_env(flags["variables"], (), project.variables)}
    changes |= {"volumes": [*flags["volumes"]], "ports": [*flags["publish"]], "restart": "no"}
    changes |= {"entrypoint": flags["entrypoint"], "command": []} if flags["entrypoint"] is not None else {}
    changes |= {"command": [*command]} if command else {}
    resets = [("deploy", "restart_policy"), *([] if flags["service_ports"] else [("ports",)])]
    try:
        for option in (option for text in flags["volumes"] for option in unknown_mount_options(text)):
            report_progress(f"Warning: the option {option} of --volume has no effect")
        overrides = long_form(changes, FILE["services"]["*"], Path.cwd())
        service = cast(Service, merge(dict(project.services[name]), overrides, resets))
    except ValueError as err:
        fail(str(err))
    for mount in service["volumes"]:
        if mount["type"] == "volume" and mount.get("source"):
            project.model["volumes"].setdefault(mount["source"], {"name": mount["source"]})
    images.ensure_images(
        session.context, session.client, project, flags["builds"], flags["policy"], flags["quiet_pull"]
    )
    Up(session.client, project).create_resources()
    others = [other for other in project.services if other != name]
    if others:
        steps = Up(session.client, project.choose(others))
        steps.create()
        steps.start()
    steps = Up(session.client, project)
    steps.wait_for_dependencies(service)
    slug = os.urandom(32).hex()
    container_name = flags["own"] or f"{project.name}-{name}-run-{slug[:12]}"
    body = steps.body_of(name, service, [container_name, name] if flags["use_aliases"] else [container_name])
    body["Labels"] |= {labels.ONE_OFF: "True", f"{labels.LABEL}.slug": slug}
    body["HostConfig"] |= {"AutoRemove": flags["rm"], "ConsoleSize": console_size() if tty else None}
    body |= dict.fromkeys(("AttachStdin", "StdinOnce"), flags["interactive"] and not flags["detach"])
    with removed_if_interrupted(session.client, flags["rm"]) as create:
        created = create(lambda: steps.create_container(container_name, service, body))
        with post_start_hooks(session.client, created, service):
            if not flags["detach"]:
                return attach(session.client, created, flags["interactive"], start=True) or 0
            session.client.post(f"/containers/{created}/start")
    cli.echo(container_name)
    return 0


def _has_terminal(flags: Mapping[str, object]) -> bool:
    return not flags["no_tty"] and os.isatty(0) and os.isatty(1)


@compose_command("exec", options_first=True)
@PROCESS_OPTIONS
@INDEX
@cli.option("--privileged", is_flag=True, help="Give the process all capabilities.")
def exec_(
    session: Session,
    index: int,
    name: str = cli.argument(metavar="SERVICE"),
    command: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="COMMAND..."),
    **flags: Any,
) -> int:
    """Run a command in the running container of a service.

    \b
        ctl compose exec db psql -U postgres
    """
    config = {"Cmd": command, "Tty": _has_terminal(flags), "AttachStdin": flags["interactive"]}
    config |= {"Env": parse_env(flags["variables"], ()), "Privileged": flags["privileged"]}
    config |= {"User": flags["user"] or "", "WorkingDir": flags["workdir"] or ""}
    return execute(session.client, session.running(name, index).id, config, flags["detach"])


@compose_command("build")
@SERVICES
@cli.option("--no-cache", is_flag=True, help="Do not use the cache.")
@cli.option("--pull", is_flag=True, help="Always pull newer versions of base images.")
@cli.option("--push", is_flag=True, help="Push the images after building them.")
@cli.option("-q", "--quiet", is_flag=True, help="Print only the IDs of the images.")
def build(
    session: Session,
    names: Sequence[str],
    arguments: Sequence[str] = cli.option(
        "--build-arg", multiple=True, metavar="NAME[=VALUE]", help="Value of an ARG; repeatable."
    ),
    **switches: bool,
) -> None:
    """Build the images of the services."""
    project = session.project(names).choose(names, with_dependencies=False)
    flags = [f"--{name.replace('_', '-')}" for name, is_set in switches.items() if is_set]
    flags += [f"--build-arg={text}" for text in arguments]
    build_images(
        session.context, project, [key for key, service in project.services.items() if "build" in service], flags
    )


@compose_command("pull")
@SERVICES
def pull(session: Session, names: Sequence[str]) -> None:
    """Pull the images of the services that have no build section."""
    project = session.project(names).choose(names, with_dependencies=False)
    if pulled := [name for name, service in project.services.items() if "build" not in service]:
        images.ensure_images(session.context, session.client, project.choose(pulled, False), False, "always")
