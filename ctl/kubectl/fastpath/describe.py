"""``ctl describe``: its flags, and the fast path (server-side rendering). See ``knarr.ctl.kubectl.read.describe``."""

import time

from knarr.ctl.kubectl.fastpath.client import fallback, server_of, split, to_targets, uses_only
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import all_namespaces, filenames, selectors
lazy from knarr.ctl.lib.printing.tabwriter import layout

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.ctl.client.context import Context

FAST_OPTIONS = ("all_namespaces", "selector", "field_selector")
"""The options that the fast path implements."""
WITH_URL = ("svc", "service", "ing", "ingress", "gtw", "gateway", "httproute", "grpcroute", "all")
"""The resource types that skip the fast path, because their description has a URL that the client must check."""


@cli.command()
@cli.argument("resources", nargs=-1)
@all_namespaces
@selectors
@filenames
@cli.option(
    "--show-events/--no-show-events", default=None, help="Show the events of the object (default for a single one)."
)
def describe(context: Context, **values: Any) -> None:
    """Show details of objects: 'ctl describe pod x', 'ctl describe nodes', 'ctl describe rc/kubia svc/web'."""
    if not _try_fast_path(context, values):
        fallback(context, "knarr.ctl.kubectl.read.describe", values)


def _try_fast_path(context: Context, values: dict[str, Any]) -> bool:
    """Print the server's descriptions. Returns False if the fast path does not apply, or on an error."""
    targets = split(values["resources"])
    has_selectors = values["selector"] or values["field_selector"]
    if not targets or not uses_only(FAST_OPTIONS, describe, values):
        return False
    types = {type_.lower().partition(".")[0] for type_, _ in targets}
    if any(f"{name}{suffix}" in types for name in WITH_URL for suffix in ("", "s", "es")):
        return False
    if any(names for _, names in targets) and (has_selectors or values["all_namespaces"]):
        return False
    server = server_of(context)
    if server is None:
        return False
    namespace = "" if values["all_namespaces"] else server.namespace
    request = server.messages.DescribeRequest(
        wanted=to_targets(server, values["resources"]),
        namespace=namespace,
        label_selector=values["selector"],
        field_selector=values["field_selector"],
    )
    response = server.read("Describe", request, "DescribeResponse")
    if response is None:
        return False
    for number, description in enumerate(response.descriptions):
        lines = [_localize_times(line, response.mark) for line in description.lines]
        cli.echo(("\n\n" if number else "") + layout(lines), nl=False)
    if not response.descriptions:
        cli.echo("No resources found" + (f" in {namespace} namespace." if namespace else ""), err=True)
    return True


def _localize_times(line: str, mark: str) -> str:
    """Format the timestamps in the line in the local time zone."""
    if mark not in line:
        return line
    parts = line.split(mark)
    for at in range(1, len(parts), 2):
        seconds, _, form = parts[at].partition(" ")
        parts[at] = time.strftime(form, time.localtime(int(seconds)))
    return "".join(parts)
