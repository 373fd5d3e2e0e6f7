"""``ctl get``: prints objects as tables, documents or selected fields, once or continuously."""

import sys
import time
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any
lazy from datetime import datetime

from knarr.control.api.formats.selector_parser import name_selector
from knarr.control.api.kind import Kind
from knarr.control.api.printers import default_in
from knarr.control.api.printers.columns import Columns
from knarr.control.client import Client, errors
from knarr.control.commands.listing import list_all
from knarr.ctl.client.command import run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.output import Output, document_of, format_document, format_objects, parse_output, sort_key
from knarr.ctl.client.objects.resources import Request
from knarr.ctl.client.objects.targets import requests_of
from knarr.ctl.lib.errors import CtlError, Failure, explain
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.lib.printing.table import StreamingTable, render
lazy from knarr.concurrency.tasks import TaskGroup
lazy from knarr.ctl.kubectl.common.raw import print_raw
lazy from knarr.ctl.lib.parsing.timestamps import age, format_local, parse_moment

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject


@dataclass(frozen=True)
class Options:
    """The flags of ``get``."""

    namespace: str
    all_namespaces: bool
    selector: str
    field_selector: str
    output: Output
    show_labels: bool
    label_columns: tuple[str, ...]
    headers: bool
    show_kind: bool
    ignore_not_found: bool
    version: str = ""
    """The past resourceVersion at which to show the objects, or an empty string for their current state."""
    now: float | None = None
    """The reference time for the AGE column, or None for the current time."""
    with_events: bool = False
    """Whether to print whole watch events, as ``--output-watch-events`` requests."""


async def get(
    context: Context,
    client: Client,
    resources: Sequence[str],
    files: Sequence[str],
    recursive: bool,
    all_namespaces: bool,
    selector: str,
    field_selector: str,
    output_format: str,
    watch: bool,
    watch_only: bool,
    show_labels: bool,
    label_columns: Sequence[str],
    show_kind: bool,
    no_headers: bool,
    sort_by: str,
    ignore_not_found: bool,
    moment: str,
    raw: str,
    subresource: str | None,
    with_events: bool,
) -> None:
    """Run ``ctl get`` on the client side, for the cases that the fast path does not handle."""
    selection = {"--selector": selector, "--field-selector": field_selector, "--all-namespaces": all_namespaces}
    columns = {"--show-labels": show_labels, "--label-columns": label_columns, "--show-kind": show_kind}
    changes = {"--watch": watch, "--watch-only": watch_only, "--output-watch-events": with_events}
    once = {"--sort-by": sort_by, "--ignore-not-found": ignore_not_found}
    if raw:
        warn_ignored(
            "with --raw", selection | columns | changes | once | {"--at": moment, "--subresource": subresource}
        )
        return _raw(context, raw, bool(resources or files), output_format)
    requests = requests_of(context, resources, files, recursive)
    if subresource and not all(request.names for request in requests):
        raise CtlError("subresource cannot be used when bulk resources are specified")
    if with_events and (output_format.partition("=")[0] in ("", "wide", "name") or not (watch or watch_only)):
        raise CtlError("--output-watch-events needs --watch and a format such as -o json, yaml or jsonpath")
    options = Options(
        namespace="" if all_namespaces else context.current_namespace(),
        all_namespaces=all_namespaces,
        selector=selector,
        field_selector=field_selector,
        output=parse_output(output_format),
        show_labels=show_labels,
        label_columns=tuple(key for part in label_columns for key in part.split(",")),
        headers=not no_headers,
        show_kind=show_kind or len({request.kind for request in requests}) > 1,
        ignore_not_found=ignore_not_found,
        with_events=with_events,
    )
    if options.all_namespaces and any(request.names for request in requests):
        raise CtlError("a resource cannot be retrieved by name across all namespaces")
    if (selector or field_selector) and any(request.names for request in requests):
        raise CtlError("name cannot be provided when a selector is specified")
    if subresource == "scale":
        warn_ignored("with --subresource=scale", columns | changes | once | {"--at": moment})
    else:
        warn_ignored("without a table", {} if options.output.is_table else columns)
        warn_ignored("with --watch", once if watch or watch_only else {})
    if moment:
        if watch or watch_only:
            raise CtlError("--at and --watch are mutually exclusive")
        options = await _resolve_past_time(client, moment, options)
    if subresource == "scale":
        await _get_scales(client, requests, options)
    elif watch or watch_only:
        run_in_loop(context, lambda client: _watch(client, requests, options, watch_only))
    else:
        await _get(client, requests, options, sort_by)


