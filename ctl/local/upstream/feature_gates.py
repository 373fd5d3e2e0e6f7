"""Warns about enabled feature gates that knarr's nodes may not implement. Pure.

Gates reach only Kubernetes' three programs: knarr's kubelet and proxy have none. A gate that is in none of these tables
gets a warning too.
"""

from collections.abc import Iterator

CONTROL_PLANE_ONLY = """
APIServingWithRoutine AllowUnsafeMalformedObjectDeletion AnonymousAuthConfigurableEndpoints AuthorizeNodeWithSelectors
AuthorizeWithSelectors CBORServingAndStorage ClearingNominatedNodeNameAfterBinding ClientsAllowCBOR ClientsPreferCBOR
ClusterTrustBundle ConcurrentWatchObjectDecode CoordinatedLeaderElection DRADeviceTaintRules DRADeviceTaints
DRAListTypeAttributes DRAPartitionableDevices DRAResourcePoolStatus DeclarativeValidationTakeover
DeploymentReplicaSetTerminatingReplicas DisableAllocatorDualWrite GangScheduling GenericWorkload
HPAConfigurableTolerance HPAScaleToZero JobManagedBy KMSv1 ManifestBasedAdmissionControlConfig MaxUnavailableStatefulSet
MutatingAdmissionPolicy NominatedNodeNameForExpectation PersistentVolumeClaimUnusedSinceTime PodTopologyLabelsAdmission
RelaxedServiceNameValidation SchedulerAsyncAPICalls SchedulerQueueingHints ShardedListAndWatch StorageCapacityScoring
StorageVersionAPI StorageVersionMigrator StrictCostEnforcementForVAP StrictCostEnforcementForWebhooks
StrictIPCIDRValidation TopologyAwareWorkloadScheduling UnknownVersionInteroperabilityProxy
UserNamespacesPodSecurityStandards VolumeCapacityPriority VolumeLimitScaling WatchList WatchListClient
WorkloadAwarePreemption WorkloadWithJob
"""
IMPLEMENTED = """
ContainerRestartRules ContainerStopSignals EnvFiles HostnameOverride ImageVolume InPlacePodLevelResourcesVerticalScaling
InPlacePodVerticalScaling PodLevelResources PodLifecycleSleepAction PodLogsQuerySplitStreams ProcMountType
RecursiveReadOnlyMounts RestartAllContainersOnContainerExits SidecarContainers SupplementalGroupsPolicy
UserNamespacesSupport
"""
"""The kubelet always has these features."""
MISSING = {
    "ClusterTrustBundleProjection": "a pod with a clusterTrustBundle volume does not start",
    "PodCertificateRequest": "a pod with a podCertificate volume does not start",
    "GitRepoVolumeDriver": "a pod with a gitRepo volume does not start",
    "CrossNamespaceVolumeDataSource": "the default storage class clones only claims in the same namespace",
    "DRAExtendedResource": "containers do not get devices that they request as extended resources",
    "MutableCSINodeAllocatableCount": "a CSI driver's limit is read only when it registers",
    "ResourceHealthStatus": "pods do not report the health of their devices",
    "SELinuxChangePolicy": "volumes get no SELinux label",
    "SELinuxMount": "volumes get no SELinux label",
}


def gate_warnings(gates: str) -> Iterator[str]:
    """The warnings for a value of ``Settings.feature_gates``. As in Kubernetes, the last value of a gate counts."""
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
