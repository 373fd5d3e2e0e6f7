"""Requests, with everything that authorization and admission need to know about them."""

from contextvars import ContextVar
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from knarr.concurrency.cpu_budget import BYTES_IN_LOOP, leave_loop
from knarr.control.api.formats.selectors import required_value
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.identity import User

write_options: ContextVar[dict[str, JSON] | None] = ContextVar("write_options", default=None)
"""The ``fieldManager`` and ``fieldValidation`` in the query of the current request, which webhooks see."""


@dataclass(frozen=True)
class Request:
    """An admission request for a create, update, delete or connect operation.

    Attributes:
        obj: the new object, or None for a deletion. It can also be a Scale, Binding, Eviction or TokenRequest.
        old: the existing object, or None for a creation.
        version: the request's API version, if it differs from the storage version.
        body: the options of a connect request.
        options: the options of a delete request.
    """

    verb: str
    kind: Kind
    namespace: str
    name: str
    user: User
    obj: Any = None
    old: Any = None
    subresource: str = ""
    dry_run: bool = False
    version: str = ""
    body: dict[str, JSON] | None = None
    options: dict[str, JSON] | None = None
    is_reviewed: bool = False
    """Whether to skip policies and webhooks because they review a related request instead, such as a Scale update."""

    @property
    def operation(self) -> str:
        """The verb in upper case, as used in the rules of webhooks and policies."""
        return self.verb.upper()

    def check_old_size(self) -> None:
        """Like ``check_size(self.old)``, but measure only once, because protobuf serializes a message to measure it."""
        if self._is_old_large:
            leave_loop()

    @cached_property
    def _is_old_large(self) -> bool:
        return self.old is not None and self.old.ByteSize() > BYTES_IN_LOOP


@dataclass(frozen=True)
class Attributes:
    """The attributes by which a request is authorized. ``resource`` has the form ``pods`` or ``pods/log``."""

    verb: str
    resource: str
    group: str = ""
    namespace: str = ""
    name: str = ""
    field_selector: str = ""

    @classmethod
    def of(
        cls, verb: str, kind: Kind, namespace: str, name: str = "", subresource: str = "", field_selector: str = ""
    ) -> Attributes:
        """Build the authorization attributes of a request for objects of ``kind``.

        A Namespace object counts as being in its own namespace. A list or watch that selects on ``metadata.name``
        counts as a request for that name.
        """
        if not kind.namespaced:
            namespace = name if kind.native == "Namespace" and verb != "create" else ""
        if verb in ("list", "watch"):
            name = name or required_value(field_selector, "metadata.name")
        elif verb != "deletecollection":
            field_selector = ""  # other verbs ignore it, so it must not grant access
        resource = f"{kind.plural}/{subresource}" if subresource else kind.plural
        return cls(verb, resource, kind.group, namespace, name, field_selector)
