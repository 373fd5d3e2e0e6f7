"""Waits until a deleted object is gone."""

import math
import time
from contextlib import aclosing

from knarr.control.client import Client, errors
from knarr.ctl.client.objects.targets import Target

WATCH_S = 300
"""The timeout, in seconds, of each watch request while waiting for a deletion."""


async def wait_until_gone(client: Client, target: Target, uid: str, deadline: float = math.inf, node: str = "") -> None:
    """Wait until the object with ``uid`` is deleted. Raises TimeoutError at the monotonic time ``deadline``.

    For a pod, ``node`` adds a ``spec.nodeName`` field selector, which is required when watching with a node's
    credentials.
    """
    fields = f"metadata.name={target.name}" + (f",spec.nodeName={node}" if node else "")
    while True:
        try:
            page = await client.list(target.kind.message, target.namespace or None, field_selector=fields)
        except errors.NotFound:  # the whole kind is gone
            return
        if not any(obj.metadata.uid == uid for obj in page.items):
            return
        seconds_left = min(deadline - time.monotonic(), WATCH_S)
        if seconds_left <= 0:
            raise TimeoutError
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
        except (errors.Expired, errors.NotFound):
            continue
