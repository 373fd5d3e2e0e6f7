"""Set the server-owned fields of an object before it is stored. Objects are changed in place.

Clients may write the spec and most of the metadata. The status can be written only through the status subresource.
Source: apiserver, registry/rest/{create,update}.go and each kind's strategy.
"""

import uuid
from collections.abc import Callable, Iterable, Mapping
from operator import attrgetter
from typing import Any

from knarr.control.api.admission.normalization import DATA_SOURCES
from knarr.control.api.defaults import set_defaults
from knarr.control.api.formats import times
from knarr.control.api.kind import Kind, load
from knarr.control.api.meta import ApiObject, copy_of, equal, set_condition
from knarr.control.api.pods.apparmor import annotated_profile
from knarr.control.api.pods.label_keys import merge_label_keys
from knarr.control.api.pods.pod_level import default_pod_level
from knarr.control.api.pods.qos import qos_class
from knarr.control.apiserver.admission import custom_strategy
from knarr.formats.units import is_number
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.core_v1_pb2 import Namespace
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta, Time
from knarr.protos.k8s.networking_v1_pb2 import ServiceCIDR
from knarr.protos.k8s.resource_v1_pb2 import DeviceTaintRule

NAMESPACE_FINALIZER = "kubernetes"
IDENTITY = (
    "uid",
    "generation",
    "generateName",
    "selfLink",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
)
"""Metadata that only the server writes."""
STATUS_METADATA = ("annotations", "labels", "finalizers", "ownerReferences")
"""Metadata that a status update also changes, for built-in kinds."""
PRESERVED_METADATA = {"Deployment": "labels", "Pod": "ownerReferences"}
"""For each of these kinds, the metadata field that a status update may not change."""


DEPLOYMENT_REVISION = "deployment.kubernetes.io/revision"
TEMPLATE_GENERATION = "deprecated.daemonset.template.generation"

JOB_PREFIX = "batch.kubernetes.io/"
"""The prefix of the labels on a Job's pods. Unprefixed labels are also set for older clients."""

WITHOUT_GENERATION = frozenset(
    [
        "APIService",
        "CSIDriver",
        "CSINode",
        "CertificateSigningRequest",
        "ClusterTrustBundle",
        "IPAddress",
        "Lease",
        "LimitRange",
        "Namespace",
        "Node",
        "PersistentVolume",
        "PersistentVolumeClaim",
        "PodCertificateRequest",
        "ResourceClaim",
        "ResourceClaimTemplate",
        "ResourceQuota",
        "Service",
        "ServiceCIDR",
        "StorageVersionMigration",
        "VolumeAttachment",
    ]
)
"""Kinds whose ``metadata.generation`` starts at 0. Except for CSIDriver, spec changes do not increment it."""
WITH_GENERATION = {
    "EndpointSlice": ("addressType", "endpoints", "ports", "metadata.labels"),
    "MutatingWebhookConfiguration": ("Webhooks",),
    "PodTemplate": ("template",),
    "PriorityClass": (),
    "ValidatingWebhookConfiguration": ("Webhooks",),
}
"""For kinds that have no spec, the fields whose changes increment ``metadata.generation``."""

TYPE_SPECIFIC_FIELDS = {
    "externalTrafficPolicy": ("NodePort", "LoadBalancer"),
    "internalTrafficPolicy": ("ClusterIP", "NodePort", "LoadBalancer"),
    "allocateLoadBalancerNodePorts": ("LoadBalancer",),
    "loadBalancerClass": ("LoadBalancer",),
}
"""Maps a Service field to the Service types that support it."""

NAME_ALPHABET = "bcdfghjklmnpqrstvwxz2456789"
SUFFIX_LENGTH, NAME_MAX = 5, 63


