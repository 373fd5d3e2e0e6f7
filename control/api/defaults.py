"""Fill in Kubernetes' defaults for fields that a manifest omits.

The functions change objects in place, and are idempotent.

Source: the API reference's "Defaults to", kubernetes/pkg/apis/*/v1/defaults.go.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.formats import times
from knarr.control.api.kind import Kind, load
from knarr.control.api.kinds import by_message
from knarr.control.api.pods.pull_policy import pull_policy
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import flowcontrol_v1_pb2 as flowcontrol
from knarr.protos.k8s import resource_v1_pb2 as resource
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.scheduling_v1_pb2 import PriorityClass
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, StorageClass

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s.apiregistration_v1_pb2 import APIService
    from knarr.protos.k8s.apps_v1_pb2 import DaemonSet, Deployment, ReplicaSet, StatefulSet
    from knarr.protos.k8s.certificates_v1_pb2 import PodCertificateRequest
    from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
    from knarr.protos.k8s.intstr_pb2 import IntOrString
    from knarr.protos.k8s.networking_v1_pb2 import (
        IngressClass,
        NetworkPolicy,
        NetworkPolicyEgressRule,
        NetworkPolicyIngressRule,
    )
    from knarr.protos.k8s.rbac_v1_pb2 import ClusterRoleBinding, RoleBinding

GRACE_S = 30
AFFINITY_S = 10800
FILE_MODE = 0o644
TOKEN_S = 3600
INT32_MAX = 2**31 - 1
RBAC = "rbac.authorization.k8s.io"

# Scaling policies of an autoscaler whose ``behavior`` omits them: (type, value), each per 15 seconds.
SCALE_UP = (("Pods", 4), ("Percent", 100))
SCALE_DOWN = (("Percent", 100),)
SCALE_PERIOD_S = 15


def set_defaults(obj: ApiObject, kind: Kind | None = None) -> None:
    """Fill in the defaults of ``obj``, whose kind is looked up if it is not given."""
    load((kind or by_message(obj)).defaults)(obj)


def _set_if_empty(message: Message, **values: str | int) -> None:
    """Set each field named in ``values`` to the given default, if the field is unset, zero or empty."""
    for name, value in values.items():
        if not getattr(message, name):
            setattr(message, name, value)


def _set_if_absent(message: Message, **values: str | int) -> None:
    """Set each field named in ``values`` to the given default, if the field is unset. An explicit zero is kept."""
    for name, value in values.items():
        if not message.HasField(name):
            setattr(message, name, value)


# -- pods --------------------------------------------------------------------------------------------------------


def default_pod(pod: core.Pod) -> None:
    """Fill in a pod's defaults. Requests and host ports are defaulted only for pods, not for templates."""
    default_pod_spec(pod.spec)
    if pod.spec.terminationGracePeriodSeconds < 0:  # a template keeps its value
        pod.spec.terminationGracePeriodSeconds = 1
    for container in [*pod.spec.initContainers, *pod.spec.containers]:
        for name, limit in container.resources.limits.items():
            if name not in container.resources.requests:
                container.resources.requests[name].CopyFrom(limit)
        if pod.spec.hostNetwork:
            for port in container.ports:
                _set_if_empty(port, hostPort=port.containerPort)
    _set_if_absent(pod.spec, enableServiceLinks=True)


def default_pod_spec(spec: core.PodSpec) -> None:
    """Fill in the defaults of a pod's or pod template's spec."""
    _set_if_empty(spec, restartPolicy="Always", dnsPolicy="ClusterFirst", schedulerName="default-scheduler")
    _set_if_absent(spec, terminationGracePeriodSeconds=GRACE_S)
    if not spec.HasField("securityContext"):
        spec.securityContext.SetInParent()
    if name := spec.serviceAccountName or spec.serviceAccount:  # serviceAccount is a deprecated alias
        spec.serviceAccountName = spec.serviceAccount = name
    for container in [*spec.initContainers, *spec.containers]:
        _default_container(container)
    for ephemeral in spec.ephemeralContainers:
        _default_container(ephemeral.ephemeralContainerCommon)
    for volume in spec.volumes:
        _default_volume(volume)


