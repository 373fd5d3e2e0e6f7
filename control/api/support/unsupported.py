"""The Kubernetes fields, values and annotations that knarr does not implement, and what happens instead.

If ignoring a setting would leave access open or data unprotected, knarr must fail closed. Either the API server rejects
the object, or the pod is not started.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from knarr.control.api.networking.ingress import CONTROLLER
from knarr.control.api.storage.claims import NO_PROVISIONER, NODE_DISK

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core
    from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequestSpec
    from knarr.protos.k8s.storage_v1_pb2 import StorageClass


@dataclass(frozen=True)
class Gap:
    """A Kubernetes feature that knarr does not implement.

    Attributes:
        fields: the fields that request the feature, as space-separated ``group.Message.field`` names.
        effect: what happens instead.
        case: a description of the unsupported values, if only some values are unsupported.
        applies: a function that takes the enclosing message and returns whether its value is unsupported.
        annotation: the annotation that requests the feature. In this case, ``fields`` refers to a kind's ``metadata``.
        is_refused: whether the API server rejects the object.
    """

    fields: str
    effect: str
    case: str = ""
    applies: Callable[[Any], bool] | None = None
    annotation: str = ""
    is_refused: bool = False

    @property
    def is_partial(self) -> bool:
        """Whether only some values of the fields are unsupported."""
        return self.applies is not None or bool(self.annotation)


NO_EFFECT = "it has no effect"
NO_START = "the pod does not start"
LEGACY_VOLUMES = (
    *("awsElasticBlockStore", "azureDisk", "azureFile", "cephfs", "cinder", "fc", "flexVolume", "flocker"),
    *("gcePersistentDisk", "glusterfs", "iscsi", "photonPersistentDisk", "portworxVolume", "quobyte", "rbd"),
    *("scaleIO", "storageos", "vsphereVolume"),
)
FILE_OWNERS = (
    "core.ConfigMapVolumeSource.defaultUser core.DownwardAPIVolumeSource.defaultUser core.DownwardAPIVolumeFile.user "
    "core.ProjectedVolumeSource.defaultUser core.SecretVolumeSource.defaultUser core.KeyToPath.user "
    "core.ServiceAccountTokenProjection.user core.ClusterTrustBundleProjection.user core.PodCertificateProjection.user"
)
MOUNT_OPTIONS = "volume.beta.kubernetes.io/mount-options"
STORAGE_CLASS = "volume.beta.kubernetes.io/storage-class"
MOUNTABLE_SECRETS = "kubernetes.io/enforce-mountable-secrets"
BALANCE = "knarr.dev/balance"
BALANCING_POLICIES = ("round-robin", "random", "least-connections")
TOPOLOGY_MODE = "service.kubernetes.io/topology-mode"
SIGNER_USAGES = {
    "kubernetes.io/kube-apiserver-client": "client auth",
    "kubernetes.io/kube-apiserver-client-kubelet": "client auth",
    "kubernetes.io/kubelet-serving": "server auth",
}
RESTRICTIVE = "ro, noexec, nosuid or nodev"


def _restricts(options: Iterable[str]) -> bool:
    """Whether one of the mount options restricts access."""
    return any(word.strip() in ("ro", "noexec", "nosuid", "nodev") for text in options for word in text.split(","))


def _is_local(volume_spec: core.PersistentVolumeSpec) -> bool:
    return bool(volume_spec.persistentVolumeSource.HasField("local"))


def _is_built_in(storage_class: StorageClass) -> bool:
    return bool(storage_class.provisioner == NODE_DISK)


def _has_foreign_usage(spec: CertificateSigningRequestSpec) -> bool:
    """Return whether a certificate request asks for a key usage that its built-in signer does not issue."""
    usage = SIGNER_USAGES.get(spec.signerName)
    return usage is not None and not set(spec.usages) <= {usage, "digital signature", "key encipherment"}


PODS = (
    Gap(
        "core.PodSecurityContext.seLinuxOptions core.SecurityContext.seLinuxOptions",
        "knarr's runtime sets no SELinux label; on a node with SELinux, the container does not start unless "
        "the requested type is spc_t",
    ),
    Gap("core.PodSecurityContext.seLinuxChangePolicy", "volumes get no SELinux label"),
    Gap("core.Container.volumeDevices core.EphemeralContainerCommon.volumeDevices", "the container does not start"),
    Gap("core.LifecycleHandler.tcpSocket", "the hook does nothing; use exec, httpGet or sleep"),
    Gap(
        "core.PodSpec.schedulingGroup batch.JobSpec.scheduling", "pods are scheduled individually instead of as a group"
    ),
    Gap("core.PodSpec.evictionResponders", "the pod is evicted without asking the responders"),
    Gap("core.GRPCAction.mode", "the probe connects without TLS", "TLS", lambda probe: probe.mode != "Plaintext"),
    Gap("core.HTTPGetAction.protocol", "the request uses HTTP/1.1", "HTTP2", lambda get: get.protocol != "HTTP1"),
    Gap(FILE_OWNERS, "the owner of the files does not change; use fsGroup to let a container read them"),
    Gap(
        "core.EmptyDirVolumeSource.mode",
        "the directory is writable by all of the pod's users; create a subdirectory with an init container",
        "a mode other than 0777",
        lambda volume: volume.mode != 0o777,
        is_refused=True,
    ),
    Gap("core.VolumeMount.bindMountOptions", "the options would not be enforced; remove them", is_refused=True),
    Gap(" ".join(f"core.VolumeSource.{name}" for name in LEGACY_VOLUMES), f"{NO_START}; use a CSI driver"),
    Gap("core.VolumeSource.gitRepo", f"{NO_START}; clone into an emptyDir with an init container"),
)

STORAGE = (
    Gap(
        " ".join(f"core.PersistentVolumeSource.{name}" for name in LEGACY_VOLUMES),
        "pods that use the volume do not start; use a CSI driver",
    ),
    Gap(
        "core.PersistentVolumeClaimSpec.volumeMode core.PersistentVolumeSpec.volumeMode",
        "pods that use the volume do not start",
        "Block",
        lambda spec: spec.volumeMode == "Block",
    ),
    Gap(
        "core.PersistentVolumeSpec.persistentVolumeReclaimPolicy",
        "the volume stays Released and keeps its data",
        "Recycle",
        lambda spec: spec.persistentVolumeReclaimPolicy == "Recycle",
    ),
    Gap("core.LocalVolumeSource.fsType", "the path must be a directory; a device is neither formatted nor mounted"),
    Gap(
        "core.PersistentVolumeSpec.mountOptions",
        "set readOnly in the pod, or mount the directory with these options on the node",
        f"{RESTRICTIVE} for a local volume",
        lambda spec: _is_local(spec) and _restricts(spec.mountOptions),
        is_refused=True,
    ),
    Gap("core.PersistentVolumeSpec.mountOptions", NO_EFFECT, "an option for a local volume", _is_local),
    Gap(
        "storage.StorageClass.mountOptions",
        "set readOnly in the pod, or use a CSI driver",
        f"{RESTRICTIVE} with the provisioner {NODE_DISK}",
        lambda storage_class: _is_built_in(storage_class) and _restricts(storage_class.mountOptions),
        is_refused=True,
    ),
    Gap(
        "storage.StorageClass.mountOptions storage.StorageClass.parameters",
        "the setting is ignored, because these volumes are plain directories on the node",
        f"a setting for {NODE_DISK}",
        _is_built_in,
    ),
    Gap(
        "storage.StorageClass.allowVolumeExpansion",
        "the claim's status still shows the old capacity, but the volume is a directory without a size limit",
        f"expansion by {NODE_DISK}",
        _is_built_in,
    ),
    Gap(
        "storage.StorageClass.provisioner",
        f"claims stay Pending; use {NODE_DISK} or a CSI driver",
        "an in-tree provisioner",
        lambda class_: class_.provisioner.startswith("kubernetes.io/") and class_.provisioner != NO_PROVISIONER,
    ),
    Gap(
        "storage.VolumeAttributesClass.driverName",
        "the class has no effect",
        NODE_DISK,
        lambda attributes: attributes.driverName == NODE_DISK,
    ),
    Gap("storage.CSIDriverSpec.seLinuxMount", "volumes get no SELinux label"),
    Gap(
        "storage.CSIDriverSpec.nodeAllocatableUpdatePeriodSeconds",
        "the node's volume limit is read only once, when the driver registers",
    ),
    Gap("storage.CSIDriverSpec.preventPodSchedulingIfMissing", "pods may be scheduled to nodes without the driver"),
    Gap(
        "core.PersistentVolumeClaim.metadata core.PersistentVolume.metadata",
        "spec.storageClassName is used",
        "a class that differs from spec.storageClassName",
        lambda obj: obj.metadata.annotations[STORAGE_CLASS] != obj.spec.storageClassName,
        STORAGE_CLASS,
    ),
    Gap(
        "core.PersistentVolume.metadata",
        "set spec.mountOptions",
        RESTRICTIVE,
        lambda volume: _restricts([volume.metadata.annotations[MOUNT_OPTIONS]]),
        MOUNT_OPTIONS,
        is_refused=True,
    ),
    Gap("core.PersistentVolume.metadata", f"{NO_EFFECT}; set spec.mountOptions", annotation=MOUNT_OPTIONS),
    Gap(
        "core.PersistentVolume.metadata",
        f"{NO_EFFECT}; set supplementalGroups in the pod",
        annotation="pv.beta.kubernetes.io/gid",
    ),
)

NETWORK = (
    Gap("core.ServicePort.protocol", "the proxy does not serve the port", "SCTP", lambda port: port.protocol == "SCTP"),
    Gap(
        "core.Service.metadata",
        f"{NO_EFFECT}; set spec.trafficDistribution",
        "Auto",
        lambda service: service.metadata.annotations[TOPOLOGY_MODE].lower() == "auto",
        TOPOLOGY_MODE,
    ),
    Gap(
        "core.Service.metadata",
        f"{NO_EFFECT}; set spec.trafficDistribution",
        annotation="service.kubernetes.io/topology-aware-hints",
    ),
    Gap(
        "core.Service.metadata",
        "the proxy uses round-robin",
        "a value other than round-robin, random or least-connections",
        lambda service: service.metadata.annotations[BALANCE] not in BALANCING_POLICIES,
        BALANCE,
    ),
    Gap("networking.IngressBackend.resource", "knarr's ingress controller responds with status 503"),
    Gap(
        "networking.IngressClassSpec.parameters",
        NO_EFFECT,
        f"a setting for {CONTROLLER}",
        lambda spec: spec.controller == CONTROLLER,
    ),
)

DEVICES = (
    Gap(
        "resource.DeviceClassSpec.extendedResourceName",
        "pods that request the resource stay Pending; use a ResourceClaim",
    ),
    Gap("resource.Device.bindingConditions resource.Device.bindingFailureConditions", "the device is never allocated"),
    Gap(
        "resource.Device.allowMultipleAllocations resource.DeviceCapacity.requestPolicy",
        "one claim at a time gets the whole device",
    ),
    Gap("resource.Device.bindsToNode", "pods on other nodes may share the claim"),
    Gap(
        "resource.Device.nodeAllocatableResources resource.Device.nodeAllocatableResourceMappings",
        "the device does not count against the node's resources",
    ),
    Gap(
        "resource.DeviceCounterConsumption.compatibilityGroups", "devices of different groups may be allocated together"
    ),
    Gap(
        "resource.ExactDeviceRequest.derivedAttributes resource.DeviceSubRequest.derivedAttributes",
        "constraints see only the attributes that the driver publishes",
    ),
    Gap("resource.ResourceSliceSpec.skipNodeOperations", "the kubelet still calls the driver on the node"),
    Gap(
        "resource.DeviceTaint.effect",
        "it acts as NoSchedule, and no pod is evicted",
        "NoExecute",
        lambda taint: taint.effect == "NoExecute",
    ),
    Gap("resource.DeviceToleration.tolerationSeconds", "the taint is tolerated without a time limit"),
)

CLUSTER = (
    Gap(
        "core.ServiceAccount.metadata",
        "knarr cannot restrict which Secrets a pod mounts within its namespace; use separate namespaces, or "
        "an admission policy",
        "true",
        lambda account: account.metadata.annotations[MOUNTABLE_SECRETS].lower() in ("true", "t", "1"),
        MOUNTABLE_SECRETS,
        is_refused=True,
    ),
    Gap(
        "certificates.CertificateSigningRequestSpec.usages",
        "the kubelet-serving signer always issues a server certificate, and the other built-in signers "
        "always issue a client certificate",
        "an extended key usage that the signer does not issue",
        _has_foreign_usage,
    ),
    Gap(
        "coordination.LeaseSpec.strategy coordination.LeaseSpec.preferredHolder",
        "the field is ignored, because knarr has no coordinated leader election",
    ),
    Gap(
        "flowcontrol.ExemptPriorityLevelConfiguration.lendablePercent",
        "an exempt priority level never lends its capacity to other levels",
    ),
)

GAPS = (*PODS, *STORAGE, *NETWORK, *DEVICES, *CLUSTER)
"""All unsupported features. If several entries match the same field, only the first is reported."""

LIMITS = {
    "core.Container.resources": (
        "if an external runtime uses systemd's cgroup driver, a CPU request affects only how CPU time is "
        "shared between the containers of the same pod"
    ),
    "core.PodSpec.terminationGracePeriodSeconds": (
        "if the grace period is 0, containers may be killed without first receiving a stop signal"
    ),
    "core.LifecycleHandler.httpGet": "a hook whose HTTPS request fails is not retried over HTTP",
    "core.PodSecurityContext.fsGroup": "this field does not change the group of the files in a local PersistentVolume",
    "core.PersistentVolumeClaimSpec.resources": (
        f"a volume from the built-in provisioner ({NODE_DISK}) is a directory, and its size is not enforced"
    ),
    "core.PersistentVolumeClaimSpec.dataSource": (
        f"the built-in provisioner ({NODE_DISK}) can only clone a claim in the same namespace. With any "
        "other source, the new claim stays Pending"
    ),
    "core.PersistentVolumeClaimSpec.volumeAttributesClassName": (
        f"this field has no effect on volumes from the built-in provisioner ({NODE_DISK})"
    ),
    "core.ServiceSpec.ipFamilyPolicy": "a Service has one cluster IP, and RequireDualStack is refused",
    "core.ServiceSpec.clusterIP": (
        "a backend sees the node's address instead of the client pod's if the connection goes through the "
        "userspace proxy. That proxy handles node ports, least-connections balancing, IPv6, and backends that are "
        "not pods. It is also used with --no-kernel-path. If bridge-nf-call-iptables is 0, backends on the "
        "client's own node also see the node's address"
    ),
    "core.ServiceSpec.sessionAffinity": (
        "session affinity is lost when the proxy restarts. With externalTrafficPolicy Local, the affinity "
        "of external clients never times out, but adding a backend moves some of those clients to it"
    ),
    "networking.NetworkPolicySpec.egress": (
        "pods can always reach their own node, but need a rule for its DNS server, Ingresses and Gateways"
    ),
    "networking.NetworkPolicySpec.ingress": (
        "ingress rules never block traffic from nodes, which includes requests that arrive through an Ingress"
    ),
    "node.RuntimeClass.handler": (
        "the built-in runtime accepts only the handlers knarr, runc and nvidia. A pod with another one does not start"
    ),
    "apiregistration.APIServiceSpec.groupPriorityMinimum": (
        "discovery lists aggregated API groups after all other groups, regardless of their priority"
    ),
}
"""Notes on supported fields that behave differently from Kubernetes in some situations.

They cause no warning, because the situation cannot be detected from the object alone.
"""
