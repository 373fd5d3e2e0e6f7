"""What a create and an update do to their object before and after mutating admission (``admission/chain.py``).

``Writer`` makes one of these for each attempt, and stores the result. What is special to a kind or a subresource is a
subclass, or a function that the kind names. The steps run in ``offload.edit``, so they change only their argument.
"""

import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any

from knarr.control.api import defaults, errors, meta
from knarr.control.api.custom.normalization import normalize
from knarr.control.api.fieldmanager import managedfields
from knarr.control.api.fieldmanager.managedfields import UPDATE, Manager
from knarr.control.api.formats import times
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.validation import validate_new, validate_part
from knarr.control.apiserver.admission import strategy, warnings
from knarr.control.apiserver.admission.chain import Steps
from knarr.control.apiserver.identity import LOCAL, User
from knarr.control.apiserver.objects import ownership
from knarr.control.apiserver.objects.type_errors import check_written
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.store.preconditions import Basis
from knarr.protos.k8s.batch_v1_pb2 import Job


@dataclass(frozen=True)
class WriteOptions:
    """How to change an object: through which subresource ("" is the object itself), and for whom.

    Attributes:
        owned: whether managedFields are final: the change has set them itself, or is not recorded there.
        version: the API version of the request, if objects are stored in another.
        extra_operations: ``(new)`` returns additional operations for the transaction.
        is_checked: whether the object is known to have a JSON form, because it was decoded from one. It is then
            not encoded to check that, which saves 6 % of the server's CPU time under load.
        needs_version: whether an object without a resourceVersion is refused.
        review: ``(old, new)`` runs policies and webhooks on what the client sent in place of the object, such as a
            Scale, and applies their changes to ``new``. They are then not run on the object.
    """

    subresource: str = ""
    user: User = LOCAL
    dry_run: bool = False
    owned: bool = False
    version: str = ""
    extra_operations: Callable[[Any], Basis] | None = None
    is_checked: bool = False
    needs_version: bool = False
    review: Callable[[Any, Any], Awaitable[None]] | None = None


class Create:
    """The creation of ``obj``, whose namespace is resolved."""

    def __init__(self, kind: Kind, obj: ApiObject, options: WriteOptions) -> None:
        self._kind = kind
        self._options = options
        self._now = times.now()
        self._has_json_form = options.is_checked
        identity = obj.metadata.namespace, obj.metadata.name
        self.request = Request("create", kind, *identity, options.user, obj, None, "", options.dry_run, options.version)

    def steps(self) -> Steps:
        """The steps if there are neither webhooks nor policies."""
        return Steps((self._receive,), (self._prepare,))

    def steps_around_webhooks(self) -> Steps:
        """Webhooks see a custom object as it would be stored, and may return anything."""
        self._has_json_form = False
        return Steps((self._receive, self._normalize), (self._prepare,))

    def _receive(self, new: ApiObject) -> None:
        options = self._options
        strategy.clear_system_fields(new.metadata)
        if not options.owned:
            ownership.record_create(self._kind, new, options.user.manager, self._now.seconds, options.version)
        defaults.set_defaults(new, self._kind)

    def _normalize(self, new: ApiObject) -> None:
        normalize(self._kind, new)

    def _prepare(self, new: Any) -> None:
        resolve_namespace(self._kind, new, self.request.namespace)  # a webhook may have changed it
        if not new.metadata.name and new.metadata.generateName:
            new.metadata.name = strategy.generated_name(new.metadata.generateName, random.choice)
        strategy.prepare_create(self._kind, new, self._now)
        defaults.set_defaults(new, self._kind)

    def validate(self, new: ApiObject) -> None:
        """Raises ApiError."""
        _raise_if_invalid(self._kind, new, validate_new(new, self._kind))
        if not self._has_json_form:
            check_written(new, "")


class CreateJob(Create):
    """A Job without labels gets those of its template, including the ones that the server generates."""

    def __init__(self, kind: Kind, obj: Job, options: WriteOptions) -> None:
        super().__init__(kind, obj, options)
        self._inherits_labels = not obj.metadata.labels

    def _prepare(self, new: Job) -> None:
        if self._inherits_labels and new.metadata.labels == new.spec.template.metadata.labels:
            new.metadata.ClearField("labels")  # so that the default is set again
        super()._prepare(new)


