"""Retries requests that the API server denies because it does not yet know that a pod is on this node.

Kubernetes' Node authorizer and NodeRestriction plugin learn about new pods from a watch, so they can lag behind the
kubelet.
"""

import asyncio
from collections.abc import Awaitable, Callable

from knarr.control.client import errors

DELAYS_S = (0.05, 0.15, 0.3, 0.5, 1.0)
SYMPTOMS = ("no relationship found between node", "bound to a pod scheduled on a different node")
"""Message fragments that identify a temporary denial. The API's Status object has no field for this."""


async def when_authorized[T](request: Callable[[], Awaitable[T]]) -> T:
    """Run an API request, retrying briefly while the authorizer does not yet know the pod's node. Raises ApiError."""
    for delay_s in DELAYS_S:
        try:
            return await request()
        except errors.Forbidden as err:
            if not any(symptom in err.message for symptom in SYMPTOMS):
                raise
        await asyncio.sleep(delay_s)
    return await request()
