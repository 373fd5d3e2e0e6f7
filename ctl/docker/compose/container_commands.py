"""Commands that apply a container command to a project's containers: cp, top, wait, events, stats and attach."""

import json
from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING

from knarr.ctl.docker.command import period
from knarr.ctl.docker.compose.group import INDEX, SERVICES, Session, compose_command, of_services
from knarr.ctl.docker.container.run import attach_to, detach_keys, sig_proxy
from knarr.ctl.docker.prompts import parse_time
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import tabwriter
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.engine.containers import containers_of, run_in_dependency_order
from knarr.ctl.projects.progress import report_detail
lazy from knarr.ctl.docker.compose.stop_commands import take_down
lazy from knarr.ctl.docker.container.copy import copy_files, split
lazy from knarr.ctl.docker.container.stats import print_stats

if TYPE_CHECKING:
    from knarr.containers.docker_responses import Event


@compose_command("cp")
@INDEX
def cp(
    session: Session,
    index: int,
    every: bool = cli.option("--all", help="Include the containers of 'run'."),
    archive: bool = cli.option("-a", "--archive", help="Preserve owner and group."),
    follow: bool = cli.option("-L", "--follow-link", help="Follow symbolic links in SOURCE."),
    source: str = cli.argument(),
    target: str = cli.argument(),
) -> None:
    """Copy files from a service's first container, or to all of its containers.

    \b
        ctl compose cp db:/tmp/dump.sql .
        ctl compose cp app.conf web:/etc/
    """
    (from_service, from_path), (to_service, to_path) = split(source), split(target)
    if from_service and to_service:
        fail("copying between services is not supported")
    service = from_service or to_service or fail("either the source or the target must be SERVICE:PATH")
    session.follow_dev()
    containers = [item for item in of_services(session.existing()[2], [service]) if every or not item.is_one_off]
    containers = sorted((item for item in containers if index in (0, item.number)), key=lambda item: item.is_one_off)
    if not containers:
        fail(f"service \"{service}\" has no container{f' #{index}' if index else ''}: 'ctl compose up' creates it")
    if source == "-" and len(containers) > 1:
        fail(f'stdin can be copied to only one container, but service "{service}" has several: choose with --index')
    for container in containers[:1] if from_service else containers:
        inside = f"{container.name}:{from_path if from_service else to_path}"
        paths = (inside, target) if from_service else (source, inside)
        copy_files(session.client, *paths, archive, follow)
        report_detail(f"Copied {paths[0]} to {paths[1]}")


@compose_command("top")
@SERVICES
def top(session: Session, names: Sequence[str]) -> None:
    """Show the processes of the services' containers, with their host PIDs."""
    session.follow_dev()
    rows: list[list[str]] = []
    for container in sorted(of_services(session.existing()[2], names), key=lambda container: container.name):
        if container.is_up:
            response = session.client.list_processes(container.path)
            rows = rows or [["SERVICE", "#", *response["Titles"]]]
            replica = container.labels.get(labels.NUMBER, "")
            rows += [[container.service, replica, *process] for process in response["Processes"] or ()]
    cli.echo(tabwriter.layout(["\t".join(row) for row in rows], gap=2, min_width=4), nl=False)


@compose_command("wait")
def wait(
    session: Session,
    names: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="SERVICE..."),
    removes: bool = cli.option("--down-project", help="Afterward, remove the project's containers and networks."),
) -> int:
    """Wait until the services' containers stop, and exit with the exit code of the last one.

    \b
        ctl compose up -d && ctl compose wait --down-project tests
    """
    project, _, members = session.existing(names)
    containers = of_services(members, names)
    # The result of an earlier run counts only if nothing is running.
    containers = [container for container in containers if container.is_up] or containers
    if not containers:
        fail(f"there is no container to wait for: 'ctl compose up' creates those of {', '.join(names)}")
    code = 0

    def wait_for(identifier: str) -> None:
        nonlocal code
        code = result = session.client.wait(f"/containers/{identifier}")
        cli.echo(f'container "{identifier}" exited with status code {result}')

    run_in_dependency_order({container.id: () for container in containers}, wait_for)
    if removes:
        take_down(session.client, project, None, containers_of(session.client, project), remove_orphans=True)
    return code


@compose_command("events")
@SERVICES
@period
def events(
    session: Session,
    names: Sequence[str],
    since: str,
    until: str,
    as_json: bool = cli.option("--json", help="Print each event as a JSON object."),
) -> None:
    """Stream the events of the services' containers until Ctrl-C."""
    session.follow_dev()
    filters = {"type": ["container"], "label": [f"{labels.PROJECT}={session.existing(names)[0]}"]}
    query = {"filters": filters, "since": parse_time(since), "until": parse_time(until)}
    for event in session.client.open("GET", "/events", **query).lines():
        attributes = event["Actor"]["Attributes"]
        if attributes.get(labels.ONE_OFF) != "True" and (not names or attributes.get(labels.SERVICE) in names):
            cli.echo(_format_event(event, as_json))


def _format_event(event: Event, as_json: bool) -> str:
    """Format an event as Compose does, in local time and without Compose's own labels."""
    every = event["Actor"]["Attributes"] or {}
    attributes = {name: value for name, value in every.items() if not name.startswith(f"{labels.LABEL}.")}
    iso = datetime.fromtimestamp(event["time"]).astimezone().isoformat()  # 2026-01-31T12:00:00+01:00
    fraction = f".{event['timeNano'] % 10**9:09}"
    if not as_json:
        listed = ", ".join(f"{name}={value}" for name, value in sorted(attributes.items()))
        return f"{iso[:10]} {iso[11:19]}{fraction[:7]} container {event['Action']} {event['Actor']['ID']} ({listed})\n"
    fields = {
        "action": event["Action"],
        "attributes": attributes,
        "id": event["Actor"]["ID"],
        "service": every.get(labels.SERVICE, ""),
        "time": iso[:19] + fraction.rstrip("0").rstrip(".") + iso[19:].replace("+00:00", "Z"),
        "type": "container",
    }
    return json.dumps(fields, ensure_ascii=False, sort_keys=True, separators=(",", ":"))


@compose_command("stats")
def stats(
    session: Session,
    name: str | None = cli.argument(required=False, metavar="[SERVICE]"),
    every: bool = cli.option("-a", "--all", help="Show all containers, not only running ones."),
    no_stream: bool = cli.option("--no-stream", help="Print once, and exit."),
    no_trunc: bool = cli.option("--no-trunc", help="Do not truncate IDs."),
    form: str = cli.option("--format", default="", metavar="TEMPLATE", help="Output format: json, or a Go template."),
) -> None:
    """Display a live stream of the containers' resource usage."""
    session.follow_dev()
    selectors = [f"{labels.PROJECT}={session.existing()[0]}", *([f"{labels.SERVICE}={name}"] if name else ())]
    print_stats(session.client, (), every, no_stream, no_trunc, form, selectors)


@compose_command("attach")
@cli.options(INDEX, detach_keys, sig_proxy)
def attach(
    session: Session,
    index: int,
    keys: str,
    sig_proxy: bool,
    name: str = cli.argument(metavar="SERVICE"),
    no_stdin: bool = cli.option("--no-stdin", help="Do not attach STDIN."),
) -> None:
    """Attach to the main process of a service's running container. Earlier output is in its logs."""
    attach_to(session.client, session.running(name, index).id, keys, sig_proxy, no_stdin)
