"""Read-only commands: ps, ls, logs, port, images, volumes and version."""

import json
from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from typing import Any

from knarr.ctl.client.engine.container_rows import format_address, row_of
from knarr.ctl.docker.compose.group import INDEX, SERVICES, Session, compose_command, of_services, print_lines
from knarr.ctl.docker.prompts import parse_filters
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.lib.printing import docker_format, tabwriter
from knarr.ctl.projects.compose.labels import FILES, PROJECT
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.engine.containers import Container, containers_of
from knarr.ctl.projects.engine.logs import Logs
from knarr.formats import patterns
lazy from knarr.containers.docker_versions import COMPOSE_VERSION
lazy from knarr.containers.image_names import familiar, split_name
lazy from knarr.ctl.docker import volume as volume_commands
lazy from knarr.ctl.lib.parsing.durations import parse_since
lazy from knarr.ctl.lib.printing.formatting import ago
lazy from knarr.ctl.projects.engine.images import find
lazy from knarr.formats.units import human_size
lazy from knarr.installation.release import VERSION

COLUMNS = {name: name.upper() for name in ("Name", "Image", "Command", "Service", "RunningFor", "Status", "Ports")}
LISTING = cli.options(
    cli.option("-a", "--all", "every", is_flag=True, help="Include stopped containers or projects."),
    cli.option("-q", "--quiet", is_flag=True, help="Show only IDs, or the names of projects."),
    cli.option(
        "--format", "form", default="", metavar="TEMPLATE", help="Output format: table, json, or a Go template."
    ),
)


@compose_command("ps")
@SERVICES
@LISTING
def ps(
    session: Session,
    names: Sequence[str],
    every: bool,
    quiet: bool,
    form: str,
    states: Sequence[str] = cli.option(
        "--status", multiple=True, metavar="STATE", help="Show only containers in this state; repeatable."
    ),
    services: bool = cli.option("--services", help="Show only the names of the services."),
    filters: Sequence[str] = cli.option("--filter", multiple=True, metavar="status=STATE", help="Same as --status."),
    no_trunc: bool = cli.option("--no-trunc", help="Do not truncate IDs and commands."),
    orphans: bool = cli.option("--orphans", default=True, help="Include the containers of undefined services [true]."),
) -> None:
    """List the project's containers."""
    states = [*states, *parse_filters(filters, ("status",)).get("status", ())]
    session.follow_dev()
    _, project, containers = session.existing(names)
    containers = of_services(containers, names)
    if project and not orphans:
        containers = [container for container in containers if container.service in project.services]
    selected = [c for c in containers if (c.summary["State"] in states if states else every or c.is_up)]
    if quiet or services:
        warn_ignored("with --quiet or --services", {"--format": form})
        warn_ignored("with --quiet", {"--services": quiet and services})
        print_lines(dict.fromkeys(container.id if quiet else container.service for container in selected))
    else:
        records = [_row(session, container, no_trunc) for container in selected]
        cli.echo(docker_format.format_rows(records, form, COLUMNS | {"RunningFor": "CREATED"}), nl=False)


def _row(session: Session, container: Container, is_full: bool) -> Data:
    state = session.client.inspect_container(container.path)["State"]
    health = checks.get("Status", "") if (checks := state.get("Health")) else ""
    publishers = [
        {
            "URL": p.get("IP", ""),
            "TargetPort": p["PrivatePort"],
            "PublishedPort": p.get("PublicPort", 0),
            "Protocol": p["Type"],
        }
        for p in container.summary["Ports"] or ()
    ]
    return row_of(container.summary, is_full) | {
        "Name": container.name,
        "Service": container.service,
        "Project": container.labels[PROJECT],
        "Health": health,
        "ExitCode": state["ExitCode"],
        "Publishers": publishers,
    }