def _default_container(container: core.Container | core.EphemeralContainerCommon) -> None:
    check_budget()
    _set_if_empty(
        container,
        imagePullPolicy=pull_policy(container.image),
        terminationMessagePath="/dev/termination-log",
        terminationMessagePolicy="File",
    )
    for port in container.ports:
        _set_if_empty(port, protocol="TCP")
    for name in ("livenessProbe", "readinessProbe", "startupProbe"):
        if container.HasField(name):
            _default_probe(getattr(container, name))
    for name in ("postStart", "preStop"):
        if container.lifecycle.HasField(name):
            _default_http(getattr(container.lifecycle, name))
    for variable in container.env:
        if variable.valueFrom.HasField("fieldRef"):
            _set_if_empty(variable.valueFrom.fieldRef, apiVersion="v1")


def _default_probe(probe: core.Probe) -> None:
    _set_if_empty(probe, timeoutSeconds=1, periodSeconds=10, successThreshold=1, failureThreshold=3)
    _default_http(probe.handler)
    if probe.handler.HasField("grpc"):
        _set_if_absent(probe.handler.grpc, service="")


def _default_http(handler: core.ProbeHandler | core.LifecycleHandler) -> None:
    if handler.HasField("httpGet"):
        _set_if_empty(handler.httpGet, path="/", scheme="HTTP")


def _default_volume(volume: core.Volume) -> None:
    source = volume.volumeSource
    if not source.ListFields():
        source.emptyDir.SetInParent()
    for name in ("configMap", "secret", "downwardAPI", "projected"):
        if source.HasField(name):
            _set_if_absent(getattr(source, name), defaultMode=FILE_MODE)
    for projection in source.projected.sources:
        if projection.HasField("serviceAccountToken"):
            _set_if_absent(projection.serviceAccountToken, expirationSeconds=TOKEN_S)
        _default_fields(projection.downwardAPI.items)
    _default_fields(source.downwardAPI.items)
    if source.ephemeral.HasField("volumeClaimTemplate"):
        _set_if_absent(source.ephemeral.volumeClaimTemplate.spec, volumeMode="Filesystem")
    if source.HasField("image"):
        _set_if_empty(source.image, pullPolicy=pull_policy(source.image.reference))
    _default_source(source)


def _default_fields(files: Iterable[core.DownwardAPIVolumeFile]) -> None:
    for file in files:
        if file.HasField("fieldRef"):
            _set_if_empty(file.fieldRef, apiVersion="v1")


def _default_source(source: core.VolumeSource | core.PersistentVolumeSource) -> None:
    """Fill in the defaults that pod volumes and persistent volumes share."""
    if source.HasField("hostPath"):
        _set_if_absent(source.hostPath, type="")
    if source.HasField("iscsi"):
        _set_if_empty(source.iscsi, iscsiInterface="default")
    if source.HasField("rbd"):
        _set_if_empty(source.rbd, pool="rbd", user="admin", keyring="/etc/ceph/keyring")
    if source.HasField("azureDisk"):
        _set_if_absent(source.azureDisk, cachingMode="ReadWrite", fsType="ext4", readOnly=False, kind="Shared")
    if source.HasField("scaleIO"):
        _set_if_empty(source.scaleIO, storageMode="ThinProvisioned", fsType="xfs")


def default_pod_template(template: core.PodTemplate) -> None:
    """Fill in the defaults of a PodTemplate object."""
    default_pod_spec(template.template.spec)


# -- workloads ---------------------------------------------------------------------------------------------------


def default_replication_controller(rc: core.ReplicationController) -> None:
    """Fill in the defaults of a replication controller."""
    labels = rc.spec.template.metadata.labels if rc.spec.HasField("template") else {}
    if not rc.spec.selector:
        rc.spec.selector.update(labels)
    if not rc.metadata.labels:
        rc.metadata.labels.update(labels)
    _set_if_absent(rc.spec, replicas=1)
    if rc.spec.HasField("template"):
        default_pod_spec(rc.spec.template.spec)


def default_replica_set(obj: ReplicaSet) -> None:
    """Fill in the defaults of a replica set."""
    _set_if_absent(obj.spec, replicas=1)
    default_pod_spec(obj.spec.template.spec)


def _percent(target: IntOrString, text: str) -> None:
    target.type = 1
    target.strVal = text


def default_deployment(obj: Deployment) -> None:
    """Fill in the defaults of a deployment."""
    spec = obj.spec
    _set_if_absent(spec, replicas=1, revisionHistoryLimit=10, progressDeadlineSeconds=600)
    _set_if_empty(spec.strategy, type="RollingUpdate")
    if spec.strategy.type == "RollingUpdate":
        for name in ("maxUnavailable", "maxSurge"):
            if not spec.strategy.rollingUpdate.HasField(name):
                _percent(getattr(spec.strategy.rollingUpdate, name), "25%")
    default_pod_spec(spec.template.spec)


