"""The Kind class: the names of a kind, and the functions that default, validate and print its objects.

``control/api/groups`` declares the built-in kinds. Their functions are named there as ``module:function``, like entry
points, and imported on first use, so that a command loads only what it needs.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, cached_property
from importlib import import_module
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol, Self

lazy from google.protobuf.descriptor import Descriptor, FieldDescriptor

if TYPE_CHECKING:
    from google._upb._message import Descriptor as NativeDescriptor

    from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinitionVersion, WebhookConversion

    MessageDescriptor = Descriptor | NativeDescriptor
    """The descriptor of a message type, from either of protobuf's implementations."""

STORED, MEASURED, ANSWERED = "stored", "measured", "answered"
"""The values of ``Kind.source``, which says where the objects of a kind come from.

Objects are read from the store, built from live data such as node metrics, or computed as the response to a create
request, like a TokenReview.
"""


class MessageLike(Protocol):
    """The interface of any protobuf message. It is a protocol so that other protocols can extend it with fields."""

    DESCRIPTOR: MessageDescriptor

    def HasField(self, field_name: str, /) -> bool: ...
    def ClearField(self, field_name: str, /) -> None: ...
    def ListFields(self) -> Sequence[tuple[FieldDescriptor, Any]]: ...
    def CopyFrom(self, other: Self, /) -> None: ...
    def MergeFrom(self, other: Self, /) -> None: ...
    def ByteSize(self) -> int: ...
    def SerializeToString(self, *, deterministic: bool = ...) -> bytes: ...
    def ParseFromString(self, serialized: bytes, /) -> int: ...
    @classmethod
    def FromString(cls, serialized: bytes, /) -> Self: ...


class Custom(Protocol):
    """The attributes that only custom kinds have; ``knarr.control.api.custom.definitions`` implements them."""

    @property
    def definition(self) -> str: ...
    @property
    def list_kind(self) -> str: ...
    @property
    def storage(self) -> str: ...
    @property
    def message(self) -> type[Any]: ...
    @property
    def version(self) -> CustomResourceDefinitionVersion: ...
    @property
    def schema(self) -> dict[str, Any]: ...
    @property
    def has_rules(self) -> bool: ...
    @property
    def unenforced(self) -> list[str]: ...
    @property
    def conversion(self) -> WebhookConversion | None: ...
    @property
    def versions(self) -> Mapping[str, type[Any]]: ...