@compose_command("ls")
@LISTING
def ls(
    session: Session,
    every: bool,
    quiet: bool,
    form: str,
    filters: Sequence[str] = cli.option(
        "--filter", multiple=True, metavar="name=PATTERN", help="Only projects whose name matches a regular expression."
    ),
) -> None:
    """List the projects that have containers."""
    warn_ignored("with --quiet", {"--format": quiet and form})
    name_filters = parse_filters(filters, ("name",)).get("name") or [""]
    try:
        for pattern in name_filters:
            patterns.search(pattern, "")
    except patterns.PatternError as err:
        fail(f"--filter: the name is not a valid regular expression in Go's syntax: {err}")
    containers = [container for container in containers_of(session.client, "") if every or container.is_up]
    records = []
    names = {container.labels[PROJECT] for container in containers}
    for name in sorted(name for name in names if any(patterns.search(pattern, name) for pattern in name_filters)):
        members = [container for container in containers if container.labels[PROJECT] == name]
        counts = sorted(Counter(container.summary["State"] for container in members).items())
        status = ", ".join(f"{state}({count})" for state, count in counts)
        records.append({"Name": name, "Status": status, "ConfigFiles": members[0].labels.get(FILES, "")})
    columns = {"Name": "NAME", "Status": "STATUS", "ConfigFiles": "CONFIG FILES"}
    text = (
        json.dumps(records) + "\n"
        if form == "json" and not quiet
        else docker_format.format_rows(records, "{{.Name}}" if quiet else form, columns)
    )
    cli.echo(text, nl=False)


@compose_command("logs")
@SERVICES
@cli.option("-f", "--follow", is_flag=True, help="Follow the logs.")
@cli.option(
    "-n",
    "--tail",
    type=lambda text: text if text == "all" else cli.at_least(0)(text),
    metavar="N",
    help="Show only the last N lines of each container.",
)
@cli.option("-t", "--timestamps", is_flag=True, help="Show timestamps.")
def logs(
    session: Session,
    names: Sequence[str],
    since: str = cli.option(
        "--since",
        default="",
        metavar="TIME",
        help="Show logs since a timestamp (2026-01-31T12:00:00Z) or a relative time (42m).",
    ),
    until: str = cli.option(
        "--until", default="", metavar="TIME", help="Show logs before a timestamp or a relative time."
    ),
    no_color: bool = cli.option("--no-color", help="Disable colored output."),
    no_log_prefix: bool = cli.option("--no-log-prefix", help="Do not prefix lines with the container name."),
    index: int = cli.option(
        "--index", type=cli.at_least(0), default=0, metavar="N", help="Show the logs of only this replica [all]."
    ),
    **query: Any,
) -> None:
    """Print the logs of the services' containers."""
    query |= {"since": parse_since(since) or None, "until": parse_since(until) or None}
    if index and len(names) != 1:
        fail("--index needs the name of exactly one service")
    session.follow_dev()
    _, containers = session.replicas(names)
    containers = [container for container in containers if index in (0, container.number)]
    if index and not containers:
        fail(f'service "{names[0]}" has no container #{index}')
    printer = Logs(session.client, not no_log_prefix, session.has_color and not no_color, **query)
    for container in containers:
        printer.add(container)
    for _ in printer.ends():
        pass


@compose_command("port")
@INDEX
def port(
    session: Session,
    index: int,
    name: str = cli.argument(metavar="SERVICE"),
    inside: int = cli.argument(metavar="PORT"),
    protocol: str = cli.option(
        "--protocol", type=cli.choice("tcp", "udp"), default="tcp", help="The port's protocol [tcp]."
    ),
) -> None:
    """Print the host address and port of a service's published port."""
    container = session.running(name, index)
    for binding in container.summary["Ports"] or ():
        if (binding["PrivatePort"], binding["Type"]) == (inside, protocol) and binding.get("PublicPort"):
            return cli.echo(format_address(binding["IP"], binding["PublicPort"]))
    fail(f"{container.name} does not publish the port {inside}/{protocol}")