def default_daemon_set(obj: DaemonSet) -> None:
    """Fill in the defaults of a daemon set."""
    spec = obj.spec
    _set_if_absent(spec, revisionHistoryLimit=10)
    _set_if_empty(spec.updateStrategy, type="RollingUpdate")
    if spec.updateStrategy.type == "RollingUpdate":
        rolling = spec.updateStrategy.rollingUpdate
        for name, value in (("maxUnavailable", 1), ("maxSurge", 0)):
            if not rolling.HasField(name):
                target = getattr(rolling, name)
                target.type = 0
                target.intVal = value
    default_pod_spec(spec.template.spec)


def default_stateful_set(obj: StatefulSet) -> None:
    """Fill in the defaults of a stateful set."""
    spec = obj.spec
    _set_if_absent(spec, replicas=1, revisionHistoryLimit=10)
    _set_if_empty(spec, podManagementPolicy="OrderedReady")
    if not spec.updateStrategy.type:
        spec.updateStrategy.type = "RollingUpdate"
        spec.updateStrategy.rollingUpdate.SetInParent()
    if spec.updateStrategy.type == "RollingUpdate" and spec.updateStrategy.HasField("rollingUpdate"):
        _set_if_absent(spec.updateStrategy.rollingUpdate, partition=0)
        if not spec.updateStrategy.rollingUpdate.HasField("maxUnavailable"):
            spec.updateStrategy.rollingUpdate.maxUnavailable.type = 0
            spec.updateStrategy.rollingUpdate.maxUnavailable.intVal = 1
    _set_if_empty(spec.persistentVolumeClaimRetentionPolicy, whenDeleted="Retain", whenScaled="Retain")
    for claim in spec.volumeClaimTemplates:
        default_claim(claim)
        _set_if_empty(claim.status, phase="Pending")
    default_pod_spec(spec.template.spec)


def default_job(job: batch.Job) -> None:
    """Fill in the defaults of a job."""
    spec = job.spec
    if not spec.HasField("completions") and not spec.HasField("parallelism"):
        spec.completions = 1
    _set_if_absent(spec, parallelism=1, suspend=False, completionMode="NonIndexed", manualSelector=False)
    _set_if_absent(spec, backoffLimit=INT32_MAX if spec.HasField("backoffLimitPerIndex") else 6)
    _set_if_absent(spec, podReplacementPolicy="Failed" if spec.HasField("podFailurePolicy") else "TerminatingOrFailed")
    _default_job_spec(spec)
    if not job.metadata.labels:
        job.metadata.labels.update(spec.template.metadata.labels)


def default_cron_job(job: batch.CronJob) -> None:
    """Fill in the defaults of a cron job."""
    _set_if_empty(job.spec, concurrencyPolicy="Allow")
    _set_if_absent(job.spec, suspend=False, successfulJobsHistoryLimit=3, failedJobsHistoryLimit=1)
    _default_job_spec(job.spec.jobTemplate.spec)


def _default_job_spec(spec: batch.JobSpec) -> None:
    """Fill in the defaults that apply to both a Job and a CronJob's job template."""
    for rule in spec.podFailurePolicy.rules:
        for pattern in rule.onPodConditions:
            _set_if_empty(pattern, status="True")
    default_pod_spec(spec.template.spec)


# -- services ----------------------------------------------------------------------------------------------------


def default_service(service: core.Service) -> None:
    """Fill in the defaults of a service."""
    spec = service.spec
    _set_if_empty(spec, sessionAffinity="None", type="ClusterIP")
    if spec.sessionAffinity == "None":
        spec.ClearField("sessionAffinityConfig")
    if spec.sessionAffinity == "ClientIP":
        _set_if_absent(spec.sessionAffinityConfig.clientIP, timeoutSeconds=AFFINITY_S)
    for port in spec.ports:
        _set_if_empty(port, protocol="TCP")
        if not port.targetPort.intVal and not port.targetPort.strVal:
            port.targetPort.type = 0
            port.targetPort.intVal = port.port
    if spec.type in ("NodePort", "LoadBalancer") or (spec.type == "ClusterIP" and spec.externalIPs):
        _set_if_empty(spec, externalTrafficPolicy="Cluster")
    if spec.type == "LoadBalancer":
        _set_if_absent(spec, allocateLoadBalancerNodePorts=True)
    if spec.type in ("ClusterIP", "NodePort", "LoadBalancer"):
        _set_if_absent(spec, internalTrafficPolicy="Cluster")
    elif spec.type == "ExternalName" and spec.internalTrafficPolicy in enum_of(spec, "internalTrafficPolicy"):
        spec.ClearField("internalTrafficPolicy")


