"""Warnings about deprecated kinds, and about objects that are valid but probably a mistake.

The messages follow Kubernetes. Some warnings, such as those about names, are given only on creation. Pod updates get no
warnings, because they usually come from programs rather than people.

This module is pure (it does no I/O).
"""

import ipaddress
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from knarr.containers.kind.differences import UNREAD_ANNOTATION
from knarr.control.api.admission import podwarnings
from knarr.control.api.checks import names
from knarr.control.api.custom.definitions import deprecation
from knarr.control.api.formats.quantity import resource_value
from knarr.control.api.kind import Kind, load
from knarr.control.api.security import revocations
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s.admissionregistration_v1_pb2 import (
        MutatingWebhookConfiguration,
        ValidatingWebhookConfiguration,
    )
    from knarr.protos.k8s.apps_v1_pb2 import DaemonSet, Deployment, ReplicaSet, StatefulSet
    from knarr.protos.k8s.batch_v1_pb2 import CronJob, Job
    from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
    from knarr.protos.k8s.networking_v1_pb2 import Ingress
    from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, StorageClass

IN_NAMES = "this is used in Pod names and hostnames, which can result in surprising behavior"
IN_HOSTNAME = "this is used in the Pod's hostname, which can result in surprising behavior"
STORAGE_CLASS = "volume.beta.kubernetes.io/storage-class"
MOUNT_OPTIONS = "volume.beta.kubernetes.io/mount-options"
INGRESS_CLASS = "kubernetes.io/ingress.class"
RECYCLE = "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning."
TOPOLOGY_HINTS = "service.kubernetes.io/topology-aware-hints"
TOPOLOGY_MODE = "service.kubernetes.io/topology-mode"
EXCLUDED = "is excluded from admission webhooks; this rule will have no effect"
REVIEWS = {
    "authentication.k8s.io": ("selfsubjectreviews", "tokenreviews"),
    "authorization.k8s.io": (
        *("localsubjectaccessreviews", "selfsubjectaccessreviews", "selfsubjectrulesreviews", "subjectaccessreviews"),
    ),
}
"""The resources that are never sent to admission webhooks, by API group."""
DNS_CONFIG_MAPS = ("coredns", "coredns-custom", "kube-dns")
DNS_ADVICE = (
    "knarr's built-in DNS server does not read this ConfigMap. To add a name, use an ExternalName Service or a pod's "
    "hostAliases. To use a Corefile, deploy CoreDNS and add a selector for its pods to the Service kube-system/kube-dns"
)


def deprecations(kind: Kind) -> list[str]:
    """Return the deprecation warnings to include in every response about objects of this kind."""
    if kind.custom is not None:
        return [deprecation(kind)] if kind.custom.version.deprecated else []
    return [kind.deprecated] if kind.deprecated else []


def warnings_of(kind: Kind, new: Any, old: ApiObject | None = None) -> list[str]:
    """The warnings for ``new``. ``old`` is the object that it replaces, or None if it is created."""
    warnings = [*kind.custom.unenforced, *_bare_finalizers(new, old)] if kind.custom else []
    if old is not None and old.metadata.generation == new.metadata.generation != 0:
        return warnings
    return [*warnings, *load(kind.warnings)(new, old is None)]


def _bare_finalizers(new: ApiObject, old: ApiObject | None) -> Iterator[str]:
    known = {"orphan", "foregroundDeletion", "kubernetes", *(old.metadata.finalizers if old is not None else ())}
    for name in sorted(name for name in {*new.metadata.finalizers} - known if "/" not in name):
        advice = "prefer a domain-qualified finalizer name to avoid accidental conflicts with other finalizer writers"
        yield f'metadata.finalizers: "{name}": {advice}'


def _name_warnings(name: str, reason: str) -> Iterator[str]:
    if problems := names.dns_label(name):
        yield f"metadata.name: {reason}; a DNS label is recommended: [{' '.join(problems)}]"


def pod_warnings(pod: core.Pod, is_new: bool) -> Iterator[str]:
    """Yield warnings about the name and spec of a new pod."""
    if is_new:
        yield from _name_warnings(pod.metadata.name, IN_HOSTNAME)
        yield from podwarnings.of_pod(pod.metadata, pod.spec)


def template_warnings(
    owner: core.ReplicationController | ReplicaSet | Deployment | DaemonSet | StatefulSet | Job, is_new: bool
) -> Iterator[str]:
    """The warnings about a workload's pod template."""
    yield from podwarnings.of_pod(owner.spec.template.metadata, owner.spec.template.spec, "spec.template.")


