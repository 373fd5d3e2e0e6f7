"""Look up kinds by name, REST path or protobuf class.

A ``Kinds`` registry holds the built-in kinds from ``control/api/groups`` and any custom kinds that were added to it.
The module-level functions use the default registry, ``KNOWN``, which the whole process shares.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any
lazy import difflib

from knarr.control.api.groups import SERVED
from knarr.control.api.groups.addons import missing_crd_hint
from knarr.control.api.groups.newer import newer_kind_hint, newer_type_hint
from knarr.control.api.kind import ANSWERED, Kind, MessageLike, message_class
from knarr.control.api.kind import MEASURED as _MEASURED
from knarr.control.api.kind import STORED as _STORED

KINDS = tuple(kind for kind in SERVED if kind.source == _STORED and not kind.stored_as)
"""Built-in kinds whose objects are stored."""
VERSIONS = tuple(kind for kind in SERVED if kind.stored_as)
"""The additional API versions of built-in kinds. Their objects are converted to another version for storage."""
MEASURED = tuple(kind for kind in SERVED if kind.source == _MEASURED)
"""Kinds that are not stored: the apiserver collects measurements from the nodes whenever a client reads them."""
REVIEWS = tuple(kind for kind in SERVED if kind.source == ANSWERED)
"""Kinds such as TokenReview that are never stored. A client creates an object and reads the result from its status."""

META = "k8s.io.apimachinery.pkg.apis.meta.v1"

# Objects that are sent but not stored: api_version, kind, package of the message.
TRANSIENT = (
    ("authentication.k8s.io/v1", "TokenRequest", "k8s.io.api.authentication.v1"),
    ("autoscaling/v1", "Scale", "k8s.io.api.autoscaling.v1"),
    ("policy/v1", "Eviction", "k8s.io.api.policy.v1"),
    ("v1", "Binding", "k8s.io.api.core.v1"),
    ("v1", "List", META),
    ("meta.k8s.io/v1", "PartialObjectMetadata", META),
    ("meta.k8s.io/v1", "PartialObjectMetadataList", META),
)

EVERYWHERE = (
    *("CreateOptions", "DeleteOptions", "GetOptions", "ListOptions", "PatchOptions", "UpdateOptions"),
    *("APIGroup", "APIGroupList", "APIResourceList", "APIVersions", "Status", "WatchEvent"),
)
"""The kinds that belong to no API group. Clients may send them with any apiVersion, and knarr sends ``v1``."""

_TYPES = {
    **{(k.api_version, k.kind): f"{k.package}.{k.kind}" for k in SERVED},
    **{(k.api_version, f"{k.kind}List"): f"{k.package}.{k.kind}List" for k in KINDS + VERSIONS + MEASURED},
    **{(api_version, kind): f"{package}.{kind}" for api_version, kind, package in TRANSIENT},
    **{("v1", kind): f"{META}.{kind}" for kind in EVERYWHERE},
}
"""The full name of the protobuf message for each (apiVersion, kind)."""
_TYPE_NAMES = {full_name: name for name, full_name in _TYPES.items()}
"""Maps a protobuf message's full name to its (apiVersion, kind). Entries for custom kinds are never removed."""


VERBS = ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"]


def verbs_of(kind: Kind) -> list[str]:
    """Return the API verbs that a kind supports."""
    if kind in MEASURED:
        return ["get", "list"]
    if kind in REVIEWS:
        return ["create"]
    return [verb for verb in VERBS if not (kind.plural == "namespaces" and verb == "deletecollection")]


class UnknownKind(LookupError):
    """Raised when a lookup finds no kind. ``suggestion`` may hold a similar name that does exist."""

    def __init__(self, message: str, suggestion: str = "") -> None:
        super().__init__(message)
        self.suggestion = suggestion


