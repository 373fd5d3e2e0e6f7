"""``ctl events``: lists events, oldest first."""

import time
from collections.abc import Callable, Sequence
from contextlib import aclosing
from typing import Any

from knarr.control.api.printers.core import seen_summary
from knarr.control.client import Client, errors
from knarr.control.commands.events import event_sort_key, events_about, selector_for
from knarr.ctl.client.command import all_namespaces, cluster_command, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.output import format_objects, parse_output
from knarr.ctl.client.objects.resources import one_object
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
from knarr.ctl.lib.sanitize import printable
from knarr.protos.k8s import core_v1_pb2 as core

__all__ = ["event_sort_key", "events", "events_about", "selector_for"]

HEADER = ("LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE")


@cluster_command()
@all_namespaces
@output()
async def events(
    context: Context,
    client: Client,
    all_namespaces: bool,
    output_format: str,
    about: str = cli.option("--for", default="", metavar="TYPE/NAME", help="Show only events of this object."),
    types: Sequence[str] = cli.option(
        "--types", multiple=True, commas=True, metavar="TYPES", help="Show only these types: Normal, Warning."
    ),
    watch: bool = cli.option("-w", "--watch", help="Watch for new events."),
    no_headers: bool = cli.option("--no-headers", help="Do not print column headers."),
) -> None:
    """List events in chronological order."""
    namespace = "" if all_namespaces else context.current_namespace()
    selector = ""
    if about:
        kind, name = one_object([about])
        selector = selector_for(kind.kind, name)
    selected_types = {name.lower() for name in types if name}
    if not selected_types <= {"normal", "warning"}:
        raise CtlError("valid --types are Normal or Warning")
    page = await client.list(core.Event, namespace or None, field_selector=selector)
    matching = sorted(
        (event for event in page.items if not selected_types or event.type.lower() in selected_types),
        key=event_sort_key,
    )
    form = parse_output(output_format) if output_format else None
    if not (matching or watch or form):
        scope = "" if all_namespaces else f" in {namespace} namespace."
        cli.echo(f"No events found{scope}", err=True)
        return

    def show(items: Sequence[Any], is_first: bool = False) -> None:
        headers = is_first and not no_headers
        if form is None:
            return cli.echo(_table(items, all_namespaces, headers), nl=False)
        separator = "---\n" if form.form == "yaml" and not is_first else ""
        cli.echo(separator + format_objects(form, items, as_list=is_first, headers=headers), nl=False, raw=True)

    show(matching, is_first=True)
    if watch:
        await _follow(client, namespace, selector, selected_types, page.resource_version, show)


async def _follow(
    client: Client, namespace: str, selector: str, types: set[str], version: str, show: Callable[[Sequence[Any]], None]
) -> None:
    while True:
        watch = client.watch(core.Event, namespace or None, field_selector=selector, resource_version=version)
        try:
            async with aclosing(watch) as changes:
                async for change in changes:
                    version = change.resource_version or version
                    if change.type in ("ADDED", "MODIFIED") and (not types or change.object.type.lower() in types):
                        show([change.object])
        except errors.Expired:
            version = (await client.list(core.Event, namespace or None, limit=1)).resource_version


def _table(items: Sequence[Any], with_namespace: bool, headers: bool) -> str:
    now = time.time()
    lead = ("NAMESPACE",) if with_namespace else ()
    rows = [
        (
            *((event.metadata.namespace,) if with_namespace else ()),
            seen_summary(event, now),
            event.type,
            event.reason,
            f"{event.involvedObject.kind}/{event.involvedObject.name}",
            printable(event.message.strip()).replace("\n", "\\n"),  # the complete message in one line
        )
        for event in items
    ]
    return render((*lead, *HEADER) if headers else (), rows)