def default_endpoints(endpoints: core.Endpoints) -> None:
    """Fill in the defaults of an Endpoints object."""
    for subset in endpoints.subsets:
        for port in subset.ports:
            _set_if_empty(port, protocol="TCP")


def default_endpoint_slice(obj: EndpointSlice) -> None:
    """Fill in the defaults of an endpoint slice."""
    for port in obj.ports:
        _set_if_absent(port, name="", protocol="TCP")


# -- other kinds -------------------------------------------------------------------------------------------------


def default_secret(secret: core.Secret) -> None:
    """Fill in the defaults of a secret."""
    for key, text in secret.stringData.items():
        secret.data[key] = text.encode()
    secret.ClearField("stringData")
    _set_if_empty(secret, type="Opaque")


def default_node(node: core.Node) -> None:
    """Keep ``podCIDR`` equal to the first entry of ``podCIDRs``. If they differ, ``podCIDR`` wins."""
    spec = node.spec
    if spec.podCIDR and spec.podCIDRs[:1] != [spec.podCIDR]:
        spec.podCIDRs[:] = [spec.podCIDR]
    elif spec.podCIDRs:
        spec.podCIDR = spec.podCIDRs[0]


def default_namespace(namespace: core.Namespace) -> None:
    """Fill in the defaults of a namespace."""
    _set_if_empty(namespace.status, phase="Active")
    name = namespace.metadata.name
    if name:
        namespace.metadata.labels["kubernetes.io/metadata.name"] = name


def default_claim(claim: core.PersistentVolumeClaim) -> None:
    """Fill in the defaults of a PersistentVolumeClaim."""
    _set_if_absent(claim.spec, volumeMode="Filesystem")


def default_volume_object(volume: core.PersistentVolume) -> None:
    """Fill in the defaults of a PersistentVolume."""
    _set_if_empty(volume.spec, persistentVolumeReclaimPolicy="Retain")
    _default_source(volume.spec.persistentVolumeSource)
    _set_if_absent(volume.spec, volumeMode="Filesystem")


def default_storage_class(storage_class: StorageClass) -> None:
    """Fill in the defaults of a storage class."""
    _set_if_absent(storage_class, reclaimPolicy="Delete", volumeBindingMode="Immediate")


def default_storage_driver(driver: CSIDriver) -> None:
    """Fill in the defaults of a CSIDriver."""
    off = ("podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount", "preventPodSchedulingIfMissing")
    _set_if_absent(
        driver.spec, attachRequired=True, fsGroupPolicy="ReadWriteOnceWithFSType", **dict.fromkeys(off, False)
    )
    if not driver.spec.volumeLifecycleModes:
        driver.spec.volumeLifecycleModes.append("Persistent")


def default_taint_rule(rule: resource.DeviceTaintRule) -> None:
    """Record when the taint of a DeviceTaintRule was added."""
    _default_taint(rule.spec.taint)


def default_resource_slice(resource_slice: resource.ResourceSlice) -> None:
    """Record when the taints of a ResourceSlice's devices were added."""
    for device in resource_slice.spec.devices:
        for taint in device.taints:
            _default_taint(taint)


def _default_taint(taint: resource.DeviceTaint) -> None:
    if not taint.HasField("timeAdded"):
        taint.timeAdded.CopyFrom(times.now())


def default_resource_claim(claim: resource.ResourceClaim) -> None:
    """Fill in the defaults of a ResourceClaim."""
    _default_device_claim(claim.spec.devices)


def default_resource_claim_template(template: resource.ResourceClaimTemplate) -> None:
    """Fill in the defaults of a ResourceClaimTemplate."""
    _default_device_claim(template.spec.spec.devices)


def _default_device_claim(claim: resource.DeviceClaim) -> None:
    device_requests: list[resource.ExactDeviceRequest | resource.DeviceSubRequest] = [
        request.exactly for request in claim.requests if request.HasField("exactly")
    ]
    device_requests += [subrequest for request in claim.requests for subrequest in request.firstAvailable]
    for device_request in device_requests:
        _set_if_empty(device_request, allocationMode="ExactCount")
        if device_request.allocationMode == "ExactCount":
            _set_if_empty(device_request, count=1)
        for toleration in device_request.tolerations:
            _set_if_empty(toleration, operator="Equal")


