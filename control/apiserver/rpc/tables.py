"""Renders the tables of ``ctl get`` on the server: the RPCs of protos/knarr/tables.proto."""

import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Any

from knarr.concurrency.cpu_budget import check_size
from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.admission.warnings import deprecations
from knarr.control.api.formats.selector_parser import name_selector
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import UnknownKind
from knarr.control.api.printers import default_in
from knarr.control.api.printers.columns import Columns
from knarr.control.apiserver.auth.authorization import authorize
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.request import Attributes
from knarr.protos.knarr import tables_pb2 as pb

STEP = 50
"""How many rows are rendered before yielding to other requests."""


async def tables(registry: Registry, user: User, request: pb.TablesRequest) -> pb.TablesResponse:
    """Return one table per requested kind that has matching objects. Raises ApiError if a read fails."""
    by_kind: dict[Kind, list[Any]] = {}
    for resource in request.wanted:
        for kind in kinds_named(registry, resource.type):
            if kind in by_kind and not resource.names:  # by another of its names
                continue
            by_kind.setdefault(kind, []).extend(await _objects(registry, user, kind, resource.names, request))
    response = pb.TablesResponse(namespaced=all(kind.namespaced for kind in by_kind))
    is_list = not any(resource.names for resource in request.wanted)
    for kind, objects in by_kind.items():
        response.warnings.extend(deprecations(kind))
        if objects:
            columns = _columns(kind, request, len(by_kind) > 1)
            response.tables.append(await _table(columns, objects, is_list=is_list))
    return response


def _columns(kind: Kind, request: pb.TablesRequest, has_others: bool = False) -> Columns:
    return Columns(
        kind,
        wide=request.wide,
        with_namespace=kind.namespaced and not request.namespace,
        show_kind=request.show_kind or has_others,
        label_columns=request.label_columns,
        show_labels=request.show_labels,
    )


async def watch_tables(registry: Registry, user: User, request: pb.TablesRequest) -> AsyncGenerator[pb.Table]:
    """Yield a table of the current objects, and then a one-row table for each change, indefinitely.

    Raises BadRequest if the request has more than one kind or name, and ApiError if a read fails.
    """
    kinds = [kind for resource in request.wanted for kind in kinds_named(registry, resource.type)]
    names = [name for resource in request.wanted for name in resource.names]
    if len(kinds) != 1 or len(names) > 1 or deprecations(kinds[0]):
        raise errors.BadRequest("watch one kind, or one object of it")
    [kind] = kinds
    name = names[0] if names else ""
    namespace = request.namespace if kind.namespaced else ""
    fields = name_selector(name) if name else request.field_selector
    for verb in ("watch", "list"):  # the first verb classifies the request, and a watch needs no seat
        authorize(user, Attributes.of(verb, kind, namespace, field_selector=fields), registry.feed)
    selection = select(kind, namespace, request.label_selector, fields)
    columns = _columns(kind, request)
    version = request.resource_version
    only_changes = request.only_changes
    while True:
        if not version:
            page = await registry.list(selection)
            if name and not page.items:
                raise errors.not_found(kind, name)
            if page.items and not only_changes:
                yield await _table(columns, page.items, page.revision, is_list=not name)
            version = str(page.revision)
            only_changes = True
        try:
            async with aclosing(registry.watch(selection, version, False, False)) as events:
                async for event in events:
                    version = str(event.revision)
                    if event.change is not None:
                        obj = event.change.before if event.type == "DELETED" else event.change.now
                        yield await _table(columns, [obj], event.revision)
        except errors.Expired:
            version = ""


def kinds_named(registry: Registry, name: str) -> list[Kind]:
    """Resolve a resource name, or the category "all", to a list of kinds. Raises NotFound."""
    kinds = registry.feed.kinds
    try:
        return kinds.in_category(name) if name == "all" else [kinds.by_name(name)]
    except UnknownKind as err:
        raise errors.NotFound(str(err)) from err


async def _objects(
    registry: Registry, user: User, kind: Kind, names: Sequence[str], request: pb.TablesRequest
) -> list[Any]:
    namespace = request.namespace if kind.namespaced else ""
    for name in names or [""]:
        attributes = Attributes.of("get" if name else "list", kind, namespace, name, "", request.field_selector)
        authorize(user, attributes, registry.feed)
    if names:
        return [await registry.get(kind, namespace, name) for name in names]
    selection = await compute(select, kind, namespace, request.label_selector, request.field_selector)
    return (await registry.list(selection)).items


async def _table(columns: Columns, objects: list[Any], revision: int = 0, is_list: bool = False) -> pb.Table:
    default = default_in(columns.kind, objects) if is_list else ""
    header = columns.header()
    now = time.time()
    table = pb.Table(columns=len(header), cells=header, resource_version=str(revision or ""))

    def cells(at: int) -> list[str]:
        batch = objects[at : at + STEP]
        check_size(*batch)
        return [cell for obj in batch for cell in columns.row(obj, now, default)]

    for at in range(0, len(objects), STEP):
        table.cells.extend(await compute(cells, at))
    return table
