"""``ctl trace``: a timeline of what all components did for a pod, from the command to its first request."""

import json
import os
from collections.abc import Iterator, Sequence
lazy from urllib.error import URLError
lazy from urllib.request import Request

lazy from google.protobuf.json_format import MessageToDict

from knarr.control.client import Client
from knarr.control.commands.output import json_text
from knarr.control.insight.otlp import PATH, request_of
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.references import reference
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
from knarr.formats.units import format_duration_s
from knarr.protos.knarr import insight_pb2 as pb
lazy from knarr.network.http_proxy import open_url

ENDPOINT = "OTEL_EXPORTER_OTLP_ENDPOINT"
"""The environment variable with the URL of an OpenTelemetry collector to which traces are sent."""
WIDTH = 32
POST_S = 5.0


@cluster_command()
async def trace(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="TYPE/NAME"),
    output_format: str = cli.option(
        "-o", "--output", type=cli.choice("json", "otlp"), default="", help="Output format."
    ),
) -> None:
    """Show the timeline of a pod, even if it was deleted: 'ctl trace pod/web-1'.

    For a workload, the newest pod is shown. With $OTEL_EXPORTER_OTLP_ENDPOINT, the trace is also sent to a collector.
    """
    response = await client.trace(pb.TraceRequest(object=reference(context, words)))
    if output_format == "json":
        cli.echo(json_text(MessageToDict(response), indent=4), raw=True)
    elif output_format == "otlp":
        cli.echo(json_text(request_of(response), indent=4), raw=True)
    else:
        cli.echo(render(("START", "TOOK", "", "SERVICE", "WHAT"), list(rows(response.spans))), nl=False)
        for text in response.missing:
            cli.echo(f"not queried: {text}", err=True)
    if endpoint := os.environ.get(ENDPOINT):
        _send(endpoint, response)


def rows(spans: Sequence[pb.Span]) -> Iterator[tuple[str, ...]]:
    """Yield the table rows of a trace. Bars show each span's start and duration, relative to the whole trace."""
    total = max((span.offset_seconds + span.seconds for span in spans), default=0.0) or 1.0
    for span in spans:
        begin = min(int(span.offset_seconds / total * WIDTH), WIDTH - 1)
        length = max(round(span.seconds / total * WIDTH), 1)
        bar = " " * begin + ("█" if span.seconds else "·") * min(length, WIDTH - begin)
        detail = f" ({span.detail})" if span.detail else ""
        label = f"{span.name}{detail}{' FAILED' if span.is_error else ''}"
        start, took = (format_duration_s(s, digits=3 if s < 1 else 1) for s in (span.offset_seconds, span.seconds))
        yield (
            start,
            took if span.seconds else "",
            bar.ljust(WIDTH),
            span.service,
            label,
        )


def _send(endpoint: str, response: pb.TraceResponse) -> None:
    """Post the trace to a collector. Raises CtlError."""
    if not endpoint.startswith(("http://", "https://")):
        raise CtlError(f"${ENDPOINT} is {endpoint!r}, which is not a URL such as http://localhost:4318")
    url = f"{endpoint.rstrip('/')}{PATH}"
    body = json.dumps(request_of(response)).encode()
    try:
        with open_url(Request(url, body, {"Content-Type": "application/json"}), POST_S):
            cli.echo(f"sent to {url} as trace {response.trace_id}", err=True)
    except (URLError, OSError) as err:
        raise CtlError(f"cannot send the trace to the collector of ${ENDPOINT}: {getattr(err, 'reason', err)}") from err
