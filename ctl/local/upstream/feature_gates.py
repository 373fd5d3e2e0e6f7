"""Warns about enabled feature gates that knarr's kubelet and proxy may not implement.

Feature gates are passed only to the upstream control plane. An unknown gate also causes a warning. This module is pure
(it does no I/O).
"""

from collections.abc import Iterator

CONTROL_PLANE_ONLY = """
APIServerWebhookAuthenticationToken APIServingWithRoutine AllowUnsafeMalformedObjectDeletion
AnonymousAuthConfigurableEndpoints AuthorizeNodeWithSelectors AuthorizeWithSelectors CBORServingAndStorage
ClearingNominatedNodeNameAfterBinding ClientsAllowCBOR ClientsPreferCBOR ClusterTrustBundle CompositePodGroup
ConcurrentWatchObjectDecode CoordinatedLeaderElection DRADerivedAttributes DRADeviceCompatibilityGroups
DRADeviceTaintRules DRADeviceTaints DRAListTypeAttributes DRAPartitionableDevices DRAPartitionableDevicesType
DRAResourcePoolStatus DeclarativeValidationTakeover DeploymentReplicaSetTerminatingReplicas DisableAllocatorDualWrite
EtcdRangeStream ExcludeAdmissionWebhookVirtualResources GangScheduling GenericWorkload HPAConfigurableTolerance
HPAScaleToZero JobManagedBy KMSv1 ManifestBasedAdmissionControlConfig MaxUnavailableStatefulSet MutatingAdmissionPolicy
NominatedNodeNameForExpectation PersistentVolumeClaimUnusedSinceTime PodGroupPreemptionPolicy PodTopologyLabelsAdmission
RelaxedServiceNameValidation SchedulerAsyncAPICalls SchedulerPreQueueingHints SchedulerQueueingHints ShardedListAndWatch
StatefulSetRecreateStrategy StorageCapacityScoring StorageVersionAPI StorageVersionMigrator StrictCostEnforcementForVAP
StrictCostEnforcementForWebhooks StrictIPCIDRValidation TopologyAwareWorkloadScheduling
UnknownVersionInteroperabilityProxy UserNamespacesPodSecurityStandards VolumeCapacityPriority VolumeLimitScaling
WatchList WatchListClient WatchListCompression WebhookRoundTripLoadBalancing WorkloadAwarePreemption WorkloadWithJob
"""
IMPLEMENTED = """
ContainerRestartRules ContainerStopSignals EnvFiles HostnameOverride ImageVolume InPlacePodLevelResourcesVerticalScaling
InPlacePodVerticalScaling PodLevelResources PodLifecycleSleepAction PodLogsQuerySplitStreams ProcMountType
RecursiveReadOnlyMounts RestartAllContainersOnContainerExits SidecarContainers SupplementalGroupsPolicy
UserNamespacesSupport
"""
"""The feature gates whose behavior knarr's kubelet always provides."""
MISSING = {
    "ClusterTrustBundleProjection": "before Kubernetes 1.37, a pod with a clusterTrustBundle volume does not start",
    "PodCertificateRequest": "before Kubernetes 1.37, a pod with a podCertificate volume does not start",
    "GitRepoVolumeDriver": "a pod with a gitRepo volume does not start",
    "AtomicWriteVolumeUserFields": "the owner of the files in a volume does not change",
    "EmptyDirVolumeMode": "an emptyDir is writable by all of the pod's users",
    "VolumeBindMountOptions": "bindMountOptions are not enforced",
    "CrossNamespaceVolumeDataSource": "the default storage class clones only claims in the same namespace",
    "DRAExtendedResource": "containers do not get devices that they request as extended resources",
    "MutableCSINodeAllocatableCount": "a CSI driver's limit is read only when it registers",
    "ResourceHealthStatus": "pods do not report the health of their devices",
    "SELinuxChangePolicy": "volumes get no SELinux label",
    "SELinuxMount": "volumes get no SELinux label",
}


def gate_warnings(gates: str) -> Iterator[str]:
    """Yield a warning for each enabled gate in a ``--feature-gates`` value that knarr's nodes may not support."""
    values = dict(pair.partition("=")[::2] for pair in gates.split(","))
    supported = {*CONTROL_PLANE_ONLY.split(), *IMPLEMENTED.split()}
    for name in (name for name, value in values.items() if value == "true" and name not in supported):
        if name in MISSING:
            yield f"knarr's kubelet does not implement the feature gate {name}: {MISSING[name]}"
        else:
            yield (
                f"the feature gate {name} is enabled only in the control plane: "
                "knarr's kubelet and proxy ignore it, and may lack what it needs on nodes"
            )