async def _resolve_past_time(client: Client, text: str, options: Options) -> Options:
    """Return the options for showing the objects at a past time, and print that time."""
    now = datetime.now().astimezone()
    request = parse_moment(text, now)
    try:
        moment = await client.moment(request)
    except errors.NotImplementedYet:  # any Kubernetes cluster keeps the resource versions of the last few minutes
        if not request.resource_version:
            raise
        return replace(options, version=request.resource_version)
    if options.output.is_table:
        cli.echo(
            f"as of {format_local(moment.time, now)} ({age(moment.time, now)} ago), version {moment.resource_version}",
            err=True,
        )
    then = datetime.fromisoformat(moment.time.replace("Z", "+00:00")).timestamp()
    return replace(options, version=moment.resource_version, now=then)


def _raw(context: Context, path: str, has_arguments: bool, output_format: str) -> None:
    if has_arguments:
        raise CtlError("arguments may not be passed when --raw is specified")
    if output_format:
        raise CtlError("--raw and --output are mutually exclusive")
    print_raw(context, path)


# --- once ----------------------------------------------------------------------------------------------------------


async def _get(client: Client, requests: Sequence[Request], options: Options, sort_by: str) -> None:
    results: list[tuple[Kind, list[Any]]] = []
    failed = False
    for request in requests:
        objects, missing = await fetch(client, request, options)
        for err in missing:
            failed = True
            cli.echo(explain(err) or str(err), err=True)
        if sort_by:
            objects.sort(key=sort_key(sort_by))
        results.append((request.kind, objects))
    _print(requests, _group_by_kind(results), options, failed)
    if failed:
        raise Failure(1)


async def _get_scales(client: Client, requests: Sequence[Request], options: Options) -> None:
    """Print the desired and the current number of replicas of workloads."""
    scales = [
        await client.get_scale(request.kind.message, name, request.within(options.namespace))
        for request in requests
        for name in request.names
    ]
    if not options.output.is_table:
        return cli.echo(format_objects(options.output, scales, as_list=len(scales) > 1), nl=False, raw=True)
    rows = [(scale.metadata.name, str(scale.spec.replicas), str(scale.status.replicas)) for scale in scales]
    cli.echo(render(("NAME", "DESIRED", "AVAILABLE") if options.headers else (), rows), nl=False)


def _group_by_kind(results: list[tuple[Kind, list[Any]]]) -> list[tuple[Kind, list[Any]]]:
    """Merge requests of the same kind into one table (``get pod/a pod/b``)."""
    merged: dict[Kind, list[Any]] = {}
    for kind, objects in results:
        merged.setdefault(kind, []).extend(objects)
    return list(merged.items())


async def fetch(client: Client, request: Request, options: Options) -> tuple[list[Any], list[errors.NotFound]]:
    """Return the requested objects, and a NotFound error for each missing name."""
    namespace = request.within(options.namespace)
    if not request.names:
        selectors = options.selector, options.field_selector
        return await list_all(client, request.kind, namespace, *selectors, options.version), []
    objects = []
    missing = []
    for name in request.names:
        try:
            objects.append(await get_one(client, request.kind, namespace, name, options.version))
        except errors.NotFound as err:
            if not options.ignore_not_found:
                missing.append(err)
    return objects, missing


async def get_one(client: Client, kind: Kind, namespace: str, name: str, version: str = "") -> Any:
    """Fetch an object, optionally at the past resource version ``version``. Raises NotFound."""
    if not version:
        return await client.get(kind.message, name, namespace=namespace)
    matches = await list_all(client, kind, namespace, field_selector=name_selector(name), version=version)
    if not matches:
        raise errors.not_found(kind, name)
    return matches[0]


