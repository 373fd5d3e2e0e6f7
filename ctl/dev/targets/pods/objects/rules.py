"""Decides in which order objects are applied, which are replaced instead, and which hold data. Pure."""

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
"""These do not replace their pods when their template changes."""
RESOURCE_POLICY = "helm.sh/resource-policy"
"""Charts keep the password of a database as long as its claim with this annotation."""
WEBHOOK_FAILURES = ("failed calling webhook", "conversion webhook for")
"""What the API server reports if it gets no response from a webhook, unlike a denial."""


def in_apply_order(documents: Sequence[Document]) -> list[Document]:
    """What others need first, then workloads, their webhooks, and the objects of the application's own kinds. Pure."""
    is_own = defined_by(documents)

    def rank(document: Document) -> tuple[object, ...]:
        kind = document["kind"]
        return kind not in SHARED_KINDS, is_own(document), kind in WEBHOOK_KINDS, bool(template_of(document))

    return sorted(documents, key=rank)


def has_data(live: ApiObject) -> bool:
    """Whether deleting an object could delete data."""
    if isinstance(live, StatefulSet):
        return claims.deletes_claims(live)
    return key_of_object(live).kind == CLAIM or bool(by_message(live).custom)


def require_no_data(live: ApiObject, err: errors.Invalid) -> None:
    """Raise CtlError if the object, whose update has failed with ``err``, must not be replaced."""
    if has_data(live):
        fail(
            f"{err.message}\nReplacing {key_of_object(live)} could delete data. Undo the change, "
            "or run 'ctl dev --down --volumes', which deletes all data of the application"
        )


def key_of_object(obj: ApiObject) -> Key:
    """The key of a live object."""
    return Key(by_message(obj).kind, obj.metadata.namespace, obj.metadata.name)


def is_kept(obj: ApiObject) -> bool:
    """Whether only ``--down --volumes`` deletes an object."""
    return key_of_object(obj).kind == CLAIM or obj.metadata.annotations.get(RESOURCE_POLICY) == "keep"


def with_encoded_data(document: Document) -> Document:
    """The document, without ``stringData`` if it is a Secret: a patch never removes the keys that came from there."""
    if (document["apiVersion"], document["kind"]) != ("v1", "Secret"):
        return document
    from_json(result := dict(document), unknown=[])  # raises DecodeError for a value that is not a string
    if texts := result.pop("stringData", None):
        encoded = {name: b64encode((text or "").encode()).decode() for name, text in texts.items()}
        result["data"] = {**(result.get("data") or {}), **encoded}
    return result


def _is_headless(obj: object) -> bool:
    return isinstance(obj, Service) and obj.spec.clusterIP == "None"


def allocations_of(document: Document) -> set[object]:
    """The node ports and the cluster IP of a Service."""
    spec = (document.get("spec") or {}) if document.get("kind", "Service") == "Service" else {}
    return {spec.get("clusterIP"), *(port.get("nodePort") for port in spec.get("ports") or ())} - {None, 0, "", "None"}


def _revision(obj: Any) -> str:
    template = obj if by_message(obj).kind == "Pod" else obj.spec.template
    return str(template.metadata.annotations.get(REVISION, ""))


def is_recreated(live: Any, desired: Any, is_own: bool) -> bool:
    """Whether only a new object gives a change its effect."""
    if key_of_object(live).kind in RECREATED_KINDS:
        return _revision(live) != _revision(desired)
    return is_own and _is_headless(live) and not _is_headless(desired)  # an update keeps "None"
