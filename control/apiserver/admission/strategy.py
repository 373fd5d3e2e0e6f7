"""The fields that the server sets in an object before it is stored. Pure: objects change in place, the time is passed
in.

Clients own spec and metadata, except what identifies the object; ``status`` belongs to the status subresource. Source:
apiserver, registry/rest/{create,update}.go and each kind's strategy.
"""

import uuid
from collections.abc import Callable, Iterable, Mapping
from operator import attrgetter
from typing import Any

from knarr.control.api.admission.normalization import DATA_SOURCES
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kind import Kind, load
from knarr.control.api.meta import ApiObject, copy_of, equal, set_condition
from knarr.control.api.pods.apparmor import annotated_profile
from knarr.control.api.pods.label_keys import merge_label_keys
from knarr.control.api.pods.qos import qos_class
from knarr.control.apiserver.admission import custom_strategy
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.core_v1_pb2 import Namespace
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta, Time
from knarr.protos.k8s.networking_v1_pb2 import ServiceCIDR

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
"""Exceptions: metadata that status updates of these kinds do not change."""


DEPLOYMENT_REVISION = "deployment.kubernetes.io/revision"
TEMPLATE_GENERATION = "deprecated.daemonset.template.generation"

JOB_PREFIX = "batch.kubernetes.io/"
"""Prefix of the labels on a job's pods. They are also set without it, as older clients expect them."""

WITHOUT_GENERATION = frozenset(
    [
        "APIService",
        "CSIDriver",
        "CSINode",
        "CertificateSigningRequest",
        "HorizontalPodAutoscaler",
        "IPAddress",
        "Lease",
        "LimitRange",
        "Namespace",
        "Node",
        "PersistentVolume",
        "PersistentVolumeClaim",
        "ResourceClaim",
        "ResourceClaimTemplate",
        "ResourceQuota",
        "Service",
        "ServiceCIDR",
        "VolumeAttachment",
    ]
)
"""Kinds whose ``metadata.generation`` starts at 0. Only that of a CSIDriver counts the changes of its spec."""
WITH_GENERATION = {
    "EndpointSlice": ("addressType", "endpoints", "ports", "metadata.labels"),
    "MutatingWebhookConfiguration": ("Webhooks",),
    "PodTemplate": ("template",),
    "PriorityClass": (),
    "ValidatingWebhookConfiguration": ("Webhooks",),
}
"""Kinds without a spec that have a generation, and the fields whose changes it counts."""

TYPE_SPECIFIC_FIELDS = {
    "externalTrafficPolicy": ("NodePort", "LoadBalancer"),
    "internalTrafficPolicy": ("ClusterIP", "NodePort", "LoadBalancer"),
    "allocateLoadBalancerNodePorts": ("LoadBalancer",),
    "loadBalancerClass": ("LoadBalancer",),
}
"""Fields that only services of these types have."""

NAME_ALPHABET = "bcdfghjklmnpqrstvwxz2456789"
SUFFIX_LENGTH, NAME_MAX = 5, 63


