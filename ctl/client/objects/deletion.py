"""Waits until a deleted object is gone."""

import math
import time
from contextlib import aclosing
from typing import Any

from knarr.control.api.formats.selector_parser import name_selector
from knarr.control.api.kinds import by_message
from knarr.control.client import Client, errors
from knarr.ctl.client.objects.targets import Target

WATCH_S = 300
"""The timeout, in seconds, of each watch request while waiting for a deletion."""


def deletion_obstacle(obj: Any) -> str:
    """Explain why an object still exists."""
    if not obj.metadata.HasField("deletionTimestamp"):
        return "it exists, and is not being deleted"
    if finalizers := obj.metadata.finalizers:
        return f"it still has the finalizer{'s' if len(finalizers) > 1 else ''} {', '.join(finalizers)}"
    # The conditions of a namespace list the objects that remain in it, and their finalizers.
    conditions = obj.status.conditions if by_message(obj).native == "Namespace" else ()
    return "; ".join(item.message for item in conditions if item.status == "True") or "it is still terminating"


async def wait_until_gone(client: Client, target: Target, uid: str, deadline: float = math.inf, node: str = "") -> None:
    """Wait until the object with ``uid`` is deleted. Raises TimeoutError at the monotonic time ``deadline``.

    The error's message says what blocks the deletion. For a pod, ``node`` adds a ``spec.nodeName`` field selector,
    which is required when watching with a node's credentials.
    """
    fields = name_selector(target.name) + (f",spec.nodeName={node}" if node else "")
    while True:
        try:
            page = await client.list(target.kind.message, target.namespace or None, field_selector=fields)
        except errors.NotFound:  # the whole kind is gone
            return
        if not any(obj.metadata.uid == uid for obj in page.items):
            return
        seconds_left = min(deadline - time.monotonic(), WATCH_S)
        if seconds_left <= 0:
            raise TimeoutError(deletion_obstacle(page.items[0]))
        watch = client.watch(
            target.kind.message,
            target.namespace or None,
            field_selector=fields,
            resource_version=page.resource_version,
            timeout_seconds=math.ceil(seconds_left),
        )
        try:
            async with aclosing(watch) as events:
                async for event in events:
                    if event.type == "DELETED" and event.object.metadata.uid == uid:
                        return
        except errors.Expired, errors.NotFound:
            continue
