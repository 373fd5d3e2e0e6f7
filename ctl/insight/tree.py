"""``ctl tree``: prints what an object owns, or the path of a request from a Gateway, Ingress or Service to pods."""

from collections.abc import Iterator, Sequence

lazy from google.protobuf.json_format import MessageToDict

from knarr.control.client import Client
from knarr.control.commands.output import json_text
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.references import reference
from knarr.ctl.insight.history import url_line
from knarr.ctl.lib.parsing import cli
from knarr.protos.knarr import insight_pb2 as pb
lazy from knarr.ctl.client.objects import client_insight


@cluster_command()
async def tree(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="TYPE/NAME"),
    output_format: str = cli.option("-o", "--output", type=cli.choice("json"), default="", help="Output format."),
) -> None:
    """Show what an object owns or routes to: 'ctl tree deployment/web', 'ctl tree ingress/shop'."""
    ref = reference(context, words)
    if client.is_http:
        response = await client_insight.tree(client, ref)
    else:
        response = await client.tree(pb.TreeRequest(object=ref))
    if output_format:
        return cli.echo(json_text(MessageToDict(response), indent=4), raw=True)
    for line in (*render(response.root), *await url_line(context, client, ref)):
        cli.echo(line)


def render(branch: pb.Branch, prefix: str = "", child_prefix: str = "") -> Iterator[str]:
    """Yield the lines of a tree branch. ``prefix`` precedes its name, and ``child_prefix`` precedes its children."""
    relation = f"{branch.relation} " if branch.relation not in ("", "owns") else ""
    state = f"  {'✗ ' if branch.is_problem else ''}{branch.state}" if branch.state else ""
    yield f"{prefix}{relation}{branch.object.kind} {branch.object.name}{state}"
    for number, child in enumerate(branch.children, 1):
        is_last = number == len(branch.children)
        yield from render(
            child, child_prefix + ("└─ " if is_last else "├─ "), child_prefix + ("   " if is_last else "│  ")
        )
