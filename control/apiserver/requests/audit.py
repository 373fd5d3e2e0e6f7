"""The audit log: who asked for what, when, and with which result. One JSON line per request, as from Kubernetes.

A policy file (kind Policy of audit.k8s.io) gives each request a level. The transports open a request with ``audited``;
authorization and the registry add what they know to it.
"""

import json
import logging
import os
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from io import TextIOWrapper
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from google.protobuf.message import Message

from control.api import auditpolicy
from control.api.codec import to_json
from control.api.encode import neat
from control.api.errors import ApiError
from control.apiserver.requests.fairness import Busy, Fairness, Seat
from control.apiserver.requests.measures import Requests

if TYPE_CHECKING:
    from control.apiserver.requests.request import Attributes
    from control.apiserver.store.identity import User

T = TypeVar("T")

NONE, METADATA, REQUEST, RESPONSE = "None", "Metadata", "Request", "RequestResponse"
STREAMED = ("exec", "attach", "portforward", "proxy")
"""Subresources that are opened, not created."""
LEVELS = auditpolicy.LEVELS


class PolicyError(ValueError):
    """The audit policy cannot be used."""


@dataclass
class Entry:
    """A request while it is answered. ``about`` is None until authorization has named its resource."""

    uri: str
    source: str
    agent: str
    began: datetime = field(default_factory=lambda: datetime.now(UTC))
    caller: "User | None" = None
    user: "User | None" = None
    about: "Attributes | None" = None
    sent: Any = None
    answered: Any = None
    annotations: dict[str, str] = field(default_factory=dict)
    fairness: Fairness | None = None
    seat: Seat | None = None
    """Its place among the requests that are answered now."""
    began_s: float = field(default_factory=time.perf_counter)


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

    def covers(self, user: "User", about: "Attributes") -> bool:
        """Whether the rule is about this request."""
        return (
            (not self.users or user.name in self.users)
            and (not self.groups or bool({*self.groups} & {*user.groups}))
            and (not self.verbs or about.verb in self.verbs)
            and (not self.namespaces or about.namespace in self.namespaces)
            and (not self.resources or any(_is_one(about, each) for each in self.resources))
        )


def _is_one(about: "Attributes", entry: Mapping[str, Any]) -> bool:
    """Whether a request is about the resources of a rule, such as ``pods``, ``pods/log``, ``pods/*`` or ``*/scale``."""
    plural, slash, part = about.resource.partition("/")
    names = {about.resource, f"*{slash}{part}", f"{plural}/*" if slash else plural, "*"}
    return (
        (entry.get("group") or "") == about.group
        and (not entry.get("resources") or bool(names & {*entry["resources"]}))
        and (not entry.get("resourceNames") or about.name in entry["resourceNames"])
    )


class Auditor:
    """Writes the log, if ``write`` is given, which takes a line. Without rules, it has the metadata of all requests."""

    def __init__(self, write: Callable[[str], None] | None = None, rules: Sequence[Rule] = (Rule(METADATA),)) -> None:
        self._write, self._rules = write, rules
        self.requests = Requests()
        self.fairness: Fairness | None = None
        """Gives requests their turns. None: all are answered at once."""

    @contextmanager
    def audited(self, uri: str, source: str, agent: str) -> Iterator[Entry]:
        """Log and count the request that is answered within the block."""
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
                self.requests.answered(entry.about, code, time.perf_counter() - entry.began_s)
            if self._write is not None and entry.user is not None and entry.about is not None:
                rule = next((each for each in self._rules if each.covers(entry.user, entry.about)), None)
                if rule is not None and rule.level != NONE:
                    event = _event(entry, entry.user, entry.about, rule, code)
                    self._write(json.dumps(event, ensure_ascii=False))


def asked(user: "User", about: "Attributes") -> None:
    """Say who makes the current request, and what it is about.

    The first check says so. Later ones are about a part of the request, such as an apply that creates its object.
    Raises Busy if too many requests like this one are answered now.
    """
    entry = _current.get()
    if entry is not None and (entry.about is None or entry.about.verb == "impersonate"):
        entry.user, entry.about = user, about
        if entry.fairness is not None and about.verb != "impersonate":
            entry.seat = entry.fairness.enter(user, about)