def named_template_warnings(
    owner: core.ReplicationController | ReplicaSet | Deployment | DaemonSet | StatefulSet | Job, is_new: bool
) -> Iterator[str]:
    """Yield warnings about a workload's pod template, and about a name that is unsuitable as a prefix of pod names."""
    if is_new:
        yield from _name_warnings(owner.metadata.name, IN_NAMES)
    yield from template_warnings(owner, is_new)


def stateful_set_warnings(owner: StatefulSet, is_new: bool) -> Iterator[str]:
    """The warnings about a stateful set."""
    if owner.spec.revisionHistoryLimit < 0:
        advice = "a value >= 0 is recommended"
        yield f"spec.revisionHistoryLimit: a negative value retains all historical revisions; {advice}"
    yield from template_warnings(owner, is_new)
    for index, claim in enumerate(owner.spec.volumeClaimTemplates):
        yield from podwarnings.of_claim_spec(claim.spec, f"spec.volumeClaimTemplates[{index}].spec")


def cron_job_warnings(owner: CronJob, is_new: bool) -> Iterator[str]:
    """The warnings about a cron job."""
    if is_new:
        yield from _name_warnings(owner.metadata.name, IN_NAMES)
    template = owner.spec.jobTemplate.spec.template
    yield from podwarnings.of_pod(template.metadata, template.spec, "spec.jobTemplate.spec.template.")


def claim_warnings(claim: core.PersistentVolumeClaim, is_new: bool) -> Iterator[str]:
    """Yield the warnings for a PersistentVolumeClaim."""
    if STORAGE_CLASS in claim.metadata.annotations:
        yield _use_instead(STORAGE_CLASS, "v1.8", "storageClassName")
    yield from podwarnings.of_claim_spec(claim.spec, "spec")


def volume_warnings(volume: core.PersistentVolume, is_new: bool) -> Iterator[str]:
    """Yield the warnings for a PersistentVolume."""
    if STORAGE_CLASS in volume.metadata.annotations:
        yield _use_instead(STORAGE_CLASS, "v1.8", "storageClassName")
    if MOUNT_OPTIONS in volume.metadata.annotations:
        yield _use_instead(MOUNT_OPTIONS, "v1.31", "mountOptions")
    if volume.spec.persistentVolumeReclaimPolicy == "Recycle":
        yield f"spec.persistentVolumeReclaimPolicy: {RECYCLE}"
    for index, term in enumerate(volume.spec.nodeAffinity.required.nodeSelectorTerms):
        yield from podwarnings.deprecated_term_labels(f"spec.nodeAffinity.required.nodeSelectorTerms[{index}]", term)

    for name in ("cephfs", "photonPersistentDisk", "scaleIO", "storageos", "glusterfs", "rbd"):
        if volume.spec.persistentVolumeSource.HasField(name):
            yield f"spec.{podwarnings.DISPLAY_NAMES.get(name, name)}: {podwarnings.DEPRECATED_VOLUMES[name]}"


def _use_instead(annotation: str, since: str, field: str) -> str:
    return f'metadata.annotations[{annotation}]: deprecated since {since}; use "{field}" attribute instead'


def service_warnings(service: core.Service, is_new: bool) -> Iterator[str]:
    """The warnings about a service."""
    spec = service.spec
    if TOPOLOGY_HINTS in service.metadata.annotations:
        yield f"annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"
    if spec.type == "ClusterIP" and spec.clusterIP == "None":
        if spec.loadBalancerIP:
            yield "spec.loadBalancerIP is ignored for headless services"
        if spec.externalIPs:
            yield "spec.externalIPs is ignored for headless services"
        if spec.sessionAffinity not in ("", "None"):
            yield "spec.SessionAffinity is ignored for headless services"
    for index, address in enumerate(spec.externalIPs):
        yield from _address(f"spec.externalIPs[{index}]", address)
    if spec.externalIPs and spec.type != "ExternalName" and spec.clusterIP != "None":
        yield "spec.externalIPs is deprecated and may no longer be implemented in some clusters"
    yield from _address("spec.loadBalancerIP", spec.loadBalancerIP)
    if spec.type == "ExternalName" and spec.externalIPs:
        yield 'spec.externalIPs is ignored when spec.type is "ExternalName"'
    if spec.type != "ExternalName" and spec.externalName:
        yield 'spec.externalName is ignored when spec.type is not "ExternalName"'
    if spec.trafficDistribution == "PreferClose":
        yield 'spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone"'


def _address(at: str, text: str) -> Iterator[str]:
    try:
        address = ipaddress.IPv6Address(text)
    except ValueError:
        return
    if address.ipv4_mapped is not None:
        rule = "will be considered invalid in a future Kubernetes release"
        yield f'{at}: non-standard IP address "{text}" {rule}: use "{address.ipv4_mapped}"'
    elif str(address) != text:
        yield f'{at}: IPv6 address "{text}" should be in RFC 5952 canonical format ("{address}")'


