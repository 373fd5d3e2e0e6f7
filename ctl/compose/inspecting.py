"""The commands that change nothing: ps, ls, logs, port, config and convert."""

import json
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ctl.compose.bodies import FILES, PROJECT
from ctl.compose.containers import Container, containers_of, say
from ctl.compose.fields import Data
from ctl.compose.group import INDEX, SERVICES, Session, compose_command
from ctl.compose.logs import Logs
from ctl.compose.project import RESOURCES
from ctl.container.listing import row_of
from ctl.errors import fail
from ctl.parsing import cli
from ctl.parsing.flags import warn_ignored
from ctl.printing import rows

COLUMNS = {name: name.upper() for name in ("Name", "Image", "Command", "Service", "RunningFor", "Status", "Ports")}
LISTING = cli.options(
    cli.option("-a", "--all", "every", is_flag=True, help="Also show what has stopped."),
    cli.option("-q", "--quiet", is_flag=True, help="Show only IDs, or the names of projects."),
    cli.option("--format", "form", default="", metavar="TEMPLATE", help="table, json, or a Go template."),
)
OUTPUT = cli.option("-o", "--output", type=cli.PATH, metavar="FILE", help="Write to FILE [stdout].")


@compose_command("ps")
@SERVICES
@LISTING
@cli.option("--status", "states", multiple=True, metavar="STATE", help="Only containers in this state; repeatable.")
@cli.option("--services", is_flag=True, help="Show only the names of the services.")
def ps(
    session: Session, names: Sequence[str], every: bool, quiet: bool, form: str, states: Sequence[str], services: bool
) -> None:
    """List the project's containers."""
    containers = session.existing(names)[2]
    shown = [c for c in containers if (c.summary["State"] in states if states else every or c.is_up)]
    if quiet or services:
        warn_ignored("with --quiet or --services", {"--format": form})
        warn_ignored("with --quiet", {"--services": quiet and services})
        _lines(dict.fromkeys(each.id if quiet else each.service for each in shown))
    else:
        described = [_row(session, container) for container in shown]
        cli.echo(rows.shown(described, form, COLUMNS | {"RunningFor": "CREATED"}), nl=False)


def _row(session: Session, container: Container) -> Data:
    state = session.client.get(f"{container.path}/json")["State"]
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
        "Health": (state.get("Health") or {}).get("Status", ""),
        "ExitCode": state["ExitCode"],
        "Publishers": publishers,
    }


def _lines(words: Any) -> None:
    cli.echo("".join(f"{word}\n" for word in words), nl=False)


@compose_command("ls")
@LISTING
def ls(session: Session, every: bool, quiet: bool, form: str) -> None:
    """List the projects that have containers."""
    warn_ignored("with --quiet", {"--format": quiet and form})
    containers = [each for each in containers_of(session.client, "") if every or each.is_up]
    described = []
    for name in sorted({each.labels[PROJECT] for each in containers}):
        own = [each for each in containers if each.labels[PROJECT] == name]
        counts = sorted(Counter(each.summary["State"] for each in own).items())
        status = ", ".join(f"{state}({count})" for state, count in counts)
        described.append({"Name": name, "Status": status, "ConfigFiles": own[0].labels.get(FILES, "")})
    columns = {"Name": "NAME", "Status": "STATUS", "ConfigFiles": "CONFIG FILES"}
    text = (
        json.dumps(described) + "\n"
        if form == "json" and not quiet
        else rows.shown(described, "{{.Name}}" if quiet else form, columns)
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
    help="Only the last N lines of each.",
)
@cli.option("--since", default="", metavar="TIME", help="From a time (2026-01-31T12:00:00Z) or duration (42m).")
@cli.option("--until", default="", metavar="TIME", help="Until a time or duration.")
@cli.option("-t", "--timestamps", is_flag=True, help="Show timestamps.")
@cli.option("--no-color", is_flag=True, help="Print the names without colors.")
@cli.option("--no-log-prefix", is_flag=True, help="Print the logs without names.")
def logs(
    session: Session, names: Sequence[str], since: str, until: str, no_color: bool, no_log_prefix: bool, **query: Any
) -> None:
    """Print what the services' containers wrote."""
    from ctl.cri.log_format import parse_since

    query |= {"since": parse_since(since) or None, "until": parse_since(until) or None}
    printer = Logs(session.client, not no_log_prefix, not no_color, **query)
    for container in session.replicas(names)[1]:
        printer.add(container)
    for _ in printer.ends():
        pass


@compose_command("port")
@cli.argument("name", metavar="SERVICE")
@cli.argument("inside", type=int, metavar="PORT")
@cli.option("--protocol", type=cli.choice("tcp", "udp"), default="tcp", help="The port's protocol [tcp].")
@INDEX
def port(session: Session, name: str, inside: int, protocol: str, index: int) -> None:
    """Print where a port of a service is published."""
    container = session.running(name, index)
    for each in container.summary["Ports"] or ():
        if (each["PrivatePort"], each["Type"]) == (inside, protocol) and each.get("PublicPort"):
            return cli.echo(f"{each['IP']}:{each['PublicPort']}")
    fail(f"{container.name} does not publish the port {inside}/{protocol}")


@compose_command("config")
@SERVICES
@OUTPUT
@cli.option("--format", "form", type=cli.choice("yaml", "json"), default="yaml", help="The format [yaml].")
@cli.option("-q", "--quiet", is_flag=True, help="Only check the files.")
@cli.options(
    *(
        cli.option(f"--{kind}", is_flag=True, help=f"List the {kind}.")
        for kind in ("services", "volumes", "networks", "profiles", "images")
    )
)
def config(session: Session, names: Sequence[str], output: Path | None, form: str, quiet: bool, **lists: bool) -> None:
    """Print the project as one file, with its variables replaced and its short forms written out."""
    from ctl.printing.yamltext import dump

    project = session.project(names).choose(names)
    model = {"name": project.name, **project.model, **{kind: project.used(kind) for kind in RESOURCES}}
    profiles = {name for each in (project.services | project.inactive).values() for name in each.get("profiles", ())}
    known = model | {"profiles": profiles, "images": {*map(project.image_of, project.services)}}
    if wanted := [kind for kind, is_set in lists.items() if is_set]:
        others = {f"--{kind}": True for kind in wanted[1:]}
        warn_ignored(f"with --{wanted[0]}", {**others, "--output": output, "--format": form != "yaml"})
        _lines(sorted(known[wanted[0]]))
    elif not quiet:
        text = json.dumps({key: value for key, value in model.items() if value}, indent=2).replace("$", "$$")
        _write(text + "\n" if form == "json" else dump(json.loads(text)), output)


@compose_command("convert")
@SERVICES
@OUTPUT
def convert(session: Session, names: Sequence[str], output: Path | None) -> None:
    """Print manifests that run the project in a cluster. Warnings say what they leave out.

    \b
        ctl compose convert -o app.yaml
    """
    from ctl.compose.convert import Conversion

    conversion = Conversion(session.project(names).choose(names))
    _write(conversion.text(), output)
    for note in conversion.notes:
        say(f"Warning: {note}")


def _write(text: str, output: Path | None) -> None:
    if output:
        output.write_text(text, encoding="utf-8")
    else:
        cli.echo(text, nl=False, raw=True)