@dataclass(frozen=True)
class Kind:
    """One served kind, identified by group, version, kind and plural.

    An attribute that refers to a function is a ``module:function`` string, or "" if the kind has no such function.

    Attributes:
        package: the package of its protobuf messages.
        storage_path: the directory below ``/registry/`` where Kubernetes stores its objects, if not the plural.
        custom: the attributes that only custom kinds have, None for built-in kinds.
        source: STORED, MEASURED or ANSWERED.
        stored_as: the apiVersion in which its objects are stored, if different. The stored kind has the same name, and
            its functions apply, except for ``cells``. This kind's own validations run first.
        to_stored, from_stored: ``(obj)`` returns an object in the other version.
        stored_as_json: whether Kubernetes stores its objects as JSON instead of protobuf.
        expires: whether the store deletes its objects after a time, as it does with events.
        deprecated: the warning in every response about objects of the kind.
        defaults: ``(obj)`` fills in the fields that a manifest omits.
        names: ``(text)`` returns the validation errors of a name; the default rule is that of DNS subdomains.
        validation: ``(obj, errors)`` validates an object.
        create_validation: ``(obj, errors)`` reports values that are allowed only after creation.
        update_validation: ``(new, old, errors)`` reports changes that an update may not make.
        status_validation: ``(new, old, errors)`` validates a status update.
        status_is_checked: whether ``validation`` and ``update_validation`` validate status updates instead.
        on_create: ``(obj)`` sets the server-owned fields of a new object, after its status was dropped.
        on_update: ``(new, old)`` does so for an update, after the old status was restored.
        on_status: ``(new, old, now)`` does so for a status update.
        completion: ``async (registry, obj)`` sets the fields of a new object that depend on objects of other kinds,
            and returns the preconditions for the write (a ``Basis``). For an ANSWERED kind it fills in the result.
        settlement: ``async (registry, new, old)`` allocates what depends on other objects of the kind, such as an
            address. Those objects do not change until ``new`` is stored. ``old`` is None for a new object, ``new`` for
            a deleted one. Returns the other objects to write or delete in the same transaction.
        contested: ``(obj)`` returns the part that ``settlement`` allocates. ``settlement`` is not called while that
            part is unchanged, nor for a new object where it is "".
        warnings: ``(new, is_new)`` yields warnings about a valid object that is probably a mistake.
        fields: a mapping of the names that field selectors may use to functions that return the value.
        columns: the columns of ``ctl get``, as ``NAME|READY|+IP=status.podIP``; ``printers/model.py`` has the syntax.
        cells: ``(obj, now_s)`` returns the cells of the columns without a path, by the names of the columns.
        description: ``(obj, *related, events, now_s)`` returns the text of ``ctl describe``; by default all fields.
        creation: ``(kind, obj, options)`` returns the steps of a create, for what ``on_create`` cannot express.
    """

    group: str
    version: str
    kind: str
    plural: str
    singular: str = field(compare=False)
    short_names: tuple[str, ...] = field(compare=False)
    namespaced: bool = field(compare=False)
    package: str = field(compare=False)
    subresources: tuple[str, ...] = field(default=(), compare=False)
    categories: tuple[str, ...] = field(default=(), compare=False)
    storage_path: str = field(default="", compare=False)
    custom: Custom | None = field(default=None, compare=False)
    source: str = field(default=STORED, compare=False)
    stored_as: str = field(default="", compare=False)
    to_stored: str = field(default="", compare=False)
    from_stored: str = field(default="", compare=False)
    stored_as_json: bool = field(default=False, compare=False)
    expires: bool = field(default=False, compare=False)
    deprecated: str = field(default="", compare=False)
    defaults: str = field(default="", compare=False)
    names: str = field(default="knarr.control.api.checks.names:dns_subdomain", compare=False)
    validation: str = field(default="", compare=False)
    create_validation: str = field(default="", compare=False)
    update_validation: str = field(default="", compare=False)
    status_validation: str = field(default="", compare=False)
    status_is_checked: bool = field(default=False, compare=False)
    on_create: str = field(default="", compare=False)
    on_update: str = field(default="", compare=False)
    on_status: str = field(default="", compare=False)
    completion: str = field(default="", compare=False)
    settlement: str = field(default="", compare=False)
    contested: str = field(default="", compare=False)
    warnings: str = field(default="", compare=False)
    fields: str = field(default="", compare=False)
    columns: str = field(default="NAME|AGE", compare=False)
    cells: str = field(default="knarr.control.api.printers.common:no_cells", compare=False)
    description: str = field(default="knarr.control.api.describers.generic:describe_object", compare=False)
    creation: str = field(default="knarr.control.apiserver.objects.writes:Create", compare=False)

    @property
    def native(self) -> str:
        """The kind's name if the kind is built in, and otherwise an empty string.

        Compare with this property to avoid mistaking a custom kind for a built-in kind of the same name.
        """
        return "" if self.custom else self.kind

    @cached_property
    def message(self) -> type[Any]:
        """The protobuf class of this kind's objects."""
        return self.custom.message if self.custom else message_class(f"{self.package}.{self.kind}")

    @cached_property
    def list_message(self) -> type[Any]:
        """The protobuf list class, such as ``PodList``. It does not exist for access reviews or custom kinds."""
        return message_class(f"{self.package}.{self.kind}List")

    @property
    def api_version(self) -> str:
        """The kind's apiVersion, such as ``v1`` or ``apps/v1``."""
        return f"{self.group}/{self.version}" if self.group else self.version

    @property
    def resource(self) -> str:
        """The resource name that error messages use, such as ``pods`` or ``deployments.apps``."""
        return f"{self.plural}.{self.group}" if self.group else self.plural

    @property
    def registry_prefix(self) -> str:
        """The prefix of the etcd keys under which this kind's objects are stored. It ends in a slash."""
        return f"/registry/{self.storage_path or self.plural}/"


@cache
def load(reference: str) -> Any:
    """Import and return the object at ``module:name``. If ``reference`` is empty, return a no-op function."""
    if not reference:
        return _noop
    module, _, name = reference.partition(":")
    return attrgetter(name)(import_module(module))


def _noop(*args: object) -> tuple[()]:
    return ()


@cache
def message_class(full_name: str) -> type[Any]:
    """Return a protobuf class, given its full name.

    Its module is imported on demand, because most commands need only one or two of these modules.
    """
    package, _, name = full_name.rpartition(".")
    group_version = "_".join(package.split(".")[-2:])
    module = import_module(f"knarr.protos.k8s.{group_version}_pb2")
    message: type[Any] = getattr(module, name)
    return message


def label_of(kind: Kind) -> str:
    """Return the kind's singular name and group for use in messages, such as ``pod`` or ``deployment.apps``."""
    return f"{kind.singular}.{kind.group}" if kind.group else kind.singular
