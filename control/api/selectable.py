"""The fields that a field selector can use for each kind, and their values. The names are those of Kubernetes."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from knarr.control.api.formats.selectors import FieldSelector, SelectorError, parse_fields
from knarr.control.api.kind import Kind, load
from knarr.control.api.serialization.encode import to_json
from knarr.control.api.storage import claims
lazy from knarr.control.api.formats import jsonpath

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

Fields = Mapping[str, Callable[[Any], str]]
"""Maps each selectable field name to a function that reads the field from an object."""

COMMON: Fields = {
    "metadata.name": lambda obj: obj.metadata.name,
    "metadata.namespace": lambda obj: obj.metadata.namespace,
}


def _format_bool(value: bool) -> str:
    return "true" if value else "false"


def _involved_object_getter(name: str) -> Callable[[Any], str]:
    return lambda event: str(getattr(event.involvedObject, name))


POD: Fields = {
    "spec.nodeName": lambda pod: pod.spec.nodeName,
    "spec.restartPolicy": lambda pod: pod.spec.restartPolicy,
    "spec.schedulerName": lambda pod: pod.spec.schedulerName,
    "spec.serviceAccountName": lambda pod: pod.spec.serviceAccountName,
    "spec.hostNetwork": lambda pod: _format_bool(pod.spec.hostNetwork),
    "status.phase": lambda pod: pod.status.phase,
    "status.podIP": lambda pod: pod.status.podIP,
    "status.nominatedNodeName": lambda pod: pod.status.nominatedNodeName,
}
EVENT: Fields = {
    **{
        f"{member}.{name}": _involved_object_getter(name)
        for member in ("involvedObject", "regarding")  # the second is its name in events.k8s.io
        for name in ("kind", "namespace", "name", "uid", "apiVersion", "resourceVersion", "fieldPath")
    },
    "reason": lambda event: event.reason,
    "type": lambda event: event.type,
    "source": lambda event: event.source.component or event.reportingComponent,
    "reportingComponent": lambda event: event.reportingComponent,
    "reportingController": lambda event: event.reportingComponent,
}
NODE: Fields = {"spec.unschedulable": lambda node: _format_bool(node.spec.unschedulable)}
NAMESPACE: Fields = {"status.phase": lambda namespace: namespace.status.phase}
SECRET: Fields = {"type": lambda secret: secret.type}
SERVICE: Fields = {
    "spec.clusterIP": lambda service: service.spec.clusterIP,
    "spec.type": lambda service: service.spec.type,
}
REPLICATION_CONTROLLER: Fields = {"status.replicas": lambda rc: str(rc.status.replicas)}
REPLICA_SET: Fields = {"status.replicas": lambda rs: str(rs.status.replicas)}
CLAIM: Fields = {claims.NODE_FIELD: claims.selected_node}
VOLUME: Fields = {claims.NODE_FIELD: claims.node_of}
ATTACHMENT: Fields = {"spec.nodeName": lambda attachment: attachment.spec.nodeName}
CERTIFICATE_REQUEST: Fields = {"spec.signerName": lambda request: request.spec.signerName}
TRUST_BUNDLE: Fields = {"spec.signerName": lambda bundle: bundle.spec.signerName}
POD_CERTIFICATE_REQUEST: Fields = {
    **CERTIFICATE_REQUEST,
    "spec.podName": lambda request: request.spec.podName,
    "spec.nodeName": lambda request: request.spec.nodeName,
}
RESOURCE_SLICE: Fields = {
    "spec.nodeName": lambda resource_slice: resource_slice.spec.nodeName,
    "spec.driver": lambda resource_slice: resource_slice.spec.driver,
    "spec.pool.name": lambda resource_slice: resource_slice.spec.pool.name,
}
JOB: Fields = {"status.successful": lambda job: str(job.status.succeeded)}


def _selectable_fields(kind: Kind) -> Fields:
    """Return the fields that field selectors can use for a kind. For a custom kind, they are listed in the CRD."""
    if kind.custom is None:
        return {**COMMON, **(load(kind.fields) if kind.fields else {})}
    paths = (field.jsonPath for field in kind.custom.version.selectableFields)
    return {**COMMON, **{path.removeprefix("."): _path_getter(path) for path in paths}}


def _path_getter(path: str) -> Callable[[Any], str]:
    def value(obj: ApiObject) -> str:
        try:
            return jsonpath.show(jsonpath.find(path, to_json(obj))[0])
        except jsonpath.JSONPathError, IndexError:
            return ""

    return value


def parse_for(kind: Kind, text: str) -> FieldSelector:
    """Parse a field selector for a kind. Raises SelectorError for a field that the kind does not support."""
    selector = parse_fields(text)
    known = _selectable_fields(kind)
    for name, _, _ in selector.terms:
        if name not in known:
            raise SelectorError(_unknown_field_error(kind, name))
    return selector


def _unknown_field_error(kind: Kind, name: str) -> str:
    """Return Kubernetes' error message for an unsupported field selector. The wording depends on the kind."""
    if kind.native == "Job":
        return f'field label "{name}" not supported for Job'
    plain = ("ReplicaSet", "VolumeAttachment", "PersistentVolume", "PersistentVolumeClaim")
    if kind.custom or (kind.fields and kind.native not in plain):
        return f"field label not supported: {name}"
    return f'"{name}" is not a known field selector: only "metadata.name", "metadata.namespace"'


def matches(kind: Kind, selector: FieldSelector, obj: ApiObject) -> bool:
    """Whether ``obj`` matches ``selector``."""
    known = _selectable_fields(kind)
    return all((known[name](obj) == value) is equal for name, equal, value in selector.terms)
