"""The audit log: who requested what, when, and with which result. One JSON line per request, in Kubernetes' format.

A policy file (kind Policy of audit.k8s.io) gives each request a level. The transports open a request with
``Auditor.audited``; authorization and the registry add their details to it.
"""

import json
import logging
import os
import time
import uuid
import weakref
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from io import TextIOWrapper
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message

from knarr.control.api.codec import to_json
from knarr.control.api.errors import ApiError
from knarr.control.api.security import auditpolicy
from knarr.control.api.serialization.encode import without_managed_fields
from knarr.control.apiserver.requests.flow_control import Busy, Fairness, Seat
from knarr.control.apiserver.requests.metrics import RequestMetrics
from knarr.formats.rfc3339 import format_time
from knarr.formats.text import decode_source

if TYPE_CHECKING:
    from knarr.control.apiserver.identity import User
    from knarr.control.apiserver.requests.request import Attributes


NONE = "None"
METADATA = "Metadata"
REQUEST = "Request"
RESPONSE = "RequestResponse"
STREAMED = ("exec", "attach", "portforward", "proxy")
"""The subresources for which a "create" request opens a stream instead of creating an object."""
LEVELS = auditpolicy.LEVELS


class PolicyError(ValueError):
    """The audit policy cannot be used."""


@dataclass
class Entry:
    """The audit data of a request in progress. ``about`` holds the request's attributes once authorization has run."""

    uri: str
    source: str
    agent: str
    started_ns: int = field(default_factory=time.time_ns)
    caller: User | None = None
    user: User | None = None
    about: Attributes | None = None
    sent: Any = None
    response_object: Any = None
    annotations: dict[str, str] = field(default_factory=dict)
    fairness: Fairness | None = None
    seat: Seat | None = None
    """The request's concurrency slot in API Priority and Fairness."""
    audit_id: str = ""
    """The audit ID reported in the HTTP response. If empty, an ID is generated when the request is logged."""
    started_s: float = field(default_factory=time.perf_counter)


_current: ContextVar[Entry | None] = ContextVar("audited", default=None)


@dataclass(frozen=True)
class Rule:
    """One rule of a policy. An empty field matches everything."""

    level: str
    users: Sequence[str] = ()
    groups: Sequence[str] = ()
    verbs: Sequence[str] = ()
    namespaces: Sequence[str] = ()
    resources: Sequence[Mapping[str, Any]] = ()
    omit_managed_fields: bool = False

    def covers(self, user: User, attributes: Attributes) -> bool:
        """Whether the rule matches this request."""
        return (
            (not self.users or user.name in self.users)
            and (not self.groups or bool({*self.groups} & {*user.groups}))
            and (not self.verbs or attributes.verb in self.verbs)
            and (not self.namespaces or attributes.namespace in self.namespaces)
            and (not self.resources or any(_matches_resource(attributes, entry) for entry in self.resources))
        )


def _matches_resource(attributes: Attributes, entry: Mapping[str, Any]) -> bool:
    """Whether a request matches the resources of a rule, such as ``pods``, ``pods/log``, ``pods/*`` or ``*/scale``."""
    plural, slash, part = attributes.resource.partition("/")
    names = {attributes.resource, f"*{slash}{part}", f"{plural}/*" if slash else plural, "*"}
    return (
        (entry.get("group") or "") == attributes.group
        and (not entry.get("resources") or bool(names & {*entry["resources"]}))
        and (not entry.get("resourceNames") or attributes.name in entry["resourceNames"])
    )


class Auditor:
    """Logs and counts requests. Each audit log line is passed to ``write``, and the default level is Metadata."""

    def __init__(self, write: Callable[[str], None] | None = None, rules: Sequence[Rule] = (Rule(METADATA),)) -> None:
        self._write = write
        self._rules = rules
        self.requests = RequestMetrics()
        self.fairness: Fairness | None = None
        """Flow control for requests. None means no concurrency limit."""

    @contextmanager
    def audited(self, uri: str, source: str, agent: str) -> Iterator[Entry]:
        """Log and count the request that is handled within the block."""
        entry = Entry(uri, source, agent, fairness=self.fairness)
        token = _current.set(entry)
        code = 200
        try:
            yield entry
        except ApiError as err:
            code = err.code
            raise
        except Exception:
            code = 500
            raise
        finally:
            _current.reset(token)
            if entry.seat is not None:
                entry.seat.leave()
            if entry.about is not None:
                self.requests.observe_request(entry.about, code, time.perf_counter() - entry.started_s)
            if self._write is not None and entry.user is not None and entry.about is not None:
                rule = next((candidate for candidate in self._rules if candidate.covers(entry.user, entry.about)), None)
                if rule is not None and rule.level != NONE:
                    event = _event(entry, entry.user, entry.about, rule, code)
                    self._write(json.dumps(event, ensure_ascii=False))


