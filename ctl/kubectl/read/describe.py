"""``ctl describe``: shows an object in detail, with related objects and events."""

from collections.abc import Sequence
from typing import Any

from knarr.control.api.kind import Kind
from knarr.control.client import Client, errors
from knarr.control.commands.describe import describe_object
from knarr.control.commands.listing import list_all
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.resources import Request
from knarr.ctl.client.objects.targets import requests_of
from knarr.ctl.client.urls.summary import url_texts
from knarr.ctl.lib.errors import CtlError, Failure, explain
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import tabwriter


async def describe(
    context: Context,
    client: Client,
    resources: Sequence[str],
    files: Sequence[str],
    recursive: bool,
    all_namespaces: bool,
    selector: str,
    field_selector: str,
    show_events: bool | None,
) -> None:
    """Run ``ctl describe`` on the client side, for the cases that the fast path does not handle."""
    namespace = "" if all_namespaces else context.current_namespace()
    targets: list[tuple[Kind, Any]] = []
    failed = False
    for request in requests_of(context, resources, files, recursive):
        objects, missing = await _objects(client, request, namespace, selector, field_selector)
        targets += [(request.kind, obj) for obj in objects]
        for err in missing:
            failed = True
            cli.echo(explain(err) or str(err), err=True)
    with_events = len(targets) == 1 if show_events is None else show_events
    urls = await url_texts(
        context, client, [(kind, obj.metadata.namespace, obj.metadata.name) for kind, obj in targets]
    )
    for number, ((kind, obj), url) in enumerate(zip(targets, urls, strict=True)):
        name, *lines = await describe_object(client, kind, obj, with_events)
        text = tabwriter.layout([name, *([f"URL:\t{url}"] if url else []), *lines])
        cli.echo(("\n\n" if number else "") + text, nl=False)
    if failed:
        raise Failure(1)
    if not targets:
        cli.echo("No resources found" + (f" in {namespace} namespace." if namespace else ""), err=True)


async def _objects(
    client: Client, request: Request, namespace: str, selector: str, field_selector: str
) -> tuple[list[Any], list[errors.NotFound]]:
    """Fetch the requested objects and collect NotFound errors.

    As in kubectl, an unmatched name is tried as a prefix.
    """
    scope = request.within(namespace)
    if not request.names:
        return await list_all(client, request.kind, scope, selector, field_selector), []
    if selector or field_selector:
        raise CtlError("name cannot be provided when a selector is specified")
    objects = []
    missing = []
    for name in request.names:
        try:
            objects.append(await client.get(request.kind.message, name, namespace=scope))
        except errors.NotFound as err:
            prefixed = [o for o in await list_all(client, request.kind, scope) if o.metadata.name.startswith(name)]
            objects += prefixed
            missing += [] if prefixed else [err]
    return objects, missing
