"""Lists the cases in which knarr is more lenient than Kubernetes, so that a workload may fail on another cluster.

When such a case occurs, a component records a Warning event with ``REASON``, or ``ctl`` prints a line that starts with
``WARNING``. The test kit reports both. docs/reference/compatibility.md is generated from this module.
"""

from enum import Enum

REASON = "NotPortable"
WARNING = "Warning: not portable: "


class PortabilityWarning(UserWarning):
    """A test relied on behavior that may fail on Kubernetes. The message identifies the object and suggests a fix."""


class Leniency(Enum):
    """A case in which knarr is more lenient than Kubernetes.

    Each value holds knarr's behavior, the behavior of other clusters, and the remedy.
    """

    STUCK_STATEFULSET = (
        "knarr replaces an outdated pod of a StatefulSet that is not ready",
        "Kubernetes waits for the pod, even after a rollback",
        "delete the pod, or use podManagementPolicy: Parallel",
    )
    MAX_UNAVAILABLE = (
        "knarr applies maxUnavailable of a StatefulSet",
        "Kubernetes before 1.37 drops the field by default",
        "enable the feature gate MaxUnavailableStatefulSet there",
    )
    ADOPTED_DAEMON_POD = (
        "knarr treats a pod that a DaemonSet has adopted as outdated if its template differs",
        "Kubernetes does not update the pod while its label pod-template-generation matches the new DaemonSet",
        "delete the pod, or remove that label",
    )
    DELETED_JOB_POD = (
        "knarr replaces a deleted pod of a Job immediately",
        "Kubernetes backs off for 10 s or more",
        "allow for the delay",
    )
    JOB_INDEX = (
        "knarr starts later indexes of a Job while a failed index backs off",
        "Kubernetes keeps the slot for the failed index",
        "allow for the delay, or raise parallelism",
    )
    STOP_SIGNAL = (
        "knarr applies lifecycle.stopSignal",
        "Kubernetes drops the field by default",
        "set STOPSIGNAL in the image",
    )
    NODE_NAME = (
        "knarr runs a pod with a nodeName although its node selector or affinity excludes that node",
        "Kubernetes' kubelet rejects the pod",
        "correct the selector, or label the node",
    )
    CRITICAL_POD = (
        "knarr starts a critical pod on a node that lacks the requested resources",
        "Kubernetes' kubelet evicts other pods, or rejects this one",
        "lower the requests",
    )
    IMAGE_COPY = (
        "knarr copies an image that was built or loaded on another node",
        "Kubernetes' kubelet gets images only from registries",
        "push the image",
    )
    ROTATED_LOG = (
        "knarr keeps serving the rotated files of a container's log",
        "Kubernetes serves only the newest file",
        "follow the log, or use a log collector",
    )
    VOLUME_OWNER = (
        "knarr lets every user write to a new volume",
        "with many storage drivers only root can",
        "set securityContext.fsGroup",
    )
    SHARED_VOLUME = (
        "knarr runs all pods that share a ReadWriteOnce claim on one node",
        "with attached disks, a pod that is scheduled to a second node cannot start",
        "use the strategy Recreate, a StatefulSet or pod affinity",
    )
    INGRESS_POLICY = (
        "knarr lets an Ingress reach pods whose network policies admit no other namespace",
        "other clusters block the ingress controller",
        "add a rule with a namespaceSelector for it",
    )
    CONNECTION_RETRY = (
        "knarr tries another pod of a Service if one does not accept a connection",
        "with kube-proxy the connection fails",
        "add a readiness probe, and a preStop hook that delays the shutdown",
    )
    DNS_NAME = (
        "knarr resolves host.docker.internal, host.knarr.internal and the hosts of Ingresses and routes",
        "Kubernetes' DNS does not define these names",
        "use the name of a Service, or add a DNS record",
    )
    DUPLICATE_KEYS = (
        "ctl apply updates list items that have the same key, such as port 53 for TCP and UDP",
        "kubectl confuses the items",
        "use --server-side",
    )
    EXPOSE = ("ctl exposes a StatefulSet", "kubectl refuses", "write a manifest for the Service")

    def describe(self, subject: str) -> str:
        """Return the text for an event or warning about ``subject``, the affected object."""
        here, elsewhere, remedy = self.value
        return f"{subject}: {here}, but {elsewhere}; {remedy}"


UNREPORTED = (
    "Pods in a new namespace do not wait for its default ServiceAccount.",
    "You can create objects of a new CRD immediately. Kubernetes delays them by 2 seconds.",
    "Device attributes may be lists. Kubernetes requires the feature gate `DRAListTypeAttributes` for this.",
    "knarr accepts a pod resize that the node can never satisfy, and sets the condition `PodResizePending`.",
    "The size of a local volume is not enforced.",
    "Nodes evict pods for disk space only when less than 1 GiB is free. They also count the whole page "
    "cache as available memory.",
    "After `RestartAllContainers`, `lastState` has each container's real exit code.",
    "Pods can use an image that the pytest fixture has built, regardless of their `imagePullPolicy`.",
    "If a Service's backend refuses a connection from a pod, knarr retries the connection. This causes an "
    "event only if the backend refuses the retry too.",
    "Network policies never block a Gateway from its backends. `ctl why` reports this for the route.",
    "Nodes and the role `view` have [more permissions](differences.md#authorization), and"
    " envtest's [default roles need no aggregation](../test/envtest.md#differences-from-kube-apiserver).",
)
"""The cases in which knarr is more lenient than Kubernetes but records no warning event.

Most apply all the time, whether or not an application depends on them.
"""