class Kinds:
    """A registry of the built-in kinds, and of the custom kinds that were added with ``define``.

    A built-in kind takes precedence over a custom kind with the same name.

    Attributes:
        ask: called with an unknown name before UnknownKind is raised. It may look up the kind and ``define`` it.
        age: a number that changes whenever the registered kinds change, so that callers can invalidate their caches.
    """

    def __init__(self) -> None:
        self.ask: Callable[[str], None] | None = None
        self.age = 0
        self._defined: dict[str, tuple[Kind, ...]] = {}
        self._index()

    def _index(self) -> None:
        """Rebuild the lookup tables. The first kind with a name wins, so built-in kinds come first."""
        kinds = self.served()[::-1]
        self._by_kind = {(kind.api_version, kind.kind): kind for kind in kinds}
        self._by_path = {(kind.group, kind.version, kind.plural): kind for kind in kinds}
        self._by_message = {_full_name(kind): kind for kind in kinds}
        self._by_name: dict[str, Kind] | None = None

    # -- custom kinds --------------------------------------------------------------------------------------------

    def define(self, definition: str, kinds: Sequence[Kind]) -> None:
        """Register the kinds of a CRD, one for each version, replacing its earlier kinds.

        If ``kinds`` is empty, unregister the CRD.
        """
        others = {name: versions for name, versions in self._defined.items() if name != definition}
        self._defined = (others | {definition: tuple(kinds)}) if kinds else others  # a thread may read the old one
        for kind in kinds:
            _TYPE_NAMES[_full_name(kind)] = kind.api_version, kind.kind
        self._index()
        self.age += 1

    def defined(self) -> dict[str, tuple[Kind, ...]]:
        """Return the kinds of each registered CRD, with the preferred version first."""
        return dict(self._defined)

    def stored(self) -> tuple[Kind, ...]:
        """All kinds whose objects are stored. A custom kind appears once, in its preferred version."""
        return (*KINDS, *(kinds[0] for kinds in self._defined.values()))

    def served(self) -> tuple[Kind, ...]:
        """Return all built-in and custom kinds, with one entry for each API version."""
        return (*SERVED, *(kind for kinds in self._defined.values() for kind in kinds))

    # -- lookups -------------------------------------------------------------------------------------------------

    def by_kind(self, api_version: str, kind: str) -> Kind:
        """The kind named by a manifest's apiVersion and kind. Raises UnknownKind."""
        entry = self._by_kind.get((api_version, kind))
        if entry is None:
            raise UnknownKind(self._unknown_type(api_version, kind))
        return entry

    def by_path(self, group: str, version: str, plural: str) -> Kind | None:
        """The kind that is served at a REST path, or None."""
        return self._by_path.get((group, version, plural))

    def by_message(self, message: type[MessageLike] | MessageLike) -> Kind:
        """The kind of a protobuf class or object. Raises UnknownKind."""
        kind = self.by_class(message)
        if kind is None:
            raise UnknownKind(f"{message.DESCRIPTOR.full_name} is not an object that this server stores")
        return kind

    def by_class(self, message: type[MessageLike] | MessageLike) -> Kind | None:
        """The kind of a protobuf class or object, or None if it has no kind."""
        return self._by_message.get(message.DESCRIPTOR.full_name)

    def by_name(self, text: str) -> Kind:
        """Look up a kind by a name that a user typed, such as ``pods``, ``Pod``, ``po`` or ``deployments.apps``.

        Raises UnknownKind, which suggests the closest name.
        """
        kind = self._names().get(text.lower())
        if kind is None and self._ask(text):
            kind = self._names().get(text.lower())
        if kind is None and (advice := missing_type_hint(text)):
            raise UnknownKind(f"there is no resource type {text!r}: {advice}")
        if kind is None:
            close = self.similar(text)
            hint = f", did you mean {close}?" if close else "; `ctl api-resources` lists all"
            raise UnknownKind(f"there is no resource type {text!r}{hint}", close)
        return kind

    def similar(self, text: str) -> str:
        """Return the resource name that is most similar to ``text``, or "" if no name is close."""
        return closest(text.lower(), self._names())

    def in_category(self, category: str) -> list[Kind]:
        """The kinds of a category such as ``all``, including custom kinds."""
        self._ask(category)
        return [kind for kind in self.stored() if category in kind.categories]

    def _ask(self, name: str) -> bool:
        """Call the ``ask`` hook, which may register the unknown kind ``name``. Return False if no hook is set."""
        hook = self.ask or (ask if self is KNOWN else None)
        if hook is not None:
            hook(name)
        return hook is not None

    def _names(self) -> dict[str, Kind]:
        if self._by_name is None:
            self._by_name = {}
            for kind in self.served():
                names = (kind.plural, kind.singular, kind.kind.lower(), *kind.short_names)
                full = (f"{name}.{kind.group}".rstrip(".") for name in names)
                for name in (kind.plural, kind.singular, *kind.short_names, *full):
                    self._by_name.setdefault(name, kind)
                for name in names:
                    self._by_name.setdefault(f"{name}.{kind.version}.{kind.group}".rstrip("."), kind)
        return self._by_name

    # -- messages ------------------------------------------------------------------------------------------------

    def message_type(self, api_version: str, kind: str) -> type[Any]:
        """Return the protobuf class for an apiVersion and kind, or raise UnknownKind.

        This also works for lists and for types that are never stored, such as Scale.
        """
        resolved = self._message_type(api_version, kind)
        if resolved is None and self._ask(f"{kind}.{api_version.partition('/')[0]}"):
            resolved = self._message_type(api_version, kind)
        if resolved is None and kind in EVERYWHERE:
            resolved = message_class(f"{META}.{kind}")
        if resolved is None:
            raise UnknownKind(self._unknown_type(api_version, kind))
        return resolved

    def _message_type(self, api_version: str, kind: str) -> type[Any] | None:
        if full_name := _TYPES.get((api_version, kind)):
            return message_class(full_name)
        custom = self._by_kind.get((api_version, kind))
        return custom.message if custom else None

    def object_class(self, full_name: str) -> type[Any]:
        """The protobuf class of an object by its full name.

        Raises KeyError if no object has this name, UnknownKind if its kind has been removed.
        """
        return self.message_type(*_TYPE_NAMES[full_name])

    def _unknown_type(self, api_version: str, kind: str) -> str:
        types = _TYPES.keys() | self._by_kind.keys()
        group = api_version.partition("/")[0]
        is_installed = any(version.startswith(f"{group}/") and name.lower() == kind.lower() for version, name in types)
        if not is_installed and (install := missing_crd_hint(f"{kind}.{group}")):
            return f"there is no kind {kind!r} in {api_version!r}: {install}"
        if advice := newer_type_hint(api_version, kind):
            return f"there is no kind {kind!r} in {api_version!r}: {advice}"
        if same_kind := sorted(version for version, name in types if name == kind):
            return f"there is no {kind} in {api_version!r}: use apiVersion {' or '.join(same_kind)}"
        if "." in group and not any(version.startswith(f"{group}/") for version, _ in types):
            return (
                f"there is no kind {kind!r} in {api_version!r}: install the CustomResourceDefinitions of {group} first"
            )
        names = {name.lower(): name for _, name in sorted(types)}
        close = closest(kind.lower(), names)
        hint = f", did you mean {names[close]}?" if close else "; `ctl api-resources` lists all"
        return f"there is no kind {kind!r} in {api_version!r}{hint}"


