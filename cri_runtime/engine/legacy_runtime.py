"""Fallbacks for RPCs that older versions of the runtime do not provide.

They are needed after a new release is installed and before ``ctl upgrade``, when the old runtime runs the new engine.
"""

import errno
import json
import os
import re
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.pod.layout import layout_of, move_layer
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr.pods_pb2 import ContainerLayout, StartFailure
from knarr.rpc.blocking_client import CallFailed

_ERRNOS = {os.strerror(number): number for number in errno.errorcode}


def parse_layout(response: cri.ContainerStatusResponse) -> ContainerLayout:
    """Extract a container's file system layout from a verbose CRI ContainerStatus response. Raises CallFailed."""
    if not (spec := json.loads(response.info.get("info", "{}")).get("spec")):
        raise CallFailed("FAILED_PRECONDITION", f'cannot read the spec of container "{response.status.id[:13]}"')
    return layout_of(spec)


async def move_writable_layer(root: str, from_id: str, to_id: str) -> None:
    """Move the writable layer between two containers in the runtime's directory ``root``. Raises OSError."""
    await in_thread(move_layer, Path(root, "containers", from_id), Path(root, "containers", to_id))


def parse_start_failure(message: str) -> StartFailure:
    """Determine why a start or exec failed, by parsing an older runtime's error message."""
    if match := re.search(r'has no user "([^"]+)', message):
        return StartFailure(cause=StartFailure.UNKNOWN_USER, user=match[1])
    if match := re.search(r"the working directory: ([^:]+)", message):
        return StartFailure(cause=StartFailure.WORKING_DIRECTORY, errno=_ERRNOS.get(match[1], 0))
    if "exec: no such program" in message:
        return StartFailure(cause=StartFailure.PROGRAM_NOT_FOUND)
    if match := re.search(r"exec: ([^:]+)", message):
        return StartFailure(cause=StartFailure.NOT_EXECUTABLE, errno=_ERRNOS.get(match[1], 0))
    return StartFailure()