def ingress_warnings(ingress: Ingress, is_new: bool) -> Iterator[str]:
    """The warnings about an ingress."""
    if is_new and INGRESS_CLASS in ingress.metadata.annotations and not ingress.spec.HasField("ingressClassName"):
        yield f"annotation \"{INGRESS_CLASS}\" is deprecated, please use 'spec.ingressClassName' instead"


def pod_template_warnings(owner: core.PodTemplate, is_new: bool) -> Iterator[str]:
    """The warnings about a PodTemplate."""
    yield from podwarnings.of_pod(owner.template.metadata, owner.template.spec, "template.")


def driver_warnings(driver: CSIDriver, is_new: bool) -> Iterator[str]:
    """The warnings about a CSIDriver."""
    if is_new and driver.spec.tokenRequests and not driver.spec.HasField("serviceAccountTokenInSecrets"):
        advice = "set to true to prevent possible logging of tokens in volume attributes"
        yield f"spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, {advice}"


def storage_class_warnings(storage_class: StorageClass, is_new: bool) -> Iterator[str]:
    """The warnings about a StorageClass."""
    for index, term in enumerate(storage_class.allowedTopologies):
        for number, expression in enumerate(term.matchLabelExpressions):
            if advice := podwarnings.DEPRECATED_LABELS.get(expression.key):
                yield f"allowedTopologies[{index}].matchLabelExpressions[{number}].key: {advice}"


def config_map_warnings(config_map: core.ConfigMap, is_new: bool) -> Iterator[str]:
    """Warn about DNS settings that knarr ignores, and about a malformed certificate revocation list.

    A malformed list locks out nodes and users, but usually not the person who wrote it.
    """
    metadata = config_map.metadata
    is_for_dns = metadata.namespace == "kube-system" and metadata.name in DNS_CONFIG_MAPS
    if is_for_dns and UNREAD_ANNOTATION not in metadata.annotations:  # ctl kind has a policy for its own ConfigMap
        yield DNS_ADVICE
    if (metadata.namespace, metadata.name) != (revocations.NAMESPACE, revocations.NAME):
        return
    try:
        revocations.parse(config_map.data.get(revocations.KEY, ""))
    except revocations.MalformedList as err:
        yield f"the certificates of nodes and users are now rejected, because {err}"


def secret_warnings(secret: core.Secret, is_new: bool) -> Iterator[str]:
    """The warnings about a Secret."""
    if secret.type == "kubernetes.io/tls":
        for key, name in (("tls.crt", "certificate"), ("tls.key", "key")):
            if b"-----BEGIN " not in secret.data.get(key, b""):
                yield f"tls: failed to find any PEM data in {name} input"
                return


def node_warnings(node: core.Node, is_new: bool) -> Iterator[str]:
    """The warnings about a Node."""
    if node.spec.externalID:
        yield "spec.externalID: this field is deprecated, and is unused by Kubernetes"


def quota_warnings(quota: core.ResourceQuota, is_new: bool) -> Iterator[str]:
    """The warnings about a ResourceQuota."""
    hard = quota.spec.hard
    for name in ("cpu", "memory", "ephemeral-storage") if is_new else ():
        request, limit = f"requests.{name}" if f"requests.{name}" in hard else name, f"limits.{name}"
        if request in hard and limit in hard and resource_value(hard, request) > resource_value(hard, limit):
            yield f"ResourceQuota {request} ({hard[request].string}) should be less than {limit} ({hard[limit].string})"


def endpoint_slice_warnings(endpoints: EndpointSlice, is_new: bool) -> Iterator[str]:
    """The warnings about an EndpointSlice."""
    if is_new and endpoints.addressType == "FQDN":
        yield "spec.addressType: FQDN endpoints are deprecated"


def webhook_warnings(
    configuration: MutatingWebhookConfiguration | ValidatingWebhookConfiguration, is_new: bool
) -> Iterator[str]:
    """Warn about rules that name a resource which webhooks never see."""
    hooks: Sequence[Any] = configuration.Webhooks
    rules = {
        f"webhooks[{index}].rules[{number}]": entry.rule
        for index, hook in enumerate(hooks)
        for number, entry in enumerate(hook.rules)
    }
    for path, rule in rules.items():
        for group in dict.fromkeys(rule.apiGroups):
            for resource in dict.fromkeys(rule.resources) if group in REVIEWS else ():
                if resource in REVIEWS[group]:
                    yield f"{path}: {resource}.{group} {EXCLUDED}"