def default_flow_schema(schema: flowcontrol.FlowSchema) -> None:
    """Fill in the defaults of a flow schema."""
    _set_if_empty(schema.spec, matchingPrecedence=1000)


def default_priority_level(level: flowcontrol.PriorityLevelConfiguration) -> None:
    """Fill in the defaults of a priority level."""
    spec = level.spec
    if spec.type == "Exempt":
        _set_if_absent(spec.exempt, nominalConcurrencyShares=0, lendablePercent=0)
    if spec.HasField("limited"):
        _set_if_absent(spec.limited, nominalConcurrencyShares=30, lendablePercent=0)
        if spec.limited.limitResponse.HasField("queuing"):
            _set_if_empty(spec.limited.limitResponse.queuing, queues=64, handSize=8, queueLengthLimit=50)


def default_priority_class(priority_class: PriorityClass) -> None:
    """Fill in the defaults of a priority class."""
    _set_if_absent(priority_class, preemptionPolicy="PreemptLowerPriority")


def default_limit_range(limits: core.LimitRange) -> None:
    """Fill in a LimitRange's container defaults.

    The default limit falls back to ``max``. The default request falls back to the default limit, and then to ``min``.
    """
    for item in limits.spec.limits:
        if item.type == "Container":
            for default, sources in ((item.default, (item.max,)), (item.defaultRequest, (item.default, item.min))):
                for name, value in (pair for source in sources for pair in source.items()):
                    if name not in default:
                        default[name].CopyFrom(value)


def default_network_policy(policy: NetworkPolicy) -> None:
    """Fill in the defaults of a network policy."""
    spec = policy.spec
    if not spec.policyTypes:
        spec.policyTypes.extend(["Ingress", "Egress"] if spec.egress else ["Ingress"])
    rules: list[NetworkPolicyIngressRule | NetworkPolicyEgressRule] = [*spec.ingress, *spec.egress]
    for rule in rules:
        for port in rule.ports:
            _set_if_absent(port, protocol="TCP")


def default_ingress_class(class_: IngressClass) -> None:
    """Fill in the defaults of an ingress class."""
    if class_.spec.HasField("parameters"):
        _set_if_absent(class_.spec.parameters, scope="Cluster")


def default_api_service(service: APIService) -> None:
    """Fill in the defaults of an API service."""
    if service.spec.HasField("service"):
        _set_if_absent(service.spec.service, port=443)


def default_binding(binding: RoleBinding | ClusterRoleBinding) -> None:
    """Fill in the defaults of a RoleBinding or ClusterRoleBinding."""
    _set_if_empty(binding.roleRef, apiGroup=RBAC)
    for subject in binding.subjects:
        if subject.kind in ("User", "Group"):
            _set_if_empty(subject, apiGroup=RBAC)


def default_autoscaler(scaler: autoscaling.HorizontalPodAutoscaler) -> None:
    """Fill in the defaults of an autoscaler."""
    spec = scaler.spec
    _set_if_absent(spec, minReplicas=1)
    if not spec.metrics:
        metric = spec.metrics.add(type="Resource")
        metric.resource.name = "cpu"
        metric.resource.target.type = "Utilization"
        metric.resource.target.averageUtilization = 80
    if spec.HasField("behavior"):
        default_behavior(spec.behavior)


def default_behavior(behavior: autoscaling.HorizontalPodAutoscalerBehavior) -> None:
    """Fill in the scaling policies that an autoscaler's ``behavior`` omits."""
    _set_if_absent(behavior.scaleUp, stabilizationWindowSeconds=0)
    for rules, policies in ((behavior.scaleUp, SCALE_UP), (behavior.scaleDown, SCALE_DOWN)):
        _set_if_absent(rules, selectPolicy="Max")
        if not rules.policies:
            for type_, value in policies:
                rules.policies.add(type=type_, value=value, periodSeconds=SCALE_PERIOD_S)


def default_pod_certificate_request(request: PodCertificateRequest) -> None:
    """Limit the certificate's lifetime to one day by default."""
    _set_if_absent(request.spec, maxExpirationSeconds=24 * 3600)


def default_definition(definition: CustomResourceDefinition) -> None:
    """Fill in the defaults of a CustomResourceDefinition."""
    names = definition.spec.names
    _set_if_empty(names, singular=names.kind.lower(), listKind=f"{names.kind}List" if names.kind else "")
    conversion = definition.spec.conversion
    if not definition.spec.HasField("conversion"):
        conversion.strategy = "None"
    if conversion.webhook.clientConfig.HasField("service"):
        _set_if_absent(conversion.webhook.clientConfig.service, port=443)
