"""Decides in which order objects are applied, which are replaced, and which hold data.

This module is pure (it does no I/O).
"""

from base64 import b64encode
from collections.abc import Sequence
from typing import Any

from knarr.control.api.kinds import by_message
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.documents import Document
from knarr.control.client import errors
from knarr.ctl.dev.project.documents import WEBHOOK_KINDS, Key, defined_by, template_of
from knarr.ctl.dev.targets.pods.objects import claims
from knarr.ctl.dev.targets.pods.templates import REVISION
from knarr.ctl.lib.errors import fail
from knarr.protos.k8s.apps_v1_pb2 import StatefulSet
from knarr.protos.k8s.core_v1_pb2 import Service

SHARED_KINDS = ("Namespace", "CustomResourceDefinition", "PersistentVolume")
CLAIM = "PersistentVolumeClaim"
RECREATED_KINDS = ("Pod", "Job", "ReplicaSet", "ReplicationController")
"""The kinds that must be recreated, because a change to their pod template does not replace their pods."""
RESOURCE_POLICY = "helm.sh/resource-policy"
"""The Helm annotation that protects an object, such as a database's password Secret, from deletion."""
IMMUTABLE_SERVICE_FIELDS = (
    "spec.clusterIPs[0]",
    "spec.ipFamilies[0]",
    "spec.loadBalancerClass",
    "spec.healthCheckNodePort",
)
"""The immutable fields of a Service, spelled as in the API server's validation errors."""


def in_apply_order(documents: Sequence[Document]) -> list[Document]:
    """Sort manifests so that dependencies are applied first.

    Namespaces, CRDs and configuration come before workloads. Webhooks follow, and instances of the application's own
    CRDs come last.
    """
    has_own_kind = defined_by(documents)

    def rank(document: Document) -> tuple[bool, ...]:
        is_shared = document["kind"] in SHARED_KINDS
        is_webhook = document["kind"] in WEBHOOK_KINDS
        is_workload = bool(template_of(document))
        return not is_shared, has_own_kind(document), is_webhook, is_workload

    return sorted(documents, key=rank)


def is_webhook_failure(message: str) -> bool:
    """Whether an error means that a webhook did not respond, as opposed to denying a request."""
    # Only the text shows this. Kubernetes' API server responds with the status 500 and no type of
    # cause, as for any internal error, and helm exits with the code 1 after any failure. The state
    # of the cluster proves nothing either: a webhook with ready endpoints may not be reachable yet.
    phrases = ("failed calling webhook", "conversion webhook for")
    return any(phrase in message for phrase in phrases)


def has_data(live: ApiObject) -> bool:
    """Whether deleting an object could delete data."""
    if isinstance(live, StatefulSet):
        return claims.deletes_claims(live)
    return key_of_object(live).kind == CLAIM or bool(by_message(live).custom)


def require_no_data(live: ApiObject, err: errors.ApiError, purge_command: str) -> None:
    """Raise CtlError, quoting the update error ``err``, if recreating the object could delete data."""
    if has_data(live):
        fail(
            f"{err.message}\nReplacing {key_of_object(live)} could delete data. Undo the change, "
            f"or run '{purge_command}', which deletes all data of the application"
        )


def key_of_object(obj: ApiObject) -> Key:
    return Key(by_message(obj).kind, obj.metadata.namespace, obj.metadata.name)


def is_kept(obj: ApiObject) -> bool:
    """Return whether an object is a claim or has Helm's "keep" policy, so that a plain ``--down`` retains it."""
    if key_of_object(obj).kind == CLAIM:
        return True
    return obj.metadata.annotations.get(RESOURCE_POLICY) == "keep"


def with_encoded_data(document: Document) -> Document:
    """Return the document with a Secret's ``stringData`` encoded into ``data``.

    This is needed because a patch never removes keys that were written through ``stringData``.
    """
    if (document["apiVersion"], document["kind"]) != ("v1", "Secret"):
        return document
    result = dict(document)
    from_json(result, unknown=[])  # raises DecodeError for a value that is not a string
    texts = result.pop("stringData", None)
    if not texts:
        return result
    encoded = {name: b64encode((text or "").encode()).decode() for name, text in texts.items()}
    result["data"] = {**(result.get("data") or {}), **encoded}
    return result


def _is_headless(obj: object) -> bool:
    return isinstance(obj, Service) and obj.spec.clusterIP == "None"


def _revision(obj: Any) -> str:
    template = obj if by_message(obj).kind == "Pod" else obj.spec.template
    return str(template.metadata.annotations.get(REVISION, ""))


def is_recreated(live: Any, desired: Any, is_own: bool) -> bool:
    """Return whether an object must be deleted and recreated for a change to take effect."""
    if key_of_object(live).kind in RECREATED_KINDS:
        return _revision(live) != _revision(desired)
    # An update keeps the cluster IP "None".
    return is_own and _is_headless(live) and not _is_headless(desired)


def rejects_immutable_field(err: errors.Invalid) -> bool:
    """Whether the update of a Service was rejected for a field that cannot change."""
    return any(cause.field in IMMUTABLE_SERVICE_FIELDS for cause in err.details.causes)