class Update:
    """The replacement of ``old`` by ``new``."""

    def __init__(self, kind: Kind, old: ApiObject, new: ApiObject, options: WriteOptions) -> None:
        self._kind = kind
        self._old = old
        self._options = options
        self._now = times.now()
        identity = old.metadata.namespace, old.metadata.name
        self.request = Request(
            "update", kind, *identity, options.user, new, old, options.subresource, options.dry_run, options.version,
            is_reviewed=options.review is not None,
        )  # fmt: skip

    def steps(self) -> Steps:
        """Ownership is recorded first, because what admission and the server set has no owner."""
        return Steps((self._record_owner,), (self._check_version, self._restore_server_fields))

    def steps_around_webhooks(self) -> Steps:
        """Webhooks see the object with its defaults."""
        return Steps((self._record_owner, self._set_defaults), (self._check_version, self._restore_server_fields))

    def _record_owner(self, new: ApiObject) -> None:
        kind = self._kind
        options = self._options
        if not options.owned:
            manager = Manager(options.user.manager, UPDATE, options.version or kind.api_version, options.subresource)
            ownership.record_update(kind, self._old, new, manager, self._now.seconds)

    def _set_defaults(self, new: ApiObject) -> None:
        defaults.set_defaults(new, self._kind)
        normalize(self._kind, new)

    def _check_version(self, new: ApiObject) -> None:
        version = required_version(new)
        if self._options.needs_version and not version:
            message = "Invalid value: 0: must be specified for an update"
            cause = errors.Cause("FieldValueInvalid", message, "metadata.resourceVersion")
            raise errors.invalid(replace(self._kind, kind=self._kind.plural), self.request.name, [cause])
        check_preconditions(self._kind, self._old, "", version)
        new.metadata.resourceVersion = self._old.metadata.resourceVersion

    def _restore_server_fields(self, new: ApiObject) -> None:
        strategy.prepare(self._kind, new, self._old, self._options.subresource, self._now)

    def validate(self, new: ApiObject) -> None:
        """Raises ApiError."""
        subresource = self._options.subresource
        _raise_if_invalid(self._kind, new, validate_part(new, self._old, self._kind, subresource, warnings.add))
        if subresource != "binding":  # the server has made that change itself
            check_written(new, subresource)


class UpdatePart(Update):
    """An update through a subresource, such as ``status``. The writer changes and owns only that part."""

    def steps(self) -> Steps:
        """No built-in hook changes a part. So ownership can be recorded last, which saves two copies."""
        if self._options.owned:
            return Steps((), (self._check_version, self._restore_other_parts))
        return Steps((), (self._check_version, self._restore_server_fields, self._record_owner))

    def steps_around_webhooks(self) -> Steps:
        """Webhooks see all that the client has sent, and what they change has no owner."""
        return Steps((self._record_owner_of_part, self._set_defaults), (self._check_version, self._restore_other_parts))

    def _record_owner_of_part(self, new: ApiObject) -> None:
        if not self._options.owned:
            permitted = meta.copy_of(new)
            self._restore_server_fields(permitted)
            self._record_owner(permitted)
            managedfields.copy(permitted, new)

    def _restore_other_parts(self, new: ApiObject) -> None:
        recorded = meta.copy_of(new)
        self._restore_server_fields(new)
        managedfields.copy(recorded, new)


def required_version(obj: ApiObject) -> str:
    """The resourceVersion that an update may replace, or "" for any. Kubernetes reads a number, where 0 means none."""
    return obj.metadata.resourceVersion.lstrip("0")


def check_preconditions(kind: Kind, obj: ApiObject, uid: str, version: str) -> None:
    name = obj.metadata.name
    if uid and uid != obj.metadata.uid:
        raise errors.conflict(
            kind, name, f"Precondition failed: UID in precondition: {uid}, UID in object meta: {obj.metadata.uid}"
        )
    if version and version != obj.metadata.resourceVersion:
        raise errors.conflict(kind, name, errors.MODIFIED)


def resolve_namespace(kind: Kind, obj: ApiObject, namespace: str) -> None:
    """Set the namespace of an object to that of the request. Raises BadRequest if it names another one.

    Like Kubernetes, an object of a cluster-scoped kind loses its namespace: many published manifests have one there.
    """
    own = obj.metadata.namespace
    if not kind.namespaced:
        obj.metadata.namespace = ""
        return
    if namespace and own and own != namespace:
        raise errors.BadRequest("the namespace of the provided object does not match the namespace sent on the request")
    obj.metadata.namespace = own or namespace or "default"


def _raise_if_invalid(kind: Kind, obj: ApiObject, causes: "list[errors.Cause]") -> None:
    if causes:
        raise errors.invalid(kind, obj.metadata.name, causes)
