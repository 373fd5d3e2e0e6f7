"""``ctl container logs`` and ``events``: print a container's logs, and stream engine events."""

import json
from datetime import datetime
from typing import TYPE_CHECKING

from knarr.ctl.client.docker.engine import Client, path_of
from knarr.ctl.client.docker.prompts import parse_filters, parse_time
from knarr.ctl.docker.container.group import engine_command
from knarr.ctl.lib.console.fd_output import write_all
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.docker_structs import render_document

if TYPE_CHECKING:
    from knarr.containers.docker_responses import Event

FILTERS = ("container", "event", "image", "label", "network", "type", "volume")

period = cli.options(
    cli.option(
        "--since",
        default="",
        metavar="TIME",
        help="Show entries since a timestamp (2026-01-31T12:00:00Z) or a relative time (42m).",
    ),
    cli.option("--until", default="", metavar="TIME", help="Show entries before a timestamp or a relative time."),
)


@engine_command("logs")
@cli.option("-f", "--follow", is_flag=True, help="Follow the log.")
@period
@cli.option("-t", "--timestamps", is_flag=True, help="Show timestamps.")
@cli.option("--details", is_flag=True, help="Show the labels and variables that the log options select.")
def logs(
    client: Client,
    since: str,
    until: str,
    name: str = cli.argument(metavar="CONTAINER"),
    tail: str = cli.option("-n", "--tail", default="all", metavar="N", help="Show only the last N lines."),
    **switches: bool,
) -> None:
    """Print a container's logs to stdout and stderr."""
    if tail != "all" and not tail.removeprefix("-").isdecimal():
        fail(f'invalid value for "--tail": {tail}: expected a number or all')
    tty = client.inspect_container(path_of(name))["Config"]["Tty"]
    query = {"tail": tail, "since": parse_time(since), "until": parse_time(until), **switches}
    for fd, data in client.open("GET", f"{path_of(name)}/logs", stdout=True, stderr=True, **query).frames(tty):
        write_all(fd, data)


@engine_command("events")
@period
def events(
    client: Client,
    since: str,
    until: str,
    filters: tuple[str, ...] = cli.option(
        "-f", "--filter", multiple=True, metavar="KEY=VALUE", help=f"Filter by {', '.join(FILTERS)}; repeatable."
    ),
    form: str = cli.option(
        "--format", default="", metavar="json|TEMPLATE", help="Output format: json, or a Go template."
    ),
) -> None:
    """Stream container events until Ctrl-C. Use --filter type=... for images, networks and volumes.

    \b
        ctl container events --filter event=die --format '{{.Actor.Attributes.name}}'
        ctl container events --since 10m --until 0s
    """
    parsed = parse_filters(filters, FILTERS)
    parsed.setdefault("type", [kind for kind in ("network", "volume") if kind in parsed] or ["container"])
    for event in client.open(
        "GET", "/events", filters=parsed, since=parse_time(since), until=parse_time(until)
    ).lines():
        cli.echo(event_text(event, form))


def event_text(event: Event, form: str) -> str:
    """Format an event as one line, using local time. Raises CtlError for an invalid template."""
    if form in ("json", "{{json .}}"):
        return json.dumps(event, ensure_ascii=False, separators=(",", ":"))
    if form:
        return render_document(form, event, "Event")
    iso = datetime.fromtimestamp(event["time"]).astimezone().isoformat()  # 2026-01-31T12:00:00+01:00
    timestamp = f"{iso[:19]}.{event['timeNano'] % 1_000_000_000:09}{iso[19:]}"
    attributes = ", ".join(f"{name}={value}" for name, value in sorted((event["Actor"]["Attributes"] or {}).items()))
    return f"{timestamp} {event['Type']} {event['Action']} {event['Actor']['ID']}" + (
        f" ({attributes})" if attributes else ""
    )
