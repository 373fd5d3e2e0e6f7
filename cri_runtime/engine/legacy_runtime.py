"""Stands in for the parts of pods.proto that the runtimes of earlier releases lack.

Between the installation of a new release and ``ctl upgrade``, an old runtime starts the new engine. Only then does the
engine read the runtime's spec, move layers in its directory, and parse its error messages.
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
    """InspectContainer, from a verbose ContainerStatus. Raises CallFailed."""
    if not (spec := json.loads(response.info.get("info", "{}")).get("spec")):
        raise CallFailed("FAILED_PRECONDITION", f'cannot read the spec of container "{response.status.id[:13]}"')
    return layout_of(spec)


async def move_writable_layer(root: str, from_id: str, to_id: str) -> None:
    """MoveWritableLayer, in the runtime's directory ``root``. Raises OSError."""
    await in_thread(move_layer, Path(root, "containers", from_id), Path(root, "containers", to_id))


def parse_start_failure(message: str) -> StartFailure:
    """Pure: the cause that such a runtime's message about a failed start or exec names."""
    if match := re.search(r'has no user "([^"]+)', message):
        return StartFailure(cause=StartFailure.UNKNOWN_USER, user=match[1])
    if match := re.search(r"the working directory: ([^:]+)", message):
        return StartFailure(cause=StartFailure.WORKING_DIRECTORY, errno=_ERRNOS.get(match[1], 0))
    if "exec: no such program" in message:
        return StartFailure(cause=StartFailure.PROGRAM_NOT_FOUND)
    if match := re.search(r"exec: ([^:]+)", message):
        return StartFailure(cause=StartFailure.NOT_EXECUTABLE, errno=_ERRNOS.get(match[1], 0))
    return StartFailure()