def _print(requests: Sequence[Request], results: list[tuple[Kind, list[Any]]], options: Options, failed: bool) -> None:
    everything = [obj for _, objects in results for obj in objects]
    if not options.output.is_table:
        single = len(requests) == 1 and len(requests[0].names) == 1
        if everything or not single:
            text = format_objects(options.output, everything, as_list=not single, headers=options.headers)
            cli.echo(text, nl=False, raw=True)
        return
    is_list = not any(request.names for request in requests)
    tables = [Table(kind, options).render(objects, is_list=is_list) for kind, objects in results if objects]
    cli.echo(("\n" if options.headers else "").join(tables), nl=False)
    if not tables and not failed and not options.ignore_not_found:
        cli.echo(_no_resources_message(requests, options), err=True)


def _no_resources_message(requests: Sequence[Request], options: Options) -> str:
    if options.all_namespaces or not all(request.kind.namespaced for request in requests):
        return "No resources found"
    return f"No resources found in {options.namespace} namespace."


class Table:
    """A table for one kind. It keeps its column widths, so that rows printed later are aligned."""

    def __init__(self, kind: Kind, options: Options) -> None:
        self.kind = kind
        self.options = options
        self.columns = Columns(
            kind,
            wide=options.output.wide,
            with_namespace=options.all_namespaces and kind.namespaced,
            show_kind=options.show_kind,
            label_columns=options.label_columns,
            show_labels=options.show_labels,
        )
        self._lines = StreamingTable()

    def render(self, objects: Sequence[Any], headers: bool = True, is_list: bool = False) -> str:
        """The table's lines for ``objects``. As in Kubernetes, only a list shows which class is the default."""
        default = default_in(self.kind, objects) if is_list else ""
        now = time.time() if self.options.now is None else self.options.now
        lines = [self.columns.row(obj, now, default) for obj in objects]
        if headers and self.options.headers:
            lines.insert(0, self.columns.header())
        return self._lines.text(lines)

    @property
    def is_empty(self) -> bool:
        """Whether nothing was printed yet."""
        return not self._lines.widths


# --- watch ---------------------------------------------------------------------------------------------------------


async def _watch(client: Client, requests: Sequence[Request], options: Options, only_changes: bool) -> None:
    """Print the objects of each kind, then their changes, until Ctrl-C."""
    async with TaskGroup() as tasks:
        for request in requests:
            if len(request.names) > 1:
                raise CtlError("you may only watch a single object or all of a kind")
            tasks.create_task(_follow(client, request, options, only_changes))


async def _follow(client: Client, request: Request, options: Options, only_changes: bool) -> None:
    table = Table(request.kind, options)
    namespace = request.within(options.namespace)
    fields = name_selector(request.names[0]) if request.names else options.field_selector
    while True:
        page = await client.list(request.kind.message, namespace or None, options.selector, fields)
        if request.names and not page.items:
            raise errors.not_found(request.kind, request.names[0])
        if page.items and not only_changes:
            _show(table, page.items, options, headers=table.is_empty, is_list=not request.names)
        only_changes = True
        try:
            await _changes(client, request.kind, namespace, fields, page.resource_version, table, options)
        except errors.Expired:
            continue


async def _changes(
    client: Client, kind: Kind, namespace: str, fields: str, version: str, table: Table, options: Options
) -> None:
    """Print changes after ``version``. When the server ends a watch, start the next. Raises Expired."""
    while True:
        watch = client.watch(kind.message, namespace or None, options.selector, fields, version)
        async with aclosing(watch) as events:
            async for event in events:
                version = event.resource_version or version
                if event.type != "BOOKMARK":
                    _show(table, [event.object], options, headers=table.is_empty, change=event.type)


def _show(
    table: Table, objects: Sequence[Any], options: Options, headers: bool, change: str = "ADDED", is_list: bool = False
) -> None:
    if options.output.is_table:
        cli.echo(table.render(objects, headers, is_list), nl=False)
    else:
        for obj in objects:
            _show_document(obj, options, change)
    sys.stdout.flush()


def _show_document(obj: ApiObject, options: Options, change: str) -> None:
    separator = "---\n" if options.output.form == "yaml" else ""
    if options.with_events:
        data = document_of(options.output, obj)
        text = format_document(options.output, {"type": change, "object": data}, headers=False)
    else:
        text = format_objects(options.output, [obj], as_list=False, headers=False)
    cli.echo(separator + text, nl=not text.endswith("\n"), raw=True)