@compose_command("images")
@SERVICES
def images(
    session: Session,
    names: Sequence[str],
    quiet: bool = cli.option("-q", "--quiet", help="Show only IDs."),
    form: str | None = cli.option("--format", type=cli.choice("table", "json"), help="Output format [table]."),
) -> None:
    """List the images of the project's containers."""
    session.follow_dev()
    containers = sorted(of_services(session.existing()[2], names), key=lambda container: container.name)
    records = [_describe_image(session, container) for container in containers]
    if quiet:
        print_lines(dict.fromkeys(record["ID"].removeprefix("sha256:") for record in records))
    elif form == "json":
        cli.echo(json.dumps(records or None, separators=(",", ":")) + "\n")
    else:
        lines = ["CONTAINER\tREPOSITORY\tTAG\tPLATFORM\tIMAGE ID\tSIZE\tCREATED"]
        for record in records:
            created = "N/A"
            if "Created" in record:
                created = ago(int(datetime.fromisoformat(record["Created"]).timestamp() * 10**9))
            cells = [record["ContainerName"], record["Repository"] or "<none>", record["Tag"] or "<none>"]
            cells += [record["Platform"], record["ID"].removeprefix("sha256:")[:12], human_size(record["Size"], 3)]
            lines.append("\t".join([*cells, created]))
        cli.echo(tabwriter.layout(lines, gap=3, min_width=20), nl=False)


def _describe_image(session: Session, container: Container) -> Data:
    """Return the fields that ``images --format json`` prints for a container. Its image may have been removed."""
    name = container.summary["Image"]
    image: Data = find(session.client.get, f"/images/{container.summary['ImageID']}/json") or {}
    repository, tag, digest = ("", "", "") if name.startswith("sha256:") else split_name(name)
    record = {
        "ID": container.summary["ImageID"],
        "ContainerName": container.name,
        "Repository": repository and familiar(repository),
        "Tag": "" if digest or not repository else tag or "latest",
        "Platform": "/".join(image[key] for key in ("Os", "Architecture", "Variant") if image.get(key)) or "unknown",
        "Size": image.get("Size", 0),
    }
    times = {"Created": image.get("Created"), "LastTagTime": (image.get("Metadata") or {}).get("LastTagTime")}
    return record | {key: text for key, text in times.items() if text and not text.startswith("0001")}


@compose_command("volumes")
@SERVICES
def volumes(
    session: Session,
    names: Sequence[str],
    quiet: bool = cli.option("-q", "--quiet", help="Show only names."),
    form: str = cli.option(
        "--format", default="", metavar="TEMPLATE", help="Output format: table, json, or a Go template."
    ),
) -> None:
    """List the project's volumes, or those that the running containers of the named services use."""
    session.follow_dev()
    name, _, containers = session.existing(names)
    running = [container for container in of_services(containers, names) if container.is_up]
    used = {mount.get("Name") for container in running for mount in container.summary["Mounts"] or ()}
    listed = session.client.list_volumes(filters={"label": [f"{PROJECT}={name}"]})
    records = [volume_commands.row_of(volume) for volume in listed if not names or volume["Name"] in used]
    cli.echo(docker_format.format_rows(records, "{{.Name}}" if quiet else form, volume_commands.COLUMNS), nl=False)


@compose_command("version")
def version(
    session: Session,
    short: bool = cli.option("--short", help="Print only the version number."),
    form: str | None = cli.option("-f", "--format", type=cli.choice("pretty", "json"), help="Output format [pretty]."),
) -> None:
    """Print the version of knarr. 'docker compose' prints the version of Compose that it imitates.

    \b
        ctl compose version --short
    """
    imitates = session.context.program.prints_docker_summaries
    number = f"v{COMPOSE_VERSION}" if imitates else VERSION
    if short:
        cli.echo(number.removeprefix("v"))
    elif form == "json":
        cli.echo(json.dumps({"version": number}, separators=(",", ":")))
    else:
        cli.echo(f"{'Docker Compose' if imitates else 'ctl compose'} version {number}")
