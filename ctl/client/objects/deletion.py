"""Waits until a deleted object is gone."""

import math
import time
from contextlib import aclosing

from knarr.control.client import Client, errors
from knarr.ctl.client.objects.targets import Target

WATCH_S = 300
"""The duration of one watch for a deletion. After that, another one starts."""


async def wait_until_gone(client: Client, target: Target, uid: str, deadline: float = math.inf, node: str = "") -> None:
    """Return when the object with ``uid`` no longer exists. Raises TimeoutError at the monotonic time ``ends_at``.

    ``node``: the node of a pod. A node's certificate may only watch pods with this field selector.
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
