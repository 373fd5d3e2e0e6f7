"""Normalize objects of any kind in place, as the Kubernetes API server does.

Resource quantities are rounded up to thousandths, and fields behind disabled feature gates are dropped. An update skips
any normalization that was not applied to the stored object, because applying it now could alter immutable fields or
start a rollout.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from typing import Any

from knarr.control.api.formats import quantity
from knarr.control.api.meta import ApiObject

FEATURE_GATES = {
    "AtomicWriteVolumeUserFields": (
        "ConfigMapVolumeSource.defaultUser DownwardAPIVolumeSource.defaultUser ProjectedVolumeSource.defaultUser "
        "SecretVolumeSource.defaultUser ClusterTrustBundleProjection.user DownwardAPIVolumeFile.user KeyToPath.user "
        "PodCertificateProjection.user ServiceAccountTokenProjection.user"
    ),
    "CSIVolumeHealth": "CSINodeStatus.storageHealth PersistentVolumeClaimStatus.healthStatus PodStatus.volumeHealth",
    "ContainerStopSignals": "Lifecycle.stopSignal",
    "CoordinatedLeaderElection": "LeaseSpec.strategy LeaseSpec.preferredHolder",
    "DRADerivedAttributes": "DeviceSubRequest.derivedAttributes ExactDeviceRequest.derivedAttributes",
    "DRADeviceCompatibilityGroups": "DeviceCounterConsumption.compatibilityGroups",
    "DRAListTypeAttributes": " ".join(f"DeviceAttribute.{name}" for name in ("ints", "bools", "strings", "versions")),
    "DRANodeAllocatableResources": (
        "Device.nodeAllocatableResourceMappings Device.nodeAllocatableResources "
        "PodStatus.nodeAllocatableResourceClaimStatuses"
    ),
    "DRAOptionalNodeOperations": (
        "DeviceRequestAllocationResult.skipNodeOperations ResourceSliceSpec.skipNodeOperations"
    ),
    "DRAPartitionableDevicesType": "ResourceSliceSpec.partitionTypeAttribute",
    "DynamicKubeletConfig": "NodeSpec.configSource NodeStatus.config",
    "EmptyDirVolumeMode": "EmptyDirVolumeSource.mode",
    "EvictionRequestAPI": "PodSpec.evictionResponders",
    "GRPCContainerProbeTLS": "GRPCAction.mode",
    "GenericWorkload": "PodSpec.schedulingGroup",
    "H2CContainerProbe": "HTTPGetAction.protocol",
    "ImageVolumeWithDigest": "VolumeMountStatus.volumeStatus",
    "InPlacePodVerticalScalingSchedulerPreemption": "NodeSpec.podPreemptionPolicy",
    "VolumeBindMountOptions": "VolumeMount.bindMountOptions",
    "WorkloadWithJob": "JobSpec.scheduling",
    # This gate drops fields only for certain values. See _drop_data_sources.
    "CrossNamespaceVolumeDataSource": "",
}
"""The feature gates that Kubernetes disables by default, and the fields that each gate controls."""
DATA_SOURCES = (("", "PersistentVolumeClaim"), ("snapshot.storage.k8s.io", "VolumeSnapshot"))
"""The groups and kinds that a claim's ``dataSource`` can name without a ``dataSourceRef``."""

Change = tuple[str, Callable[[], None]]
"""A pending normalization, as a pair of its name and a function that applies it."""
Finder = Callable[[Any, str], Iterator[Change]]
"""A function that takes a message and a field name, and yields the changes needed to normalize that field."""


def normalize(new: ApiObject, old: ApiObject | None, disabled_gates: frozenset[str]) -> None:
    """Normalize ``new`` in place, skipping any normalization that was not applied to the stored object ``old``."""
    changes = [*_search(new, disabled_gates)]
    exempt = dict(_search(old, disabled_gates)) if changes and old is not None else {}
    for name, change in changes:
        if name not in exempt:
            change()


def _search(message: Any, gates: frozenset[str]) -> Iterator[Change]:
    for name, finder, descends, has_presence in _plan(message.DESCRIPTOR, gates):
        if not (message.HasField(name) if has_presence else getattr(message, name)):
            continue
        if finder is not None:
            yield from finder(message, name)
        if descends:
            value = getattr(message, name)
            items = [value] if has_presence else value.values() if isinstance(value, Mapping) else value
            for item in items:
                yield from _search(item, gates)


@cache
def _plan(descriptor: Any, gates: frozenset[str]) -> list[tuple[str, Finder | None, bool, bool]]:
    """Return the fields of a message type that may need normalizing, either directly or in a nested message."""
    steps = [
        (field.name, _finder(field, gates), _can_change_below(field, gates), field.has_presence)
        for field in descriptor.fields
    ]
    return [step for step in steps if step[1] or step[2]]


def _can_change_below(field: Any, gates: frozenset[str]) -> bool:
    inner = field.message_type
    return inner is not None and inner.name != "JSONSchemaProps" and bool(_plan(inner, gates))  # that type is recursive


@cache
def _gated_fields(gates: frozenset[str]) -> frozenset[str]:
    return frozenset(name for gate in gates for name in FEATURE_GATES[gate].split())


def _finder(field: Any, gates: frozenset[str]) -> Finder | None:
    name = f"{field.containing_type.name}.{field.name}"
    inner = field.message_type
    if name in _gated_fields(gates) or name == "Endpoint.deprecatedTopology":
        return _drop
    if name == "EnvVarSource.fileKeyRef":
        return _default_optional
    if name == "PersistentVolumeClaim.spec" and "CrossNamespaceVolumeDataSource" in gates:
        return _drop_data_sources
    if inner is not None and inner.GetOptions().map_entry and ".core." in field.full_name:
        values = inner.fields_by_name["value"].message_type
        return _round_up if values is not None and values.name == "Quantity" else None
    return None


def _drop(message: Any, name: str) -> Iterator[Change]:
    yield name, partial(message.ClearField, name)


def _default_optional(source: Any, name: str) -> Iterator[Change]:
    if not source.fileKeyRef.HasField("optional"):
        yield name, partial(setattr, source.fileKeyRef, "optional", False)


def _drop_data_sources(claim: Any, name: str) -> Iterator[Change]:
    spec = claim.spec
    if claim.metadata.uid or not claim.metadata.namespace:  # an update, or a template of a StatefulSet
        return
    if spec.dataSourceRef.namespace:
        yield from _drop(spec, "dataSourceRef")
    is_alone = spec.HasField("dataSource") and (spec.dataSourceRef.namespace or not spec.HasField("dataSourceRef"))
    if is_alone and (spec.dataSource.apiGroup, spec.dataSource.kind) not in DATA_SOURCES:
        yield from _drop(spec, "dataSource")


def _round_up(message: Any, name: str) -> Iterator[Change]:
    amounts = getattr(message, name)
    for resource in amounts:
        amount = amounts[resource]
        if amount.string.endswith(("u", "n")):
            with suppress(quantity.QuantityError):  # validation reports it
                yield (
                    "rounding",
                    partial(setattr, amount, "string", quantity.format_milli(quantity.milli(amount.string))),
                )
