"""``ctl get``: its flags, and the fast path in which the server renders the output. See ``ctl/kubectl/read/get.py``."""

import time
lazy import json

from knarr.ctl.client.fast_config import has_more_servers
from knarr.ctl.kubectl.fastpath.client import DETAILS, Server, fallback, server_of, split, to_targets, uses_only
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import FORMATS, all_namespaces, filenames, output, selectors
from knarr.ctl.lib.printing.table import StreamingTable, render
lazy from knarr.ctl.lib.printing.templates import fill
lazy from knarr.rpc.blocking_client import CallFailed

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.ctl.client.context import Context

FAST_OPTIONS = ("all_namespaces", "selector", "field_selector", "output_format", "no_headers")
"""The options that the fast path implements."""
FAST_TABLE_OPTIONS = ("watch", "watch_only", "show_labels", "label_columns", "show_kind")
"""The additional options that the fast path supports for table output."""
DOCUMENTS = ("yaml", "json", "name")
"""The output formats that the server renders."""
RECONNECT_TIMEOUT_S, RETRY_INTERVAL_S = 3.0, 0.1
"""How long a watch waits for an unreachable server, and the interval between retries."""
TEMPLATES = ("jsonpath", "custom-columns", "go-template")
"""The formats that ctl renders from the objects' JSON."""


@cli.command()
@cli.argument("resources", nargs=-1)
@all_namespaces
@selectors
@filenames
@output(FORMATS)
@cli.option("-w", "--watch", is_flag=True, help="After listing, watch for changes.")
@cli.option("--watch-only", is_flag=True, help="Watch for changes without listing first.")
@cli.option("--show-labels", is_flag=True, help="Show all labels in the last column.")
@cli.option("-L", "--label-columns", multiple=True, metavar="KEY", help="Label to show as a column; repeatable.")
@cli.option("--show-kind", is_flag=True, help="Show the resource type with each name.")
@cli.option("--no-headers", is_flag=True, help="Do not print column headers.")
@cli.option("--sort-by", default="", metavar="PATH", help="Sort by a field, such as .metadata.creationTimestamp.")
@cli.option("--ignore-not-found", is_flag=True, help="Exit with 0 if the object does not exist.")
@cli.option("--at", "moment", default="", metavar="TIME", help="Show a past state: '10m ago', '14:05' or a version.")
@cli.option("--raw", default="", metavar="PATH", help="Request this path from Kubernetes' HTTP API.")
@cli.option(
    "--subresource", type=cli.choice("status", "scale", "resize", "ephemeralcontainers"), help="Show this subresource."
)
@cli.option(
    "--output-watch-events", "with_events", is_flag=True, help="With --watch: also show the type of each event."
)
def get(context: Context, **values: Any) -> None:
    """Display objects: 'ctl get pods', 'ctl get rc,svc -o wide', 'ctl get pod/x -o yaml', 'ctl get all -A'."""
    if not _try_fast_path(context, values):
        fallback(context, "knarr.ctl.kubectl.read.get", values)


def _try_fast_path(context: Context, values: dict[str, Any]) -> bool:
    """Print the server-rendered output. Return False if the command must run on the client side instead."""
    targets = split(values["resources"])
    form, _, template = values["output_format"].partition("=")
    is_table = form in ("", "wide")
    allowed = FAST_OPTIONS + FAST_TABLE_OPTIONS if is_table else FAST_OPTIONS
    if not targets or not uses_only(allowed, get, values) or bool(template) != (form in TEMPLATES):
        return False
    if not is_table and form not in DOCUMENTS + TEMPLATES:
        return False
    has_names = any(names for _, names in targets)
    if has_names and (values["all_namespaces"] or values["selector"] or values["field_selector"]):
        return False
    is_watch = values["watch"] or values["watch_only"]
    if is_watch and has_more_servers(context):  # the full path fails over if this server goes down
        return False
    server = server_of(context, "tables" if is_table else "answers")
    if server is None:
        return False
    if values["all_namespaces"]:
        server.namespace = ""
    if is_table:
        return _watch(server, values) if is_watch else _print_tables(server, values)
    response = server.read(
        "Documents",
        server.messages.DocumentsRequest(
            wanted=to_targets(server, values["resources"]),
            namespace=server.namespace,
            label_selector=values["selector"],
            field_selector=values["field_selector"],
            form=form if form in DOCUMENTS else "data",
            with_owners=values["output_format"].owners or form in TEMPLATES,
        ),
        "DocumentsResponse",
    )
    if response is None:
        return False
    text = response.text
    if form in TEMPLATES:
        text = fill(form, template, json.loads(text), not values["no_headers"])
    cli.echo(text, nl=False, raw=True)
    return True


def _print_tables(server: Server, values: dict[str, Any]) -> bool:
    response = server.read("Tables", _request(server, values), "TablesResponse")
    if response is None:
        return False
    has_header = not values["no_headers"]
    texts = [_text(table, has_header) for table in response.tables]
    cli.echo(("\n" if has_header else "").join(texts), nl=False)
    if not texts:
        where = f" in {server.namespace} namespace." if server.namespace and response.namespaced else ""
        cli.echo(f"No resources found{where}", err=True)
    return True


def _request(server: Server, values: dict[str, Any], **fields: object) -> Any:
    return server.messages.TablesRequest(
        wanted=to_targets(server, values["resources"]),
        namespace=server.namespace,
        label_selector=values["selector"],
        field_selector=values["field_selector"],
        wide=values["output_format"] == "wide",
        show_kind=values["show_kind"],
        label_columns=[key for part in values["label_columns"] for key in part.split(",")],
        show_labels=values["show_labels"],
        **fields,
    )


def _rows(table: Any) -> list[list[str]]:
    return [table.cells[at : at + table.columns] for at in range(0, len(table.cells), table.columns)]


def _text(table: Any, has_header: bool) -> str:
    rows = _rows(table)
    return render(rows[0] if has_header else (), rows[1:])


def _watch(server: Server, values: dict[str, Any]) -> bool:
    """Print the objects and their changes until Ctrl-C, reconnecting if the server restarts.

    Return False if the request fails before any output. Raises Unavailable if the server stays unreachable.
    """
    printer = StreamingTable()
    version = ""
    failed_at = 0.0
    while True:
        request = _request(server, values, only_changes=values["watch_only"], resource_version=version)
        try:
            for table in server.call("WatchTables", request, "Table", None):
                version = table.resource_version
                failed_at = 0.0
                has_header = not printer.widths and not values["no_headers"]
                cli.echo(printer.text(_rows(table)[0 if has_header else 1 :]), nl=False)
        except CallFailed as err:
            if not version:
                return False
            failed_at = failed_at or time.monotonic()
            if DETAILS in err.metadata or time.monotonic() - failed_at > RECONNECT_TIMEOUT_S:
                raise server.error(err) from err
            time.sleep(RETRY_INTERVAL_S)
