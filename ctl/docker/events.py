"""Implements ``docker system events``."""

import json
from datetime import datetime
from typing import TYPE_CHECKING

from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import Client
from knarr.ctl.docker.command import engine_command, period
from knarr.ctl.docker.prompts import parse_filters, parse_time
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.docker_structs import render_document

if TYPE_CHECKING:
    from knarr.containers.docker_responses import Event

FILTERS = ("container", "event", "image", "label", "network", "type", "volume")


@engine_command("events", with_context=True)
@period
def events(
    client: Client,
    context: Context,
    since: str,
    until: str,
    filters: tuple[str, ...] = cli.option(
        "-f", "--filter", multiple=True, metavar="KEY=VALUE", help=f"Filter by {', '.join(FILTERS)}; repeatable."
    ),
    form: str = cli.option(
        "--format", default="", metavar="json|TEMPLATE", help="Output format: json, or a Go template."
    ),
) -> None:
    """Stream events until Ctrl-C. Through ctl, use --filter type=... for those of images, networks and volumes.

    \b
        ctl container events --filter event=die --format '{{.Actor.Attributes.name}}'
        ctl container events --since 10m --until 0s
    """
    parsed = parse_filters(filters, FILTERS)
    if not context.program.shows_all_events:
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
