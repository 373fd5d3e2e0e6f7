"""Commands that start containers and processes: create, scale, start, restart, run and exec."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import fields
from functools import partial
from pathlib import Path
from typing import Any, cast

from knarr.containers.dev_projects import read_records
from knarr.ctl.client.engine.errors import errors_about
from knarr.ctl.client.engine.hints import misplaced_flag
from knarr.ctl.client.engine.streams import attach, console_size, execute, removed_if_interrupted
from knarr.ctl.docker.compose.creation import CREATION, NO_DEPS, PREPARATION, WAITING, Creation
from knarr.ctl.docker.compose.group import INDEX, SERVICES, TIMEOUT, Session, compose_command
from knarr.ctl.docker.compose.old_pods import find_unmoved
from knarr.ctl.docker.flags import parse_env
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.compose.interpolation import parse_env_file
from knarr.ctl.projects.compose.merge import merge
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project, replicas_of
from knarr.ctl.projects.compose.schema import FILE, Expander
from knarr.ctl.projects.engine import engine_requests
from knarr.ctl.projects.engine.containers import (
    Container,
    post_start_hooks,
)
from knarr.ctl.projects.engine.up import Up
from knarr.ctl.projects.progress import report_progress, warn

_RUN_FLAGS = {"volumes": "--volume", "ports": "--publish", "entrypoint": "--entrypoint"}
"""Maps service keys to the ``ctl compose run`` flags that set them, for use in error messages."""
PROCESS_OPTIONS = cli.options(
    cli.option("-d", "--detach", is_flag=True, help="Run in the background."),
    cli.option("-e", "--env", "variables", multiple=True, metavar="NAME[=VALUE]", help="Set a variable; repeatable."),
    cli.option("-u", "--user", metavar="USER", help="Run as this user."),
    cli.option("-w", "--workdir", metavar="DIR", help="Working directory inside the container."),
    cli.option("-T", "--no-tty", "--no-TTY", is_flag=True, help="Do not allocate a TTY [auto-detected]."),
    cli.option("-i", "--interactive", is_flag=True, default=True, help="Forward stdin to the container [true]."),
    cli.Implied("-t", "--tty", is_flag=True, help="Allocate a TTY. This is the default in a terminal."),
)


@compose_command("create")
@CREATION
def create(session: Session, **flags: Any) -> None:
    """Create the services' containers without starting them."""
    creation = Creation(**flags)
    creation.create(session, creation.select(session), starts=False)


@compose_command("scale")
@NO_DEPS
def scale(
    session: Session,
    no_deps: bool,
    scales: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="SERVICE=N..."),
) -> None:
    """Set the number of containers of services, and start them. The next 'up' restores the file's number.

    \b
        ctl compose scale worker=3
    """
    creation = Creation([text.partition("=")[0] for text in scales], no_deps=no_deps, scales=scales)
    creation.create(session, creation.select(session)).start()


@compose_command("start")
@SERVICES
@WAITING
def start(session: Session, names: Sequence[str], wait: bool, wait_timeout: int) -> None:
    """Start the existing containers of the services, and of those that they depend on."""
    _replace_pods(session, names)
    _, project, containers = session.existing(names)
    replicas = [container for container in containers if not container.is_one_off]
    project = project.choose(names) if project else _project_of(replicas, names)
    if not project or (not replicas and any(map(replicas_of, project.services.values()))):
        fail("there is no container to start: 'ctl compose up' creates them")
    for name in sorted(project.services.keys() - {container.service for container in replicas}):
        if replicas_of(project.services[name]):
            report_progress(f"Warning: service {name} has no container to start: 'ctl compose up' creates it")
    steps = Up(session.client, project)
    steps.wait_timeout = wait_timeout
    steps.start()
    if wait:
        steps.wait()


@compose_command("restart")
@SERVICES
@TIMEOUT
def restart(
    session: Session,
    names: Sequence[str],
    timeout: int | None,
    no_deps: bool = cli.option("--no-deps", help="Do not restart dependent services."),
) -> None:
    """Restart the services' containers, and dependents with 'restart: true'. Only 'up' applies changed files."""
    _replace_pods(session, names)
    _, project, containers = session.existing(names)
    if project := project or _project_of(containers):
        selected = {*names}
        while not no_deps and (dependents := {*project.restarted_with(selected)} - selected):
            selected |= dependents
        Up(session.client, project.choose(selected, with_dependencies=False), timeout).restart()


def _replace_pods(session: Session, names: Sequence[str]) -> None:
    """If the project is still on pods, move its data, and create the containers that replace the pods."""
    if read_records(session.context.layout.state_dir) and session.reads_files and "-" not in session.files:
        project = session.project(names)
        if find_unmoved(session.context, session.client, project.name, project.directory.resolve()):
            Creation(names).create(session, project.choose(names))


def _project_of(containers: Sequence[Container], names: Sequence[str] = ()) -> Project | None:
    """Reconstruct a project from its containers' labels, or return None if there are no containers."""
    if not containers:
        return None
    return engine_requests.project_of([c.labels for c in containers]).choose(names, with_dependencies=False)


