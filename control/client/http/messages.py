"""HTTP requests and responses of Kubernetes' API. This module is pure (it does no I/O)."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode

from knarr.control.api.codec import MAGIC, from_json
from knarr.control.api.errors import ApiError, InternalError, Timeout, Unavailable
from knarr.control.api.kind import MessageLike
from knarr.control.api.status import from_status
from knarr.protos.k8s.meta_v1_pb2 import Status
from knarr.protos.k8s.runtime_pb2 import Unknown
from knarr.rpc.blocking_client import CallFailed
from knarr.rpc.protobuf_text import repair_text
lazy from knarr.formats.redaction import redact

JSON = "application/json"
PROTOBUF = "application/vnd.kubernetes.protobuf"
CHUNK_BYTES = 64 << 10


@dataclass(frozen=True)
class Call:
    """A request. ``metadata`` holds additional headers, whose names may repeat."""

    method: str
    path: str
    query: Sequence[tuple[str, str]] = ()
    body: bytes = b""
    content_type: str = JSON
    accept: str = JSON
    metadata: Sequence[tuple[str, str]] = ()
    follows_redirects: bool = True

    @property
    def target(self) -> str:
        """The request path, including the query string."""
        query = urlencode(self.query)
        return f"{self.path}?{query}" if query else self.path

    @property
    def headers(self) -> list[tuple[str, str]]:
        """All headers except those for authentication."""
        typed = [("Content-Type", self.content_type)] if self.body else []
        return [("Accept", self.accept), *typed, *self.metadata]


@dataclass(frozen=True)
class Reply:
    """A complete response. ``warnings`` and ``retry_after`` are its Warning and Retry-After headers."""

    status: int
    content_type: str
    body: bytes
    warnings: Sequence[str] = field(default=())
    retry_after: str = ""

    @property
    def wait_s(self) -> int | None:
        """The number of seconds that the server asks the client to wait before retrying, or None for no retry."""
        is_busy = self.status == 429 or self.status >= 500
        return int(self.retry_after) if is_busy and self.retry_after.isdigit() else None

    def checked(self) -> Reply:
        """Return this reply, or raise the ApiError that it describes."""
        if self.status >= 400:
            raise self.error()
        return self

    def error(self) -> ApiError:
        """Build an ApiError from the response's Status body, or from its HTTP status code."""
        try:
            status = self.message(Status)
        except ValueError:
            status = Status()
        if status.reason:
            return from_status(status)
        kinds = {cls.code: cls for cls in reversed(ApiError.subclasses.values())}
        text = status.message or self.body[:200].decode(errors="replace").strip() or f"HTTP status {self.status}"
        return kinds.get(self.status, InternalError)(text)

    def message[MessageT: MessageLike](self, cls: type[MessageT]) -> MessageT:
        """Decode the response body as an instance of ``cls``. Raises ValueError if the body has another type."""
        if self.content_type.startswith(PROTOBUF):
            return cls.FromString(repair_text(cls, self.unknown().raw))
        obj: MessageT = from_json(self.json(), cls, unknown=[])
        return obj

    def is_status(self) -> bool:
        """Whether the body is a Status instead of an object."""
        if self.content_type.startswith(PROTOBUF):
            return self.unknown().typeMeta.kind == "Status"
        data = self.json()
        return isinstance(data, dict) and data.get("kind") == "Status"

    def json(self) -> Any:
        """The body's JSON. Raises ValueError."""
        return json.loads(self.body)

    def unknown(self) -> Unknown:
        """Parse a protobuf response's ``runtime.Unknown`` envelope."""
        return Unknown.FromString(self.body[len(MAGIC) :])

    def texts(self) -> list[str]:
        """The texts of the warnings, which are sent as ``299 - "text"``."""
        quoted = (warning.partition('"')[2].rpartition('"')[0] for warning in self.warnings)
        return [text.replace('\\"', '"').replace("\\\\", "\\") for text in quoted]


class Unreachable(Unavailable):
    """The server cannot be reached. ``is_unsent`` means that it has definitely not received the request."""

    def __init__(self, message: str, is_unsent: bool) -> None:
        super().__init__(message)
        self.failure = CallFailed("UNAVAILABLE", message, is_unsent=is_unsent)


def connection_error(server: str, err: Exception, is_unsent: bool = False, secrets: Sequence[str] = ()) -> ApiError:
    """Build the error for an unreachable server, with any ``secrets`` redacted from the message.

    ``is_unsent`` is true if the request was definitely not sent.
    """
    server = redact(server)
    cause = redact(str(getattr(err, "strerror", "") or err), secrets)
    if isinstance(err, TimeoutError) and not is_unsent:
        return Timeout(f"the apiserver at {server} did not respond in time; a write may have happened")
    return Unreachable(f"the apiserver at {server} cannot be reached: {cause}", is_unsent)
