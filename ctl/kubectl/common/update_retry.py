"""Updates an object with read-modify-write, and retries on a conflict."""

from collections.abc import Callable
from typing import Any

from knarr.control.api.kind import Kind
from knarr.control.client import Client, errors

ATTEMPTS = 5


async def update(
    client: Client, kind: Kind, name: str, namespace: str, edit: Callable[[Any], None], dry_run: str = "none"
) -> tuple[Any, bool]:
    """Fetch an object, modify it in place with ``edit``, and update it, retrying on conflicts.

    Return the object and whether it changed. Raises ApiError.
    """
    for last in (*[False] * (ATTEMPTS - 1), True):
        obj = await client.get(kind.message, name, namespace=namespace if kind.namespaced else "")
        desired = type(obj).FromString(obj.SerializeToString())
        edit(desired)
        if desired == obj or dry_run == "client":
            return desired, desired != obj
        try:
            return await client.update(desired, dry_run=dry_run == "server"), True
        except errors.Conflict:
            if last:
                raise
    raise AssertionError("unreachable")
