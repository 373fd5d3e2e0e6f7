"""The families of histories, and the controllers of knarr that each one compares."""

from collections.abc import Callable
from dataclasses import dataclass

from support.controller_histories.families import access, jobs, namespaces, network, nodes, scaling, storage, workloads
from support.controller_histories.history import History, Move


@dataclass(frozen=True)
class Family:
    start: Callable[[History], list[Move]]
    """Creates the first objects, and returns the possible moves. A move that is repeated in the list is more likely."""
    controllers: str
    """Class names from the controller manager, and names of the API server's controllers, separated by spaces."""
    patience_s: float = 10
    """How long the objects must stay unchanged before a difference counts. It must exceed Kubernetes' timers."""
    period_s: float = 0
    """The real time that each step must last, so that a controller that polls sees every state."""

    @property
    def name(self) -> str:
        return self.start.__name__


FAMILIES = (
    Family(workloads.deployment, "DeploymentController ReplicaSetController"),
    Family(workloads.replicas, "ReplicaSetController ReplicationManager"),
    Family(workloads.statefulset, "StatefulSetController", 90),  # Kubernetes backs off after a name conflict
    Family(workloads.daemonset, "DaemonSetController"),
    Family(jobs.plain_job, "JobController OrphanedPodController", 45),
    Family(jobs.indexed_job, "JobController", 45),
    Family(jobs.cronjob, "CronJobController"),
    Family(scaling.budget, "DisruptionController StaleDisruptionController"),
    Family(scaling.autoscaler, "AutoscalerController", period_s=3.5),
    Family(network.endpoints, "EndpointsController EndpointSliceController"),
    Family(network.mirroring, "MirroringController"),
    Family(network.service_ranges, "service-cidr", 25),
    Family(storage.binding, "ClaimController VolumeController"),
    Family(storage.attachments, "AttachmentController"),
    Family(storage.pod_claims, "EphemeralVolumeController ResourceClaimController"),
    Family(nodes.taints, "NodeController NodeIPAMController"),
    Family(nodes.lost_nodes, "PodGCController", 90),
    Family(namespaces.quota, "resourcequota"),
    Family(namespaces.collection, "GarbageCollector"),
    Family(namespaces.deletion, "namespace", 45),
    Family(access.accounts, "AccountController serviceaccount serviceaccount-token JoinTokenController"),
    Family(access.certificates, "CertificateController"),
    Family(access.policies, "clusterrole-aggregation validatingadmissionpolicy-status"),
)
NOT_COMPARED = {
    "CSRCleanerController": "Kubernetes' cleaner runs only once an hour, and no flag changes that.",
    "PodRequestCleanerController": "The judge does not serve this kind of 1.37.",
    "MigrationController": "The judge does not serve this kind of 1.37.",
    "kube-apiserver-serving-clustertrustbundle-publisher": "The judge does not serve this kind of 1.37.",
    "ServiceLBController": "Kubernetes leaves load balancers to a cloud provider.",
    "IngressController": "Kubernetes has no ingress controller of its own.",
    "GatewayController": "Kubernetes has no implementation of the Gateway API.",
    "RuntimeClassController": "Kubernetes leaves the class nvidia to NVIDIA's GPU Operator.",
    "PortabilityController": "It reports where knarr differs from Kubernetes.",
}


def family_of(seed: int) -> Family:
    return FAMILIES[seed % len(FAMILIES)]
