"""Records the duration of recent runtime calls, by pod, for ``ctl trace``.

Each call also carries a W3C ``traceparent``, whose trace id is the pod's uid. So a runtime that writes traces puts its
own spans into the same trace.
"""

import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.api.formats.times import format_micros
from knarr.protos.knarr import insight_pb2 as pb

if TYPE_CHECKING:
    from google.protobuf.message import Message

CALLS_MAX = 4096
"""How many calls are recorded, for all pods together."""

pod_uid: ContextVar[str] = ContextVar("pod_uid", default="")
"""The UID of the pod that the current asyncio task is working on."""

READ_ONLY = ("List", "Status", "Stats", "Info")
"""Prefixes or suffixes of read-only calls. They are frequent, and not recorded."""


class _Call(NamedTuple):
    uid: str
    name: str
    started_s: float
    duration_s: float
    detail: str
    failed: bool


class Spans:
    """A bounded history of the kubelet's runtime calls and their durations."""

    def __init__(self) -> None:
        self._calls: deque[_Call] = deque(maxlen=CALLS_MAX)
        self._ids = count(1)

    @contextmanager
    def measured(self, name: str, request: Message) -> Iterator[Sequence[tuple[str, str]]]:
        """Time the runtime call in the ``with`` block, and yield its gRPC tracing metadata.

        Only calls that change something for a pod are recorded.
        """
        uid = pod_uid.get()
        if not uid or name.startswith(READ_ONLY) or name.endswith(READ_ONLY):
            yield ()
            return
        began = time.time()
        clock = time.monotonic()
        failed = True
        try:
            yield _metadata(uid, next(self._ids))
            failed = False
        finally:
            self._calls.append(_Call(uid, name, began, time.monotonic() - clock, _detail(request), failed))

    def add_image_size(self, image: str, size_bytes: int) -> None:
        """Add the image's size to the current pod's most recent pull of that image."""
        for index in reversed(range(len(self._calls))):
            call = self._calls[index]
            if (call.uid, call.name, call.detail) == (pod_uid.get(), "PullImage", image):
                self._calls[index] = call._replace(detail=f"{image}, {size_bytes / 1e6:.1f} MB")
                return

    def of(self, uid: str) -> list[pb.Span]:
        """The recorded calls for a pod."""
        return [
            pb.Span(
                service="kubelet",
                name=call.name,
                begin=format_micros(int(call.started_s), int(call.started_s % 1 * 1e9)),
                seconds=call.duration_s,
                detail=call.detail,
                is_error=call.failed,
            )
            for call in list(self._calls)
            if call.uid == uid
        ]


def _metadata(uid: str, number: int) -> Sequence[tuple[str, str]]:
    trace = uid.replace("-", "").lower()
    is_id = len(trace) == 32 and not trace.strip("0123456789abcdef")
    return (("traceparent", f"00-{trace}-{number:016x}-01"),) if is_id else ()


def _detail(request: Any) -> str:
    """Return the name of the image, container or sandbox in a CRI request, or an empty string."""
    fields = request.DESCRIPTOR.fields_by_name
    if "image" in fields:
        return str(request.image.image)
    if "config" in fields and "metadata" in request.config.DESCRIPTOR.fields_by_name:
        return str(request.config.metadata.name)
    return ""
