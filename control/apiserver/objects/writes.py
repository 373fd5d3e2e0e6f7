"""The steps that a create or update applies to its object before and after mutating admission.

``Writer`` builds a ``Create`` or ``Update`` for each attempt, and stores the result. Subclasses handle special kinds
and subresources. A step may be restarted in a thread, so it must change nothing but its argument.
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
    """The options of a create or update.

    Attributes:
        subresource: the subresource to write, or an empty string for the main resource.
        owned: if true, managedFields are left as the caller set them.
        version: the request's API version, if it differs from the storage version.
        extra_operations: a function that takes the new object and returns more operations for the transaction.
        is_checked: true if the object was decoded from JSON. The check that it can be encoded is then skipped,
            which saves 6 % of the server's CPU time under load.
        needs_version: whether to reject an object without a resourceVersion.
        review: a function ``(old, new)`` that replaces the usual call of policies and webhooks. It is used
            when the client sent another type of object, such as a Scale, and may modify ``new``.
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
    """Prepares and validates a new object. The object's namespace must already be set."""

    def __init__(self, kind: Kind, obj: ApiObject, options: WriteOptions) -> None:
        self._kind = kind
        self._options = options
        self._now = times.now()
        self._has_json_form = options.is_checked
        identity = obj.metadata.namespace, obj.metadata.name
        self.request = Request("create", kind, *identity, options.user, obj, None, "", options.dry_run, options.version)

    def steps(self) -> Steps:
        """Return the steps to run when no webhooks or policies are configured."""
        return Steps((self._receive,), (self._prepare,))

    def steps_around_webhooks(self) -> Steps:
        """Return the steps to run before and after the mutating webhooks and policies."""
        # Webhooks see a custom object as it would be stored. They may return anything, so the result is checked.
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
        """Validate the new object. Raises ApiError."""
        _raise_if_invalid(self._kind, new, validate_new(new, self._kind))
        if not self._has_json_form:
            check_written(new, "")


class CreateJob(Create):
    """Creates a Job. A Job without labels inherits its pod template's labels, including generated labels."""

    def __init__(self, kind: Kind, obj: Job, options: WriteOptions) -> None:
        super().__init__(kind, obj, options)
        self._inherits_labels = not obj.metadata.labels

    def _prepare(self, new: Job) -> None:
        if self._inherits_labels and new.metadata.labels == new.spec.template.metadata.labels:
            new.metadata.ClearField("labels")  # so that the default is set again
        super()._prepare(new)


class Update:
    """Prepares and validates the replacement of ``old`` by ``new``."""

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
        """Return the steps to run when no webhooks or policies are configured."""
        # Ownership is recorded first, because the fields that admission and the server set have no owner.
        return Steps((self._record_owner,), (self._check_version, self._restore_server_fields))

    def steps_around_webhooks(self) -> Steps:
        """Return the steps to run before and after the mutating webhooks, which see the defaulted object."""
        return Steps((self._record_owner, self._set_defaults), (self._check_version, self._restore_server_fields))

    def _record_owner(self, new: ApiObject) -> None:
        self.request.check_old_size()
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
        """Validate the updated object. Raises ApiError."""
        self.request.check_old_size()
        subresource = self._options.subresource
        _raise_if_invalid(self._kind, new, validate_part(new, self._old, self._kind, subresource, warnings.add))
        if subresource != "binding":  # the server has made that change itself
            check_written(new, subresource)


class UpdatePart(Update):
    """An update through a subresource, such as ``status``. The client changes and owns only that subresource."""

    def steps(self) -> Steps:
        """Return the steps to run when no webhooks or policies are configured."""
        if self._options.owned:
            return Steps((), (self._check_version, self._restore_other_parts))
        # No built-in hook changes a subresource, so ownership can be recorded last. That saves two copies.
        return Steps((), (self._check_version, self._restore_server_fields, self._record_owner))

    def steps_around_webhooks(self) -> Steps:
        """Return the steps to run before and after the mutating webhooks, which see the whole object that the client
        sent.
        """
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
    """Return the resourceVersion precondition of an update, or "" if there is none. Version 0 means no precondition."""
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
    """Set an object's namespace from the request. Raises BadRequest if the object specifies a different namespace.

    As in Kubernetes, the namespace of a cluster-scoped object is cleared. Many published manifests rely on this.
    """
    own = obj.metadata.namespace
    if not kind.namespaced:
        obj.metadata.namespace = ""
        return
    if namespace and own and own != namespace:
        raise errors.BadRequest("the namespace of the provided object does not match the namespace sent on the request")
    obj.metadata.namespace = own or namespace or "default"


def _raise_if_invalid(kind: Kind, obj: ApiObject, causes: list[errors.Cause]) -> None:
    if causes:
        raise errors.invalid(kind, obj.metadata.name, causes)
