"""Decides which API requests to inject a fault into. This module is pure (it does no I/O).

Two requests are attempts of the same write if they have the same verb, object and subresource. The rest of the body is
not compared, because a retry often has a new timestamp or resource version, and would then never succeed.
"""

import re
from collections import Counter, defaultdict
from typing import NamedTuple

from google.protobuf.message import DecodeError as ProtobufError

from knarr.control.api.codec import MAGIC
from knarr.control.api.serialization.parsing import yaml_documents
from knarr.protos.k8s.meta_v1_pb2 import DeleteOptions, PartialObjectMetadata
from knarr.protos.k8s.policy_v1_pb2 import Eviction
from knarr.protos.k8s.runtime_pb2 import Unknown

VERBS = {"POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
PATH = re.compile(
    r"/(?:api|apis/(?P<group>[^/]+))/[^/]+"
    r"(?:/namespaces/(?P<namespace>[^/]+)(?!/(?:status|finalize)$))?"  # those two belong to the Namespace itself
    r"/(?P<plural>[^/]+)(?:/(?P<name>[^/]+))?(?:/(?P<subresource>[^/]+))?"
)
SPARED_RESOURCES = ("events", "events.events.k8s.io", "leases.coordination.k8s.io")
REVIEW_GROUPS = ("authentication.k8s.io", "authorization.k8s.io")
"""The API groups in which a POST, such as a TokenReview, is a query that stores nothing."""
CONNECTIONS = ("exec", "attach", "portforward", "proxy")
OBJECTS_MAX = 20
UNRETRIED_MAX = 5
_MALFORMED = (ProtobufError, ValueError, LookupError, TypeError, AttributeError)


class Write(NamedTuple):
    """Identifies a write. ``name`` is empty for a whole collection, and ends with ``*`` for a ``generateName``."""

    verb: str
    resource: str
    namespace: str
    name: str
    subresource: str

    def __str__(self) -> str:
        part = f"the {self.subresource} of " if self.subresource else ""
        target = f"{self.resource}/{self.name}" if self.name else self.resource
        place = f" in namespace {self.namespace}" if self.namespace else ""
        return f"{self.verb} {part}{target}{place}"


def identify(method: str, path: str, body: bytes, query_has_dry_run: bool = False) -> Write | None:
    """Identify the write that an HTTP request makes. Return None if it is not a write or is exempt from faults."""
    match = PATH.fullmatch(re.sub("/+", "/", path).rstrip("/"))
    if method not in VERBS or match is None:
        return None
    group, namespace, plural, name, subresource = match.groups("")
    resource = f"{plural}.{group}" if group else plural
    if resource in SPARED_RESOURCES or group in REVIEW_GROUPS or subresource in CONNECTIONS:
        return None
    if method == "DELETE" and body:  # the API server then ignores the options in the query
        is_dry_run = _has_dry_run(body, is_eviction=False)
    else:
        is_dry_run = query_has_dry_run or (subresource == "eviction" and _has_dry_run(body, is_eviction=True))
    if is_dry_run:
        return None
    if method == "POST" and not name:
        name = _name_in(body)
    return Write(VERBS[method], resource, namespace, name, subresource)


def _has_dry_run(body: bytes, is_eviction: bool) -> bool:
    """Return whether the DeleteOptions or the Eviction in a JSON, YAML or protobuf request body asks for a dry run."""
    try:
        if body.startswith(MAGIC):
            raw = Unknown.FromString(body.removeprefix(MAGIC)).raw
            options = Eviction.FromString(raw).deleteOptions if is_eviction else DeleteOptions.FromString(raw)
            return bool(options.dryRun)
        document = yaml_documents(body.decode())[0]
        fields = document["deleteOptions"] if is_eviction else document
        return bool(fields["dryRun"])
    except _MALFORMED:
        return False


def _name_in(body: bytes) -> str:
    """Return the object name in a JSON, YAML or protobuf request body, or an empty string if it is malformed."""
    try:
        if body.startswith(MAGIC):
            envelope = Unknown.FromString(body.removeprefix(MAGIC))
            metadata = PartialObjectMetadata.FromString(envelope.raw).metadata
            return metadata.name or f"{metadata.generateName}*"
        fields = yaml_documents(body.decode())[0]["metadata"]
        return str(fields.get("name") or f"{fields['generateName']}*")
    except _MALFORMED:
        return ""


class Attempts:
    """Counts how often the program has sent each write request.

    If a program picks a random name for each retry, every retry looks like a new write and would fail. Fault injection
    for a verb and resource therefore pauses while UNRETRIED_MAX writes have not been retried, and stops for good after
    OBJECTS_MAX writes.
    """

    def __init__(self) -> None:
        self._counts: defaultdict[Write, Counter[Write]] = defaultdict(Counter)

    def record(self, write: Write) -> None:
        """Count a retry of ``write``. Do nothing if no fault has been injected into that write yet."""
        counts = self._similar(write)
        if write in counts:
            counts[write] += 1

    def claim_fault(self, write: Write) -> bool:
        """Return whether to inject a fault into this request. The result is True at most once for each write."""
        counts = self._similar(write)
        unretried = sum(count == 1 for count in counts.values())
        if write in counts or unretried >= UNRETRIED_MAX or len(counts) >= OBJECTS_MAX:
            return False
        counts[write] = 1
        return True

    def _similar(self, write: Write) -> Counter[Write]:
        return self._counts[write._replace(namespace="", name="")]
