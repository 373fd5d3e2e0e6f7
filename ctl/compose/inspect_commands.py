"""Read-only commands: ps, ls, logs, port, config and convert."""

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

from knarr.ctl.client.docker.container_rows import format_address, row_of
from knarr.ctl.compose.group import INDEX, SERVICES, Session, compose_command, of_services
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.lib.printing import docker_format
from knarr.ctl.projects.compose.labels import FILES, PROJECT
from knarr.ctl.projects.compose.project import RESOURCES
from knarr.ctl.projects.compose.schema import Data
from knarr.ctl.projects.engine.containers import Container, containers_of
from knarr.ctl.projects.engine.logs import Logs
from knarr.ctl.projects.progress import report_progress

COLUMNS = {name: name.upper() for name in ("Name", "Image", "Command", "Service", "RunningFor", "Status", "Ports")}
LISTING = cli.options(
    cli.option("-a", "--all", "every", is_flag=True, help="Include stopped containers or projects."),
    cli.option("-q", "--quiet", is_flag=True, help="Show only IDs, or the names of projects."),
    cli.option("--format", "form", default="", metavar="TEMPLATE", help="table, json, or a Go template."),
)
OUTPUT = cli.option("-o", "--output", type=cli.PATH, metavar="FILE", help="Write to FILE [stdout].")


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
        "--status", multiple=True, metavar="STATE", help="Only containers in this state; repeatable."
    ),
    services: bool = cli.option("--services", help="Show only the names of the services."),
) -> None:
    """List the project's containers."""
    containers = of_services(session.existing(names)[2], names)
    selected = [c for c in containers if (c.summary["State"] in states if states else every or c.is_up)]
    if quiet or services:
        warn_ignored("with --quiet or --services", {"--format": form})
        warn_ignored("with --quiet", {"--services": quiet and services})
        _print_lines(dict.fromkeys(container.id if quiet else container.service for container in selected))
    else:
        records = [_row(session, container) for container in selected]
        cli.echo(docker_format.format_rows(records, form, COLUMNS | {"RunningFor": "CREATED"}), nl=False)


def _row(session: Session, container: Container) -> Data:
    state = session.client.inspect_container(container.path)["State"]
    publishers = [
        {
            "URL": p.get("IP", ""),
            "TargetPort": p["PrivatePort"],
            "PublishedPort": p.get("PublicPort", 0),
            "Protocol": p["Type"],
        }
        for p in container.summary["Ports"] or ()
    ]
    return row_of(container.summary) | {
        "Name": container.name,
        "Service": container.service,
        "Project": container.labels[PROJECT],
        "Health": health.get("Status", "") if (health := state.get("Health")) else "",
        "ExitCode": state["ExitCode"],
        "Publishers": publishers,
    }


def _print_lines(words: Iterable[str]) -> None:
    cli.echo("".join(f"{word}\n" for word in words), nl=False)


@compose_command("ls")
@LISTING
def ls(session: Session, every: bool, quiet: bool, form: str) -> None:
    """List the projects that have containers."""
    warn_ignored("with --quiet", {"--format": quiet and form})
    containers = [container for container in containers_of(session.client, "") if every or container.is_up]
    records = []
    for name in sorted({container.labels[PROJECT] for container in containers}):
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
        "--since", default="", metavar="TIME", help="Logs since a time (2026-01-31T12:00:00Z) or duration (42m)."
    ),
    until: str = cli.option("--until", default="", metavar="TIME", help="Logs before a time or duration."),
    no_color: bool = cli.option("--no-color", help="Disable colored output."),
    no_log_prefix: bool = cli.option("--no-log-prefix", help="Do not prefix lines with the container name."),
    **query: object,
) -> None:
    """Print the logs of the services' containers."""
    from knarr.ctl.lib.parsing.durations import parse_since

    query |= {"since": parse_since(since) or None, "until": parse_since(until) or None}
    printer = Logs(session.client, not no_log_prefix, not no_color, **query)
    for container in session.replicas(names)[1]:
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


@compose_command("config")
@SERVICES
@OUTPUT
@cli.options(
    *(
        cli.option(f"--{kind}", is_flag=True, help=f"List the {kind}.")
        for kind in ("services", "volumes", "networks", "profiles", "images")
    )
)
def config(
    session: Session,
    names: Sequence[str],
    output: Path | None,
    form: str = cli.option("--format", type=cli.choice("yaml", "json"), default="yaml", help="The format [yaml]."),
    quiet: bool = cli.option("-q", "--quiet", help="Only validate the files."),
    **lists: bool,
) -> None:
    """Print the project as one file, with variables interpolated and short syntax expanded."""
    from knarr.ctl.lib.printing.yamltext import dump

    project = session.project(names).choose(names)
    model: Data = {"name": project.name, **project.model}
    model.update((kind, project.used(kind)) for kind in RESOURCES)
    profiles = {
        name for service in (project.services | project.inactive).values() for name in service.get("profiles", ())
    }
    known = model | {"profiles": profiles, "images": {*map(project.image_of, project.services)}}
    if requested := [kind for kind, is_set in lists.items() if is_set]:
        others = {f"--{kind}": True for kind in requested[1:]}
        warn_ignored(f"with --{requested[0]}", {**others, "--output": output, "--format": form != "yaml"})
        _print_lines(sorted(known[requested[0]]))
    elif not quiet:
        text = json.dumps({key: value for key, value in model.items() if value}, indent=2).replace("$", "$$")
        _write(text + "\n" if form == "json" else dump(json.loads(text)), output)


@compose_command("convert")
@SERVICES
@OUTPUT
def convert(session: Session, names: Sequence[str], output: Path | None) -> None:
    """Convert the project to manifests for a cluster. Settings that are omitted cause warnings.

    \b
        ctl compose convert -o app.yaml
    """
    from knarr.ctl.projects.compose.convert import Conversion

    conversion = Conversion(session.project(names).choose(names))
    _write(conversion.text(), output)
    for note in conversion.notes:
        report_progress(f"Warning: {note}")


def _write(text: str, output: Path | None) -> None:
    if output:
        output.write_text(text, encoding="utf-8")
    else:
        cli.echo(text, nl=False, raw=True)
