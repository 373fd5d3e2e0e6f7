"""Requests, with everything that authorization and admission need to know about them."""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from knarr.control.api.formats.selectors import required_value
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.identity import User

write_options: ContextVar[dict[str, JSON] | None] = ContextVar("write_options", default=None)
"""The ``fieldManager`` and ``fieldValidation`` in the query of the current request, which webhooks see."""


@dataclass(frozen=True)
class Request:
    """One write, or the opening of a stream (verb ``connect``). ``obj`` is None for deletions, ``old`` for creates.

    For the subresources scale, binding, eviction and token, ``obj`` and ``old`` are of the type that the client sends,
    such as Scale. ``version`` is the API version of the request, if ``kind`` is the stored version of another.
    ``body`` has the options of a stream, and ``options`` those of a deletion.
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
    """Whether policies and webhooks see another request in its place, such as that for its Scale."""

    @property
    def operation(self) -> str:
        """The verb as webhooks and policies name it."""
        return self.verb.upper()


@dataclass(frozen=True)
class Attributes:
    """One request: ``resource`` is the plural, with ``/subresource`` when there is one."""

    verb: str
    resource: str
    group: str = ""
    namespace: str = ""
    name: str = ""
    field_selector: str = ""

    @classmethod
    def of(
        cls, verb: str, kind: Kind, namespace: str, name: str = "", subresource: str = "", field_selector: str = ""
    ) -> "Attributes":
        """The attributes of a request for objects of a kind, over either transport.

        Roles of a namespace count for its objects and for the Namespace itself, not for other cluster-scoped objects.
        A list whose selector allows one name is a request for that name.
        """
        if not kind.namespaced:
            namespace = name if kind.native == "Namespace" and verb != "create" else ""
        if verb in ("list", "watch"):
            name = name or required_value(field_selector, "metadata.name")
        elif verb != "deletecollection":
            field_selector = ""  # other verbs ignore it, so it must not grant access
        resource = f"{kind.plural}/{subresource}" if subresource else kind.plural
        return cls(verb, resource, kind.group, namespace, name, field_selector)