async def patient(handle: Callable[[], Awaitable[T]]) -> T:
    """The result of ``handle`` for the current request, if necessary after it has waited for its turn."""
    try:
        return await handle()
    except Busy as busy:
        await take_turn(busy)
    return await handle()


async def take_turn(busy: Busy) -> None:
    """Wait for the seat of the current request. Raises TooManyRequests."""
    if (entry := _current.get()) is not None:
        entry.seat = busy.seat
    await busy.turn()


def impersonates(caller: "User") -> None:
    """Say who impersonates another user in the current request."""
    if (entry := _current.get()) is not None:
        entry.caller = caller


def carried(sent: Any = None, answered: Any = None) -> None:
    """Say which object, or patch, the current request sent, or which object is the answer."""
    if (entry := _current.get()) is not None:
        entry.sent, entry.answered = sent or entry.sent, answered or entry.answered


def annotate(key: str, value: str) -> None:
    """Add an annotation to the event of the current request. The first value of a key stays."""
    if (entry := _current.get()) is not None:
        entry.annotations.setdefault(key, value)


def _event(entry: Entry, user: "User", about: "Attributes", rule: Rule, code: int) -> dict[str, Any]:
    level = rule.level
    plural, _, part = about.resource.partition("/")
    if code == 200 and about.verb == "create" and part not in STREAMED:
        code = 201
    named = {"resource": plural, "namespace": about.namespace, "name": about.name, "apiGroup": about.group}
    event: dict[str, Any] = {
        "kind": "Event",
        "apiVersion": "audit.k8s.io/v1",
        "level": level,
        "auditID": str(uuid.uuid4()),
        "stage": "ResponseComplete",
        "requestURI": entry.uri,
        "verb": about.verb,
        "user": _person(entry.caller or user),
        **({"impersonatedUser": _person(user)} if entry.caller is not None else {}),
        "sourceIPs": [entry.source] if entry.source else [],
        "userAgent": entry.agent,
        "objectRef": {key: value for key, value in {**named, "subresource": part}.items() if value},
        "responseStatus": {"metadata": {}, "code": code},
        "requestReceivedTimestamp": _text(entry.began),
        "stageTimestamp": _text(datetime.now(UTC)),
        **({"annotations": entry.annotations} if entry.annotations else {}),
    }
    if level in (REQUEST, RESPONSE) and entry.sent is not None:
        event["requestObject"] = _plain(entry.sent, rule)
    if level == RESPONSE and entry.answered is not None:
        event["responseObject"] = _plain(entry.answered, rule)
    return event


def _person(user: "User") -> dict[str, Any]:
    return {"username": user.name, "groups": [*user.groups], **({"uid": user.uid} if user.uid else {})}


def _plain(content: Any, rule: Rule) -> Any:
    if not isinstance(content, Message):
        return content
    return neat(content) if rule.omit_managed_fields else to_json(content)


def _text(at: datetime) -> str:
    return at.isoformat(timespec="microseconds").replace("+00:00", "Z")


def read_policy(path: Path) -> list[Rule]:
    """The rules of a policy file; the first that covers a request decides. Raises PolicyError, OSError."""
    try:
        return [_rule(entry) for entry in auditpolicy.parse_rules(path.read_text())]
    except ValueError as err:
        raise PolicyError(f"{path} is not a valid audit policy: {err}") from err


def _rule(entry: Mapping[str, Any]) -> Rule:
    fields = {"users": "users", "groups": "userGroups", "verbs": "verbs", "namespaces": "namespaces"}
    given = {name: tuple(entry.get(key) or ()) for name, key in fields.items()}
    if entry.get("nonResourceURLs"):  # health checks and discovery are not logged
        return Rule(NONE, users=("",))
    resources = tuple(entry.get("resources") or ())
    return Rule(entry["level"], **given, resources=resources, omit_managed_fields=entry["omitManagedFields"])


class _Private(RotatingFileHandler):
    """Only the owner can read the log and its predecessors."""

    def _open(self) -> TextIOWrapper:
        descriptor = os.open(self.baseFilename, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        return os.fdopen(descriptor, "a", encoding="utf-8")


def log_file(path: Path, bytes_max: int, files: int) -> Callable[[str], None]:
    """A function that appends lines to a file and rotates it. Raises OSError."""
    handler = _Private(path, maxBytes=bytes_max, backupCount=files)

    def write(line: str) -> None:
        handler.emit(logging.makeLogRecord({"msg": line}))

    return write