@compose_command("run", options_first=True)
@PROCESS_OPTIONS
@PREPARATION
@cli.option("--rm", is_flag=True, help="Remove the container when it exits.")
@cli.option("--name", "own", metavar="NAME", help="Name of the container.")
@cli.option("--entrypoint", metavar="COMMAND", help="Override the entrypoint.")
@cli.option("-v", "--volume", "volumes", multiple=True, metavar="SOURCE:TARGET", help="Add a mount; repeatable.")
@cli.option("-p", "--publish", multiple=True, metavar="HOST:PORT", help="Publish a port; repeatable.")
@cli.option("-P", "--service-ports", is_flag=True, help="Publish the service's ports.")
@cli.option("--use-aliases", is_flag=True, help="Use the service's network aliases.")
@cli.option("-l", "--label", "labels", multiple=True, metavar="KEY=VALUE", help="Set a label; repeatable.")
@cli.option("--cap-add", multiple=True, metavar="CAP", help="Add a capability; repeatable.")
@cli.option("--cap-drop", multiple=True, metavar="CAP", help="Drop a capability; repeatable.")
@cli.option("--env-from-file", multiple=True, type=cli.PATH, metavar="FILE", help="Read variables from a file.")
@cli.option("-q", "--quiet", is_flag=True, help="Print no progress.")
def run(
    session: Session,
    name: str = cli.argument(metavar="SERVICE"),
    command: Sequence[str] = cli.argument(nargs=-1, metavar="[COMMAND...]"),
    **flags: Any,
) -> int:
    """Run a command in a new container of a service, after starting the services that it depends on.

    \b
        ctl compose run --rm web python3 manage.py migrate
    """
    if flags["quiet"]:
        session.set_progress("quiet")
    preparation = {field.name for field in fields(Creation)}
    creation = Creation([name], **{key: value for key, value in flags.items() if key in preparation})
    session.follow_dev()
    project = creation.select(session)
    tty = _has_terminal(flags)
    service = _one_off_service(project, name, command, tty, flags)
    for mount in service["volumes"]:
        if mount["type"] == "volume" and mount.get("source"):
            project.model["volumes"].setdefault(mount["source"], {"name": mount["source"]})
    creation.prepare(session, project)
    Up(session.client, project).create_resources(untouched=[name])
    others = [other for other in project.services if other != name]
    if others:
        steps = Up(session.client, project.choose(others))
        steps.create()
        steps.start()
    steps = Up(session.client, project)
    steps.wait_for_dependencies(service)
    slug = os.urandom(32).hex()
    container_name = flags["own"] or project.separator.join((project.name, name, "run", slug[:12]))
    with errors_about(f'service "{name}"'):
        body = steps.body_of(name, service, [container_name, name] if flags["use_aliases"] else [container_name])
    body["Labels"] |= {labels.ONE_OFF: "True", f"{labels.LABEL}.slug": slug}
    body["HostConfig"] |= {"AutoRemove": flags["rm"], "ConsoleSize": console_size() if tty else None}
    body |= dict.fromkeys(("AttachStdin", "StdinOnce"), flags["interactive"] and not flags["detach"])
    with errors_about(f'service "{name}"'), removed_if_interrupted(session.client, flags["rm"]) as create:
        created = create(lambda: steps.create_container(container_name, service, body))
        with post_start_hooks(session.client, created, service):
            if not flags["detach"]:
                hint = partial(misplaced_flag, run, command, "service")
                return attach(session.client, created, flags["interactive"], start=True, hint=hint) or 0
            session.client.post(f"/containers/{created}/start")
    cli.echo(container_name)
    return 0


def _one_off_service(
    project: Project, name: str, command: Sequence[str], tty: bool, flags: Mapping[str, Any]
) -> Service:
    """Return the service ``name`` with the changes that the flags of ``run`` ask for."""
    variables = []
    for file in flags["env_from_file"]:
        try:
            variables += [
                f"{key}={value}" for key, value in parse_env_file(read_text(file), project.variables, warn).items()
            ]
        except ValueError as err:
            fail(f"--env-from-file {file}: {err}")
    variables += parse_env(flags["variables"], (), project.variables)
    changes = {"user": flags["user"], "working_dir": flags["workdir"], "tty": tty, "stdin_open": flags["interactive"]}
    changes |= {"environment": variables, "labels": [*flags["labels"]]}
    changes |= {"volumes": [*flags["volumes"]], "ports": [*flags["publish"]], "restart": "no"}
    # The service's command was meant for its own entrypoint, so another entrypoint does not get it.
    changes |= {"entrypoint": flags["entrypoint"], "command": []} if flags["entrypoint"] is not None else {}
    changes |= {"command": [*command]} if command else {}
    # The service's own container may be running, and would already have the published ports.
    resets = [("deploy", "restart_policy"), *([] if flags["service_ports"] else [("ports",)])]
    try:
        given = {key: value for key, value in changes.items() if value is not None}
        overrides = Expander(Path.cwd(), warn).expand(given, FILE["services"]["*"])
        service = cast(Service, merge(dict(project.services[name]), overrides, resets, ("services", name)))
    except ValueError as err:
        key, _, reason = str(err).partition(": ")
        fail(f"invalid value for {_RUN_FLAGS.get(key.partition('[')[0], key)}: {reason}")
    added, dropped = flags["cap_add"], flags["cap_drop"]
    if added or dropped:  # each flag also cancels the opposite setting in the file
        service["cap_add"] = [cap for cap in (*service.get("cap_add", ()), *added) if cap not in dropped]
        service["cap_drop"] = [*(cap for cap in service.get("cap_drop", ()) if cap not in added), *dropped]
    return service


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
    container = session.running(name, index)
    config = {"Cmd": command, "Tty": _has_terminal(flags), "AttachStdin": flags["interactive"]}
    config |= {"Env": parse_env(flags["variables"], ()), "Privileged": flags["privileged"]}
    config |= {"User": flags["user"] or "", "WorkingDir": flags["workdir"] or ""}
    with errors_about(f'service "{name}"'):
        return execute(
            session.client, container.id, config, flags["detach"], partial(misplaced_flag, exec_, command, "service")
        )