def missing_type_hint(name: str) -> str:
    """Explain how to get a well-known resource type that the server lacks. Return "" for any other name."""
    return missing_crd_hint(name) or newer_kind_hint(name)


def closest(text: str, names: Iterable[str]) -> str:
    """The name that is closest to a misspelt one, or "" if none is close."""
    return next(iter(difflib.get_close_matches(text, names, n=1)), "")


def _full_name(kind: Kind) -> str:
    """Return the full name of a kind's protobuf message, without importing the message's module."""
    name: str = kind.custom.message.DESCRIPTOR.full_name if kind.custom else f"{kind.package}.{kind.kind}"
    return name


def type_name(message: type[MessageLike] | MessageLike) -> tuple[str, str] | None:
    """Return the (apiVersion, kind) of a protobuf class or object, or None if it is not a top-level API type."""
    return _TYPE_NAMES.get(message.DESCRIPTOR.full_name)


def stored_kind(kind: Kind) -> Kind:
    """Return the storage version of ``kind``."""
    return KNOWN.by_kind(kind.stored_as, kind.kind) if kind.stored_as else kind


KNOWN = Kinds()

define = KNOWN.define
defined = KNOWN.defined
stored = KNOWN.stored
served = KNOWN.served
by_kind, by_path, by_name, by_message, by_class = (
    *(KNOWN.by_kind, KNOWN.by_path, KNOWN.by_name),
    *(KNOWN.by_message, KNOWN.by_class),
)
similar = KNOWN.similar
in_category = KNOWN.in_category
message_type = KNOWN.message_type
object_class = KNOWN.object_class

ask: Callable[[str], None] | None = None
"""A hook that may register an unknown kind before its lookup fails. It is used if ``KNOWN.ask`` is not set."""


def age() -> int:
    """A number that changes whenever a custom kind is defined or removed in ``KNOWN``."""
    return KNOWN.age