def clear_system_fields(meta: ObjectMeta) -> None:
    """Drop the metadata that a client may not choose for a new object."""
    for name in ("uid", "creationTimestamp", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"):
        meta.ClearField(name)


def prepare_create(kind: Kind, obj: Any, now: Time) -> None:
    """Set the UID, creation time and generation of a new object, and clear its status.

    A Node keeps its status, because the kubelet reports the status when it registers the Node.
    """
    meta: ObjectMeta = obj.metadata
    clear_system_fields(meta)
    meta.ClearField("resourceVersion")
    _drop_duplicate_owners(meta)
    meta.uid = str(uuid.uuid4())
    meta.creationTimestamp.CopyFrom(now)
    if kind.custom:
        return custom_strategy.prepare_create(kind, obj)
    meta.ClearField("generation")
    if _has_generation(kind, obj):
        meta.generation = 1
    if "status" in kind.subresources and kind.native != "Node":
        obj.ClearField("status")
    load(kind.on_create)(obj)


def prepare(kind: Kind, new: Any, old: Any, subresource: str, now: Time) -> None:
    """Undo the changes that are not allowed through ``subresource``, and set defaults.

    An empty subresource means the main resource.
    """
    if subresource == "status":
        prepare_status_update(kind, new, old)
        load(kind.on_status)(new, old, now)
    elif subresource == "finalize":
        prepare_finalize_update(new, old)
    elif subresource == "approval":
        prepare_approval_update(kind, new, old)
    elif subresource == "ephemeralcontainers":
        prepare_ephemeral_update(new, old)
        set_defaults(new, kind)
    elif subresource == "resize":
        set_defaults(new, kind)
        prepare_resize_update(new, old)
    elif subresource != "binding":
        set_defaults(new, kind)  # first, so that a field omitted from a manifest does not count as a change
        prepare_update(kind, new, old)


def prepare_update(kind: Kind, new: Any, old: Any) -> None:
    """Undo changes to fields that a normal update may not modify, and increment the generation if the spec changed."""
    _keep_identity(new.metadata, old.metadata)
    _drop_duplicate_owners(new.metadata)
    if kind.custom:
        return custom_strategy.prepare_update(kind, new, old)
    if "status" in kind.subresources:
        new.ClearField("status")
        if old.HasField("status"):
            new.status.CopyFrom(old.status)
    load(kind.on_update)(new, old)
    if _is_new_generation(kind, new, old):
        new.metadata.generation = old.metadata.generation + 1


def _is_new_generation(kind: Kind, new: Any, old: Any) -> bool:
    if kind.native in WITH_GENERATION:
        return any(get(new) != get(old) for get in map(attrgetter, WITH_GENERATION[kind.native]))
    if kind.native == "Deployment" and _inherited_annotations(new) != _inherited_annotations(old):
        return True
    return (_has_generation(kind, new) or kind.native == "CSIDriver") and not equal(new.spec, old.spec)


def _inherited_annotations(deployment: apps.Deployment) -> dict[str, str]:
    """Return the annotations that a Deployment's ReplicaSets inherit, which excludes the revision annotation."""
    return {key: value for key, value in deployment.metadata.annotations.items() if key != DEPLOYMENT_REVISION}


def _drop_duplicate_owners(meta: ObjectMeta) -> None:
    if len(meta.ownerReferences) > 1:
        unique = {owner.SerializeToString(): copy_of(owner) for owner in meta.ownerReferences}
        del meta.ownerReferences[:]
        meta.ownerReferences.extend(unique.values())


def prepare_status_update(kind: Kind, new: Any, old: Any) -> None:
    """Discard all changes except those to the status and to the metadata that a status update may change."""
    if kind.custom:
        return custom_strategy.prepare_status_update(kind, new, old)
    sent = copy_of(new)
    new.CopyFrom(old)
    new.metadata.resourceVersion = sent.metadata.resourceVersion
    new.status.CopyFrom(sent.status)
    preserved = PRESERVED_METADATA.get(kind.native)
    copy_metadata(new.metadata, sent.metadata, [name for name in STATUS_METADATA if name != preserved])


def copy_metadata(new: ObjectMeta, source: ObjectMeta, fields: Iterable[str] = STATUS_METADATA) -> None:
    """Copy these metadata fields from ``source`` to ``new``."""
    for name in fields:
        new.ClearField(name)
        values = getattr(source, name)
        (getattr(new, name).update if isinstance(values, Mapping) else getattr(new, name).extend)(values)


def keep_metadata(new: Any, old: Any, now: Time) -> None:
    """Discard any changes that a status update makes to the labels, annotations, finalizers and owner references."""
    copy_metadata(new.metadata, old.metadata)


def prepare_finalize_update(new: Namespace, old: Namespace) -> None:
    """Discard all changes to a Namespace except changes to ``spec``."""
    sent = copy_of(new)
    new.CopyFrom(old)
    new.spec.CopyFrom(sent.spec)
    new.metadata.resourceVersion = sent.metadata.resourceVersion


def prepare_approval_update(kind: Kind, new: CertificateSigningRequest, old: CertificateSigningRequest) -> None:
    """Treat the approval of a CSR as a status update that may not change the certificate."""
    prepare_status_update(kind, new, old)
    new.status.ClearField("certificate")
    if old.status.certificate:
        new.status.certificate = old.status.certificate


def prepare_ephemeral_update(new: core.Pod, old: core.Pod) -> None:
    """Discard all changes to a pod except changes to ``spec.ephemeralContainers``."""
    added = [*new.spec.ephemeralContainers]
    version = new.metadata.resourceVersion
    new.CopyFrom(old)
    del new.spec.ephemeralContainers[:]
    new.spec.ephemeralContainers.extend(added)
    new.metadata.resourceVersion = version
    new.metadata.generation = old.metadata.generation + (new.spec != old.spec)


def prepare_resize_update(new: core.Pod, old: core.Pod) -> None:
    """Discard all changes to a pod except changes to resources and resize policies.

    If the container names differ, the requested spec is kept so that validation rejects it.
    """
    sent: core.Pod = copy_of(new)
    new.CopyFrom(old)
    new.metadata.resourceVersion = sent.metadata.resourceVersion
    if sent.spec.HasField("resources"):
        new.spec.resources.CopyFrom(sent.spec.resources)
    for requested, existing in (
        (sent.spec.initContainers, new.spec.initContainers),
        (sent.spec.containers, new.spec.containers),
    ):
        if [container.name for container in requested] != [container.name for container in existing]:
            new.spec.CopyFrom(sent.spec)  # validation refuses it
            return
        for container, result in zip(requested, existing, strict=True):
            result.resources.CopyFrom(container.resources)
            del result.resizePolicy[:]
            result.resizePolicy.extend(container.resizePolicy)
    if qos_class(_with_pod_level(old)) == qos_class(old):  # releases up to 0.9 derived no pod-level limits
        default_pod_level(new)
    new.metadata.generation = old.metadata.generation + (not equal(new.spec, old.spec))


def _with_pod_level(pod: core.Pod) -> core.Pod:
    completed: core.Pod = copy_of(pod)
    default_pod_level(completed)
    return completed


def _keep_identity(new: ObjectMeta, old: ObjectMeta) -> None:
    identity = ObjectMeta()
    identity.CopyFrom(old)
    for field in ObjectMeta.DESCRIPTOR.fields:
        if field.name not in IDENTITY:
            identity.ClearField(field.name)
    for name in IDENTITY:
        if not name.startswith("deletion") or old.HasField("deletionTimestamp"):  # otherwise validation refuses it
            new.ClearField(name)
    new.MergeFrom(identity)


def _has_generation(kind: Kind, obj: ApiObject) -> bool:
    return kind.native in WITH_GENERATION or (_has(obj, "spec") and kind.native not in WITHOUT_GENERATION)


def _has(obj: ApiObject, field: str) -> bool:
    return field in obj.DESCRIPTOR.fields_by_name


# -- kinds -------------------------------------------------------------------------------------------------------


def create_pod(pod: core.Pod) -> None:
    """Set a new pod's initial status, and the fields that are derived from its labels and annotations."""
    pod.status.phase = "Pending"
    default_pod_level(pod)
    pod.status.qosClass = qos_class(pod)
    if pod.spec.schedulingGates:
        message = "Scheduling is blocked due to non-empty scheduling gates"
        created = pod.metadata.creationTimestamp
        pod.status.conditions.add(
            type="PodScheduled", status="False", reason="SchedulingGated", message=message, lastTransitionTime=created
        )
    merge_label_keys(pod)
    for container in (*pod.spec.initContainers, *pod.spec.containers) if pod.metadata.annotations else ():
        profile = annotated_profile(pod.metadata.annotations, container.name)
        is_implied = (
            container.securityContext.HasField("appArmorProfile") or profile == pod.spec.securityContext.appArmorProfile
        )
        if profile is not None and not is_implied and pod.spec.os.name != "windows":
            container.securityContext.appArmorProfile.CopyFrom(profile)


def create_limit_range(limits: core.LimitRange) -> None:
    """Use the UID as the name of a LimitRange that was created without a name."""
    limits.metadata.name = limits.metadata.name or limits.metadata.uid


def trim_secret_references(account: core.ServiceAccount, old: core.ServiceAccount | None = None) -> None:
    """Keep only the names of a service account's secrets, which are always in its own namespace."""
    for secret in account.secrets:
        secret.CopyFrom(core.ObjectReference(name=secret.name or None))


def create_namespace(namespace: core.Namespace) -> None:
    """Mark a new namespace as Active and add the ``kubernetes`` finalizer."""
    namespace.status.phase = "Active"
    if NAMESPACE_FINALIZER not in namespace.spec.finalizers:
        namespace.spec.finalizers.append(NAMESPACE_FINALIZER)


def update_namespace(new: core.Namespace, old: core.Namespace) -> None:
    """Discard changes to a namespace's spec."""
    new.spec.CopyFrom(old.spec)


def update_pod(new: core.Pod, old: core.Pod) -> None:
    """Keep a pod's QoS class. Also keep its priority, preemption policy and resources if the update omits them."""
    new.status.qosClass = old.status.qosClass
    if old.spec.HasField("resources") and not new.spec.HasField("resources"):
        new.spec.resources.CopyFrom(old.spec.resources)
    for name in ("priority", "preemptionPolicy"):
        if old.spec.HasField(name) and not new.spec.HasField(name):
            setattr(new.spec, name, getattr(old.spec, name))


def update_pod_status(new: core.Pod, old: core.Pod, now: Time) -> None:
    """Complete a pod's status: restore fields that older clients omit, and make ``podIP`` the first of ``podIPs``."""
    status = new.status
    status.qosClass = status.qosClass or old.status.qosClass
    for name in ("resourceClaimStatuses", "nodeAllocatableResourceClaimStatuses"):
        if not getattr(status, name):
            getattr(status, name).extend(getattr(old.status, name))
    if old.status.HasField("extendedResourceClaimStatus") and not status.HasField("extendedResourceClaimStatus"):
        status.extendedResourceClaimStatus.CopyFrom(old.status.extendedResourceClaimStatus)
    if status.podIP and (not status.podIPs or status.podIPs[0].ip != status.podIP):
        del status.podIPs[:]
        status.podIPs.add(ip=status.podIP)
    elif status.podIPs:
        status.podIP = status.podIPs[0].ip


def update_node_status(new: core.Node, old: core.Node, now: Time) -> None:
    """Default ``allocatable`` to ``capacity``."""
    if not new.status.allocatable:
        for name, amount in new.status.capacity.items():
            new.status.allocatable[name].CopyFrom(amount)


def update_service_status(new: core.Service, old: core.Service, now: Time) -> None:
    """Default the ``ipMode`` of load balancer addresses to VIP: connections keep the address as their destination."""
    if new.spec.type == "LoadBalancer":
        for entry in new.status.loadBalancer.ingress:
            if entry.ip and not entry.HasField("ipMode"):
                entry.ipMode = "VIP"


def create_definition(definition: CustomResourceDefinition) -> None:
    """Record the storage version of a new CRD in ``status.storedVersions``."""
    definition.status.storedVersions.extend(version.name for version in definition.spec.versions if version.storage)


def update_definition(new: CustomResourceDefinition, old: CustomResourceDefinition) -> None:
    """Add the storage version of an updated CRD to ``status.storedVersions``."""
    stored = new.status.storedVersions
    stored.extend(version.name for version in new.spec.versions if version.storage and version.name not in stored)


def create_range(range_: ServiceCIDR) -> None:
    """Mark a new ServiceCIDR as ready immediately."""
    message = "services get addresses of this range"
    set_condition(range_.status.conditions, "Ready", "True", "InUse", message)


def create_job(job: batch.Job) -> None:
    """Generate a Job's pod labels and selector from its name and UID, unless ``manualSelector`` is set."""
    if job.spec.manualSelector:
        return
    labels = job.spec.template.metadata.labels
    for prefix in (JOB_PREFIX, ""):
        labels.setdefault(f"{prefix}job-name", job.metadata.name)
        labels.setdefault(f"{prefix}controller-uid", job.metadata.uid)
    job.spec.selector.matchLabels.setdefault(f"{JOB_PREFIX}controller-uid", job.metadata.uid)


def create_daemon_set(daemons: apps.DaemonSet) -> None:
    """Initialize the template generation annotation of a new DaemonSet."""
    generation = daemons.metadata.annotations.get(TEMPLATE_GENERATION, "")
    if not is_number(generation) or not int(generation):
        daemons.metadata.annotations[TEMPLATE_GENERATION] = "1"


def update_daemon_set(new: apps.DaemonSet, old: apps.DaemonSet) -> None:
    """Increment the template generation annotation if the pod template changed. Older clients read this annotation."""
    before = old.metadata.annotations.get(TEMPLATE_GENERATION, "")
    count = int(before) if is_number(before) else 1
    is_changed = not equal(new.spec.template, old.spec.template)
    new.metadata.annotations[TEMPLATE_GENERATION] = str(count + is_changed)


def update_service(new: core.Service, old: core.Service) -> None:
    """When a Service changes type, clear leftover fields that the new type does not support."""
    type_ = new.spec.type or "ClusterIP"
    for name, types in TYPE_SPECIFIC_FIELDS.items():
        if name == "externalTrafficPolicy" and new.spec.externalIPs:
            continue  # reachable from outside whatever its type
        if old.spec.type in types and type_ not in types and getattr(new.spec, name) == getattr(old.spec, name):
            new.spec.ClearField(name)
    if type_ != "LoadBalancer":
        new.status.ClearField("loadBalancer")


def update_certificate_request(new: CertificateSigningRequest, old: CertificateSigningRequest) -> None:
    """Discard changes to a CertificateSigningRequest's spec, which is immutable."""
    new.spec.CopyFrom(old.spec)


def create_volume(volume: core.PersistentVolume) -> None:
    """Set the phase of a new PersistentVolume to Pending."""
    volume.status.phase = "Pending"
    volume.status.lastPhaseTransitionTime.CopyFrom(volume.metadata.creationTimestamp)


def update_volume_status(new: core.PersistentVolume, old: core.PersistentVolume, now: Time) -> None:
    """Record the time of a phase change, unless the client supplied a time."""
    new.status.phase = new.status.phase or "Pending"
    if old.status.HasField("lastPhaseTransitionTime") and not new.status.HasField("lastPhaseTransitionTime"):
        new.status.lastPhaseTransitionTime.CopyFrom(old.status.lastPhaseTransitionTime)
    if new.status.phase != old.status.phase and not _has_other_time(new.status, old.status):
        new.status.lastPhaseTransitionTime.CopyFrom(now)


def _has_other_time(new: core.PersistentVolumeStatus, old: core.PersistentVolumeStatus) -> bool:
    return new.HasField("lastPhaseTransitionTime") and new.lastPhaseTransitionTime != old.lastPhaseTransitionTime


def create_claim(claim: core.PersistentVolumeClaim) -> None:
    """Set the phase of a new claim to Pending, and synchronize its two data source fields."""
    claim.status.phase = "Pending"
    _sync_data_source(claim.spec)


def update_claim(new: core.PersistentVolumeClaim, old: core.PersistentVolumeClaim) -> None:
    """Normalize the data source fields of an updated claim, so that reapplying its manifest changes nothing."""
    spec = new.spec
    if not old.spec.HasField("dataSourceRef"):  # Kubernetes and earlier releases drop these sources on creation
        if spec.dataSourceRef.namespace:
            spec.ClearField("dataSourceRef")
        if not spec.HasField("dataSourceRef") and (spec.dataSource.apiGroup, spec.dataSource.kind) not in DATA_SOURCES:
            spec.ClearField("dataSource")
    _sync_data_source(spec)


def update_claim_status(new: core.PersistentVolumeClaim, old: core.PersistentVolumeClaim, now: Time) -> None:
    """Default a claim's phase to Pending."""
    new.status.phase = new.status.phase or "Pending"


def update_resource_claim_status(new: Any, old: Any, now: Time) -> None:
    """Remove the status entries of the devices that the update deallocates."""
    after, before = (
        {(item.driver, item.pool, item.device) for item in claim.status.allocation.devices.results}
        for claim in (new, old)
    )
    for device in [*new.status.devices]:
        if (device.driver, device.pool, device.device) in before - after:
            new.status.devices.remove(device)


def update_taint_rule(new: DeviceTaintRule, old: DeviceTaintRule) -> None:
    """Set a taint's ``timeAdded`` to now if its effect changes, unless the client has also changed ``timeAdded``."""
    if new.spec.taint.effect != old.spec.taint.effect and new.spec.taint.timeAdded == old.spec.taint.timeAdded:
        new.spec.taint.timeAdded.CopyFrom(times.now())


def _sync_data_source(spec: core.PersistentVolumeClaimSpec) -> None:
    """If only one of ``dataSource`` and ``dataSourceRef`` is set, copy it to the other."""
    # Unsupported sources are kept, because the claim would otherwise get an empty volume.
    if spec.dataSourceRef.namespace:
        return
    for one, other in ((spec.dataSource, "dataSourceRef"), (spec.dataSourceRef, "dataSource")):
        if one.ListFields() and not spec.HasField(other):
            getattr(spec, other).ParseFromString(one.SerializeToString())


def generated_name(prefix: str, choose: Callable[[str], str]) -> str:
    """Return ``prefix`` plus five characters picked by ``choose``.

    The prefix is truncated to fit 63 characters in total.
    """
    suffix = "".join(choose(NAME_ALPHABET) for _ in range(SUFFIX_LENGTH))
    return prefix[: NAME_MAX - SUFFIX_LENGTH] + suffix