def record_attributes(user: User, attributes: Attributes) -> None:
    """Record the current request's user and attributes, and apply flow control.

    Only the request's main authorization check is recorded. Raises Busy if the request's priority level is at its
    concurrency limit.
    """
    entry = _current.get()
    if entry is not None and (entry.about is None or entry.about.verb == "impersonate"):
        entry.user = user
        entry.about = attributes
        if entry.fairness is not None and attributes.verb != "impersonate":
            entry.seat = entry.fairness.enter(user, attributes)


async def run_with_seat[T](handle: Callable[[], Awaitable[T]]) -> T:
    """Call ``handle``. If flow control raises Busy, wait for capacity and call it again."""
    try:
        return await handle()
    except Busy as busy:
        await wait_for_seat(busy)
    return await handle()


async def wait_for_seat(busy: Busy) -> None:
    """Wait until flow control admits the current request. Raises TooManyRequests."""
    if (entry := _current.get()) is not None:
        entry.seat = busy.seat
    await busy.wait_for_seat()


def record_impersonator(caller: User) -> None:
    """Record the user who impersonates another user in the current request."""
    if (entry := _current.get()) is not None:
        entry.caller = caller


def record_objects(sent: object = None, response_object: object = None) -> None:
    """Record the object or patch in the current request, or the object in its response."""
    if (entry := _current.get()) is not None:
        entry.sent = sent or entry.sent
        entry.response_object = response_object or entry.response_object


def annotate(key: str, value: str) -> None:
    """Add an annotation to the current request's audit event. If a key is repeated, the first value is kept."""
    if (entry := _current.get()) is not None:
        entry.annotations.setdefault(key, value)


def _event(entry: Entry, user: User, attributes: Attributes, rule: Rule, code: int) -> dict[str, Any]:
    level = rule.level
    plural, _, part = attributes.resource.partition("/")
    if code == 200 and attributes.verb == "create" and part not in STREAMED:
        code = 201
    reference = {
        "resource": plural,
        "namespace": attributes.namespace,
        "name": attributes.name,
        "apiGroup": attributes.group,
    }
    event: dict[str, Any] = {
        "kind": "Event",
        "apiVersion": "audit.k8s.io/v1",
        "level": level,
        "auditID": entry.audit_id or str(uuid.uuid4()),
        "stage": "ResponseComplete",
        "requestURI": entry.uri,
        "verb": attributes.verb,
        "user": _user_info(entry.caller or user),
        **({"impersonatedUser": _user_info(user)} if entry.caller is not None else {}),
        "sourceIPs": [entry.source] if entry.source else [],
        "userAgent": entry.agent,
        "objectRef": {key: value for key, value in {**reference, "subresource": part}.items() if value},
        "responseStatus": {"metadata": {}, "code": code},
        "requestReceivedTimestamp": format_time(*divmod(entry.started_ns, 10**9), digits=6),
        "stageTimestamp": format_time(*divmod(time.time_ns(), 10**9), digits=6),
        **({"annotations": entry.annotations} if entry.annotations else {}),
    }
    if level in (REQUEST, RESPONSE) and entry.sent is not None:
        event["requestObject"] = _plain(entry.sent, rule)
    if level == RESPONSE and entry.response_object is not None:
        event["responseObject"] = _plain(entry.response_object, rule)
    return event


def _user_info(user: User) -> dict[str, Any]:
    return {"username": user.name, "groups": [*user.groups], **({"uid": user.uid} if user.uid else {})}


def _plain(content: object, rule: Rule) -> object:
    if not isinstance(content, Message):
        return content
    return without_managed_fields(content) if rule.omit_managed_fields else to_json(content)


def read_policy(path: Path) -> list[Rule]:
    """Read the rules from an audit policy file. Raises PolicyError or OSError."""
    try:
        return [_rule(entry) for entry in auditpolicy.parse_rules(decode_source(path.read_bytes()))]
    except ValueError as err:
        raise PolicyError(f"{path} is not a valid audit policy: {err}") from err


def _rule(entry: Mapping[str, Any]) -> Rule:
    fields = {"users": "users", "groups": "userGroups", "verbs": "verbs", "namespaces": "namespaces"}
    matchers = {name: tuple(entry.get(key) or ()) for name, key in fields.items()}
    if entry.get("nonResourceURLs"):  # health checks and discovery are not logged
        return Rule(NONE, users=("",))
    resources = tuple(entry.get("resources") or ())
    return Rule(entry["level"], **matchers, resources=resources, omit_managed_fields=entry["omitManagedFields"])


class _PrivateFileHandler(RotatingFileHandler):
    """A rotating log whose files only the owner can read."""

    def _open(self) -> TextIOWrapper:
        descriptor = os.open(self.baseFilename, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        return os.fdopen(descriptor, "a", encoding="utf-8")


def log_file(path: Path, bytes_max: int, files: int) -> Callable[[str], None]:
    """Return a function that appends a line to a rotating log file. Raises OSError.

    The file is closed when the function is garbage collected.
    """
    if path == Path("-"):  # as in kube-apiserver
        return lambda line: print(line, flush=True)
    handler = _PrivateFileHandler(path, maxBytes=bytes_max, backupCount=files)

    def write(line: str) -> None:
        handler.emit(logging.makeLogRecord({"msg": line}))

    weakref.finalize(write, handler.close)
    return write