def clear_system_fields(meta: ObjectMeta) -> None:
    """Drop the metadata that a client may not choose for a new object."""
    for name in ("uid", "creationTimestamp", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"):
        meta.ClearField(name)


def prepare_create(kind: Kind, obj: Any, now: Time) -> None:
    """Set the identity and first generation of a new object, and drop its status.

    Only nodes keep it: a kubelet registers its node as it is.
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
    """Restore what a write through this subresource may not change, and set defaults; "" is the object itself."""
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
        prepare_resize_update(new, old)
        set_defaults(new, kind)
    elif subresource != "binding":
        set_defaults(new, kind)  # first, so that a field omitted from a manifest does not count as a change
        prepare_update(kind, new, old)


def prepare_update(kind: Kind, new: Any, old: Any) -> None:
    """Restore what an update of the main resource may not change; increment the generation if the spec has changed."""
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
    """The annotations that the controller copies to a ReplicaSet. It sets the revision itself."""
    return {key: value for key, value in deployment.metadata.annotations.items() if key != DEPLOYMENT_REVISION}


def _drop_duplicate_owners(meta: ObjectMeta) -> None:
    if len(meta.ownerReferences) > 1:
        unique = {owner.SerializeToString(): copy_of(owner) for owner in meta.ownerReferences}
        del meta.ownerReferences[:]
        meta.ownerReferences.extend(unique.values())


def prepare_status_update(kind: Kind, new: Any, old: Any) -> None:
    """Keep everything but ``status`` and STATUS_METADATA; a Deployment keeps its labels, a pod its owners."""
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


def prepare_finalize_update(new: Namespace, old: Namespace) -> None:
    """Keep everything but ``spec``."""
    sent = copy_of(new)
    new.CopyFrom(old)
    new.spec.CopyFrom(sent.spec)
    new.metadata.resourceVersion = sent.metadata.resourceVersion


def prepare_approval_update(kind: Kind, new: CertificateSigningRequest, old: CertificateSigningRequest) -> None:
    """Keep everything but the conditions, labels and annotations."""
    prepare_status_update(kind, new, old)
    new.status.ClearField("certificate")
    if old.status.certificate:
        new.status.certificate = old.status.certificate


def prepare_ephemeral_update(new: core.Pod, old: core.Pod) -> None:
    """Keep everything but ``spec.ephemeralContainers``."""
    added = [*new.spec.ephemeralContainers]
    version = new.metadata.resourceVersion
    new.CopyFrom(old)
    del new.spec.ephemeralContainers[:]
    new.spec.ephemeralContainers.extend(added)
    new.metadata.resourceVersion = version
    new.metadata.generation = old.metadata.generation + (new.spec != old.spec)


def prepare_resize_update(new: core.Pod, old: core.Pod) -> None:
    """Keep everything but the resources and resize policies, if the containers are those of the old pod."""
    sent: core.Pod = copy_of(new)
    new.CopyFrom(old)
    new.metadata.resourceVersion = sent.metadata.resourceVersion
    new.spec.ClearField("resources")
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
    new.metadata.generation = old.metadata.generation + (new.spec != old.spec)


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
    """Complete a new pod."""
    pod.status.phase = "Pending"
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
    """A LimitRange needs no name."""
    limits.metadata.name = limits.metadata.name or limits.metadata.uid


def trim_secret_references(account: core.ServiceAccount, old: core.ServiceAccount | None = None) -> None:
    """Keep only the names of a service account's secrets, which are always in its own namespace."""
    for secret in account.secrets:
        secret.CopyFrom(core.ObjectReference(name=secret.name or None))


def create_namespace(namespace: core.Namespace) -> None:
    """Complete a new namespace."""
    namespace.status.phase = "Active"
    if NAMESPACE_FINALIZER not in namespace.spec.finalizers:
        namespace.spec.finalizers.append(NAMESPACE_FINALIZER)


def update_namespace(new: core.Namespace, old: core.Namespace) -> None:
    """Complete an update of a namespace."""
    new.spec.CopyFrom(old.spec)


def update_pod(new: core.Pod, old: core.Pod) -> None:
    """Complete an update of a pod. Its priority is fixed at creation."""
    new.status.qosClass = old.status.qosClass
    for name in ("priority", "preemptionPolicy"):
        if old.spec.HasField(name) and not new.spec.HasField(name):
            setattr(new.spec, name, getattr(old.spec, name))


def update_pod_status(new: core.Pod, old: core.Pod, now: Time) -> None:
    """Complete a pod's status: keep the QoS class, and keep ``podIP`` equal to the first of ``podIPs``."""
    status = new.status
    status.qosClass = status.qosClass or old.status.qosClass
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
    """Complete a new definition."""
    definition.status.storedVersions.extend(version.name for version in definition.spec.versions if version.storage)


def update_definition(new: CustomResourceDefinition, old: CustomResourceDefinition) -> None:
    """Complete an update of a definition."""
    stored = new.status.storedVersions
    stored.extend(version.name for version in new.spec.versions if version.storage and version.name not in stored)


def create_range(range_: ServiceCIDR) -> None:
    """Mark a new ServiceCIDR as ready immediately."""
    message = "services get addresses of this range"
    set_condition(range_.status.conditions, "Ready", "True", "InUse", message)


def create_job(job: batch.Job) -> None:
    """Label and select the pods by the job's uid, unless ``manualSelector`` leaves the selector to the client."""
    if job.spec.manualSelector:
        return
    labels = job.spec.template.metadata.labels
    for prefix in (JOB_PREFIX, ""):
        labels.setdefault(f"{prefix}job-name", job.metadata.name)
        labels.setdefault(f"{prefix}controller-uid", job.metadata.uid)
    job.spec.selector.matchLabels.setdefault(f"{JOB_PREFIX}controller-uid", job.metadata.uid)


def create_daemon_set(daemons: apps.DaemonSet) -> None:
    """Complete a new daemon set."""
    generation = daemons.metadata.annotations.get(TEMPLATE_GENERATION, "")
    if not generation.isdecimal() or not int(generation):
        daemons.metadata.annotations[TEMPLATE_GENERATION] = "1"


def update_daemon_set(new: apps.DaemonSet, old: apps.DaemonSet) -> None:
    """Count the changes of the template in an annotation, as older clients expect."""
    before = old.metadata.annotations.get(TEMPLATE_GENERATION, "")
    count = int(before) if before.isdecimal() else 1
    is_changed = not equal(new.spec.template, old.spec.template)
    new.metadata.annotations[TEMPLATE_GENERATION] = str(count + is_changed)


def update_service(new: core.Service, old: core.Service) -> None:
    """After a change of type, clear the fields that the new type does not have, if the update left them unchanged."""
    type_ = new.spec.type or "ClusterIP"
    for name, types in TYPE_SPECIFIC_FIELDS.items():
        if name == "externalTrafficPolicy" and new.spec.externalIPs:
            continue  # reachable from outside whatever its type
        if old.spec.type in types and type_ not in types and getattr(new.spec, name) == getattr(old.spec, name):
            new.spec.ClearField(name)
    if type_ != "LoadBalancer":
        new.status.ClearField("loadBalancer")


def update_certificate_request(new: CertificateSigningRequest, old: CertificateSigningRequest) -> None:
    """Complete an update of a CertificateSigningRequest, whose spec is immutable."""
    new.spec.CopyFrom(old.spec)


def create_volume(volume: core.PersistentVolume) -> None:
    """Complete a new volume."""
    volume.status.phase = "Pending"
    volume.status.lastPhaseTransitionTime.CopyFrom(volume.metadata.creationTimestamp)


def update_volume_status(new: core.PersistentVolume, old: core.PersistentVolume, now: Time) -> None:
    """Record when the phase changed, unless the writer has."""
    new.status.phase = new.status.phase or "Pending"
    if old.status.HasField("lastPhaseTransitionTime") and not new.status.HasField("lastPhaseTransitionTime"):
        new.status.lastPhaseTransitionTime.CopyFrom(old.status.lastPhaseTransitionTime)
    if new.status.phase != old.status.phase and not _has_other_time(new.status, old.status):
        new.status.lastPhaseTransitionTime.CopyFrom(now)


def _has_other_time(new: core.PersistentVolumeStatus, old: core.PersistentVolumeStatus) -> bool:
    return new.HasField("lastPhaseTransitionTime") and new.lastPhaseTransitionTime != old.lastPhaseTransitionTime


def create_claim(claim: core.PersistentVolumeClaim) -> None:
    """Complete a new claim."""
    claim.status.phase = "Pending"
    _sync_data_source(claim.spec)


def update_claim(new: core.PersistentVolumeClaim, old: core.PersistentVolumeClaim) -> None:
    """Complete an update of a claim like a new one, so that the manifest it was created from changes nothing."""
    spec = new.spec
    if not old.spec.HasField("dataSourceRef"):  # Kubernetes and earlier releases drop these sources on creation
        if spec.dataSourceRef.namespace:
            spec.ClearField("dataSourceRef")
        if not spec.HasField("dataSourceRef") and (spec.dataSource.apiGroup, spec.dataSource.kind) not in DATA_SOURCES:
            spec.ClearField("dataSource")
    _sync_data_source(spec)


def update_claim_status(new: core.PersistentVolumeClaim, old: core.PersistentVolumeClaim, now: Time) -> None:
    """A claim always has a phase."""
    new.status.phase = new.status.phase or "Pending"


def update_resource_claim_status(new: Any, old: Any, now: Time) -> None:
    """Drop what drivers have reported about the devices that the update deallocates."""
    after, before = (
        {(item.driver, item.pool, item.device) for item in claim.status.allocation.devices.results}
        for claim in (new, old)
    )
    for device in [*new.status.devices]:
        if (device.driver, device.pool, device.device) in before - after:
            new.status.devices.remove(device)


def _sync_data_source(spec: core.PersistentVolumeClaimSpec) -> None:
    """Mirror ``dataSource`` and ``dataSourceRef``. No source is dropped, or the claim would get an empty volume."""
    if spec.dataSourceRef.namespace:
        return
    for one, other in ((spec.dataSource, "dataSourceRef"), (spec.dataSourceRef, "dataSource")):
        if one.ListFields() and not spec.HasField(other):
            getattr(spec, other).ParseFromString(one.SerializeToString())


def generated_name(prefix: str, choose: Callable[[str], str]) -> str:
    """``prefix`` and five characters that ``choose`` picks from an alphabet without vowels; 63 at most."""
    suffix = "".join(choose(NAME_ALPHABET) for _ in range(SUFFIX_LENGTH))
    return prefix[: NAME_MAX - SUFFIX_LENGTH] + suffix
