"""Validation of references to objects, fields of a pod, resources of containers, and keys of ConfigMaps and Secrets."""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.formats import quantity
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.k8s.autoscaling_v2_pb2 import CrossVersionObjectReference
    from knarr.protos.k8s.networking_v1_pb2 import IngressClassParametersReference

IN_VOLUMES = ("metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid")
IN_ENV = (
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
)
CONVERTIBLE = {*IN_VOLUMES, *IN_ENV, "spec.restartPolicy", "spec.schedulerName", "status.phase", "spec.host"}
"""All pod field paths that Kubernetes recognizes, including paths that the downward API does not allow."""
AMOUNTS = tuple(f"{side}.{name}" for side in ("limits", "requests") for name in ("cpu", "ephemeral-storage", "memory"))
SUBSCRIPT = re.compile(r"(?>(.+?)\[')(.*)'\]")
SOURCES = ("fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef")
UNITS = ("1", *(f"1{unit}" for unit in ("k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei")))
DIVISORS = {
    "cpu": (("1m", "1"), "values 1m and 1", "cpu"),
    "memory": (UNITS, f"values {', '.join(UNITS)}", "memory"),
    "ephemeral-storage": (UNITS, f"values {', '.join(UNITS)}", "local ephemeral storage"),
    "hugepages": (UNITS, f"values {', '.join(UNITS)}", "hugepages"),
}
"""Maps a resource to its allowed divisors, followed by two text fragments for the error message."""


def validate_object_reference(
    reference: CrossVersionObjectReference | core.TypedLocalObjectReference | IngressClassParametersReference,
    path: str,
    errors: FieldErrors,
) -> None:
    """Check that an object reference has a valid kind and name."""
    for name in ("kind", "name"):
        value = getattr(reference, name)
        if not value:
            errors.required(f"{path}.{name}")
        else:
            errors.invalid_for_each(f"{path}.{name}", value, names.path_segment(value))


def validate_value_from(variable: core.EnvVar, path: str, errors: FieldErrors) -> None:
    """Check that an environment variable's ``valueFrom`` has exactly one valid source, and that ``value`` is empty."""
    source = variable.valueFrom
    at = f"{path}.valueFrom"
    if source.HasField("fieldRef"):
        validate_field_ref(source.fieldRef, f"{at}.fieldRef", IN_ENV, errors)
    if source.HasField("resourceFieldRef"):
        validate_resource_ref(source.resourceFieldRef, f"{at}.resourceFieldRef", errors)
    for name in ("configMapKeyRef", "secretKeyRef"):
        if source.HasField(name):
            _validate_key(getattr(source, name), f"{at}.{name}", errors)
    if source.HasField("fileKeyRef"):
        _validate_file_key(source.fileKeyRef, f"{at}.fileKeyRef", errors)
    source_count = sum(source.HasField(name) for name in SOURCES)
    if not source_count:
        known = ", ".join(f"`{name}`" for name in SOURCES[:-1])
        errors.invalid(at, "", f"must specify one of: {known} or `{SOURCES[-1]}`")
    elif variable.value:
        errors.invalid(at, "", "may not be specified when `value` is not empty")
    elif source_count > 1:
        errors.invalid(at, "", "may not have more than one field specified at a time")


def _validate_key(ref: core.ConfigMapKeySelector | core.SecretKeySelector, path: str, errors: FieldErrors) -> None:
    name = ref.localObjectReference.name
    errors.invalid_for_each(f"{path}.name", name, names.dns_subdomain(name))
    if not ref.key:
        errors.required(f"{path}.key")
    else:
        errors.invalid_for_each(f"{path}.key", ref.key, names.config_key(ref.key))


def _validate_file_key(ref: core.FileKeySelector, path: str, errors: FieldErrors) -> None:
    for name, rule in (("key", names.env_name), ("volumeName", names.dns_label), ("path", names.no_backsteps)):
        value = getattr(ref, name)
        if not value:
            errors.required(f"{path}.{name}")
        else:
            errors.invalid_for_each(f"{path}.{name}", value, rule(value))


def validate_env_volumes(
    env: Sequence[core.EnvVar], volumes: Sequence[core.Volume], path: str, errors: FieldErrors
) -> None:
    """Check that each ``fileKeyRef`` refers to an emptyDir volume of the pod."""
    for index, variable in enumerate(env):
        if not variable.valueFrom.HasField("fileKeyRef"):
            continue
        at = f"{path}[{index}].valueFrom.fileKeyRef.volumeName"
        name = variable.valueFrom.fileKeyRef.volumeName
        source = next((volume.volumeSource for volume in volumes if volume.name == name), None)
        if source is None:
            errors.not_found(at, name)
        elif not source.HasField("emptyDir"):
            errors.invalid(at, name, "referenced volume must be of type emptyDir")


def validate_field_ref(ref: core.ObjectFieldSelector, path: str, known: Sequence[str], errors: FieldErrors) -> None:
    """Check that a ``fieldRef`` selects a field in ``known``, or a single label or annotation."""
    if not ref.fieldPath:
        errors.required(f"{path}.fieldPath")
        return
    subscript = SUBSCRIPT.fullmatch(ref.fieldPath)
    field = subscript[1] if subscript else ref.fieldPath
    if ref.apiVersion not in ("", "v1"):
        message = f"error converting fieldPath: unsupported pod version: {ref.apiVersion}"
        errors.invalid(f"{path}.fieldPath", ref.fieldPath, message)
    elif field not in CONVERTIBLE or (subscript and field not in ("metadata.annotations", "metadata.labels")):
        message = "field label does not support subscript" if subscript else "field label not supported"
        errors.invalid(f"{path}.fieldPath", ref.fieldPath, f"error converting fieldPath: {message}: {ref.fieldPath}")
    elif subscript:
        key = subscript[2].lower() if field == "metadata.annotations" else subscript[2]
        errors.invalid_for_each(path, key, names.qualified(key))
    elif field not in known:
        errors.not_supported(f"{path}.fieldPath", field, known)


def validate_resource_ref(
    ref: core.ResourceFieldSelector, path: str, errors: FieldErrors, needs_container: bool = False
) -> None:
    """Check that a ``resourceFieldRef`` selects a container's limit or request, with a supported divisor."""
    side, _, resource = ref.resource.partition(".")
    is_pages = side in ("limits", "requests") and resource.startswith("hugepages-")
    if needs_container and not ref.containerName:
        errors.required(f"{path}.containerName")
    elif not ref.resource:
        errors.required(f"{path}.resource")
    elif ref.resource not in AMOUNTS and not is_pages:
        errors.not_supported(f"{path}.resource", ref.resource, AMOUNTS)
    units = DIVISORS.get("hugepages" if is_pages else resource)
    if units and quantity.parse(ref.divisor.string or "0") and ref.divisor.string not in units[0]:
        message = f"only divisor's {units[1]} are supported with the {units[2]} resource"
        errors.invalid(f"{path}.divisor", ref.resource, message)
