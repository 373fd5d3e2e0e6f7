"""Finds the containers and ports of the Kubernetes workload or Docker container to intercept."""

from collections.abc import Iterator, Sequence
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Any, Protocol

from knarr.control.api import meta
from knarr.control.client import Client
from knarr.ctl.client.advice import why_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine import api as engine
from knarr.ctl.client.objects.pods import WORKLOADS, container_of, resolve_object, selector_text
from knarr.ctl.intercept.rules import ServicePort
from knarr.ctl.intercept.runtimes import Runtimes
from knarr.ctl.lib.errors import fail
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.rpc.blocking_client import run_blocking

PROTOCOLS = {"": IPPROTO_TCP, "tcp": IPPROTO_TCP, "udp": IPPROTO_UDP}
JOB_INDEX = "batch.kubernetes.io/job-completion-index"
ENGINE_PREFIX = "container/"
COMPOSE_LABELS = tuple(f"com.docker.compose.{name}" for name in ("project", "service", "oneoff"))


class Workload(Protocol):
    """The interface of a workload whose replicas can be intercepted. Methods block, and raise CtlError or ApiError."""

    name: str
    namespace: str
    note: str
    """A message that tells the user which replica is intercepted, or an empty string if all are intercepted."""
    ports: set[ServicePort]
    """The workload's declared ports. They are read once, so that a later API change cannot expose more ports."""

    def selectors(self) -> list[dict[str, str]]:
        """The CRI labels of each replica that exists now."""

    def has_replicas(self) -> bool:
        """Whether any replica exists, intercepted or not."""

    def start(self) -> None:
        """Start any stopped replicas, so that the local program can take their place."""


def find_workload(context: Context, name: str, container: str, runtimes: Runtimes) -> Workload:
    """Look up the workload to intercept, and check that it runs on this host. Raises CtlError, ApiError."""
    if name.startswith(ENGINE_PREFIX):
        if container:
            fail(f"-c selects a container of a pod: omit it for {name}")
        return EngineWorkload(engine.connect(context), name.removeprefix(ENGINE_PREFIX))
    if not context.is_own_cluster() or context.server:
        fail(
            f"only workloads of the cluster in {context.layout.state_dir} can be intercepted, but "
            f"{context.target().server} is selected: omit --context, --server and --kubeconfig"
        )
    client = context.client(blocking=True)
    owner = run_blocking(resolve_object(client, name, context.current_namespace()))
    workload = PodWorkload(context, client, owner, container)
    local = runtimes.pod_uids()
    for pod in workload.pods:
        if pod.status.podIP and pod.metadata.uid not in local:
            fail(
                f"pod {pod.metadata.name} runs on another host ({pod.spec.nodeName}), and would keep serving: "
                "schedule all pods of the workload on this host, such as with a nodeSelector"
            )
    return workload


class PodWorkload:
    """A Kubernetes workload to intercept, which is either a single pod or a controller such as a Deployment."""

    def __init__(self, context: Context, client: Client, owner: Any, container: str) -> None:
        self._client = client
        self._owner = owner
        self.name = f"{owner.DESCRIPTOR.name.lower()}/{owner.metadata.name}"
        if not isinstance(owner, core.Pod) and f"{owner.DESCRIPTOR.name.lower()}s" not in (*WORKLOADS, "replicasets"):
            fail(f"{self.name} is not a workload: name a Deployment, a StatefulSet, a DaemonSet, a Job or a pod")
        pods = self._list_pods()
        self.namespace = owner.metadata.namespace
        self.note = ""
        self._identity: str | None = None
        self.pods = self._select(pods)
        if not pods:
            fail(f"{self.name} has no pods: scale it up, or see '{why_command(self.name, self.namespace, context)}'")
        self._container = container_of(pods[0], container)
        if not any(spec.name == self._container for spec in pods[0].spec.containers):
            fail(f"{self._container} is an init container or an ephemeral one, which cannot be intercepted")
        services = run_blocking(client.list(core.Service, owner.metadata.namespace)).items
        self.ports = {port for pod in pods for port in ports_of(pod, self._container, services)}

    def selectors(self) -> list[dict[str, str]]:
        """Return the CRI labels of each container to intercept."""
        container = {"io.kubernetes.container.name": self._container}
        return [{"io.kubernetes.pod.uid": pod.metadata.uid, **container} for pod in self._select(self._list_pods())]

    def has_replicas(self) -> bool:
        """Return whether the workload has any active pods."""
        return bool(self._list_pods())

    def start(self) -> None:
        """Do nothing, because the kubelet starts the pods' containers."""

    def _select(self, pods: Sequence[core.Pod]) -> list[core.Pod]:
        """Return the pods that the local program replaces."""
        # The first choice is final, because the program has mounted that pod's volumes.
        if self._identity is None:
            self._identity = choose_identity(self._owner, pods)
        if self._identity is None:
            return []
        selected = [pod for pod in pods if identity_of(self._owner, pod) == self._identity]
        if 0 < len(selected) < len(pods):
            self.note = (
                f"the program replaces only pod/{selected[0].metadata.name}, because each pod has its own identity "
                "and data. To replace another, run 'ctl intercept pod/NAME'"
            )
        return selected

    def _list_pods(self) -> list[core.Pod]:
        owner = self._owner
        namespace = self._owner.metadata.namespace
        controllers = [owner]
        if isinstance(owner, core.Pod):
            selector: dict[str, Any] = {"field_selector": f"metadata.name={owner.metadata.name}"}
        else:
            selector = {"label_selector": selector_text(owner)}
        if isinstance(owner, apps.Deployment):
            sets = run_blocking(self._client.list(apps.ReplicaSet, namespace, **selector)).items
            controllers = [item for item in sets if meta.is_controlled_by(item, owner)]
        pods = run_blocking(self._client.list(core.Pod, namespace, **selector)).items
        return [pod for pod in pods if is_replica(pod, controllers)]


def is_replica(pod: core.Pod, controllers: Sequence[Any]) -> bool:
    """Return whether a pod is active, and is either listed in ``controllers`` or owned by one of them."""
    is_own = any(pod.metadata.uid == item.metadata.uid or meta.is_controlled_by(pod, item) for item in controllers)
    return is_own and not meta.is_deleting(pod) and not meta.pod_is_finished(pod)


def identity_of(owner: Any, pod: core.Pod) -> str | None:
    """Return a pod's identity: its name in a StatefulSet, its node in a DaemonSet, or its index in a Job.

    Returns an empty string for interchangeable pods, and None for a DaemonSet pod that is not scheduled yet.
    """
    if isinstance(owner, apps.StatefulSet):
        return pod.metadata.name
    if isinstance(owner, apps.DaemonSet):
        return pod.spec.nodeName or None
    return pod.metadata.annotations.get(JOB_INDEX, "") if isinstance(owner, batch.Job) else ""


def choose_identity(owner: Any, pods: Sequence[core.Pod]) -> str | None:
    """Choose which replica to intercept, by pod name, node name or Job index. Returns None if none is known yet."""
    if isinstance(owner, apps.StatefulSet):  # also while a rollout replaces that pod
        return f"{owner.metadata.name}-{owner.spec.ordinals.start}"
    identities = (identity_of(owner, pod) for pod in pods)
    return min((identity for identity in identities if identity is not None), default=None)


def ports_of(pod: core.Pod, container: str, services: Sequence[core.Service]) -> Iterator[ServicePort]:
    """Yield the ports that a container declares, and the target ports of the Services that select its pod."""
    specs = [spec for spec in pod.spec.containers if spec.name == container]
    ports = [(port.protocol, port.containerPort) for spec in specs for port in spec.ports]
    for service in services:
        if service.spec.selector and service.spec.selector.items() <= pod.metadata.labels.items():
            ports += [(port.protocol, port.targetPort.intVal) for port in service.spec.ports]  # 0 for a named port
    for protocol, number in ports:
        if number and protocol.lower() in PROTOCOLS:
            yield PROTOCOLS[protocol.lower()], number


class EngineWorkload:
    """A Docker container, together with the other replicas of its Compose service."""

    def __init__(self, client: engine.Client, name: str) -> None:
        self._client = client
        self.name = f"{ENGINE_PREFIX}{name}"
        self.namespace = ""
        self.note = ""
        details = client.inspect_container(engine.path_of(name))
        self._id = details["Id"]
        labels = details["Config"].get("Labels") or {}
        is_service = labels.get(COMPOSE_LABELS[-1]) == "False"
        self._labels = [f"{key}={labels.get(key, '')}" for key in COMPOSE_LABELS] if is_service else []
        config: Any = details["Config"]
        exposed = (text.partition("/") for text in config.get("ExposedPorts") or ())
        self.ports = {(PROTOCOLS[protocol], int(number)) for number, _, protocol in exposed if protocol in PROTOCOLS}

    def selectors(self) -> list[dict[str, str]]:
        """Return the CRI labels of each container to intercept."""
        return [{"dev.knarr/container": summary["Id"]} for summary in self._list()]

    def has_replicas(self) -> bool:
        """Return whether any of the containers still exists."""
        return bool(self._list())

    def start(self) -> None:
        """Start the containers that are not running."""
        for summary in self._list():
            if summary["State"] in ("created", "exited", "restarting"):
                self._client.post(f"{engine.path_of(summary['Id'])}/start")

    def _list(self) -> list[Any]:
        filters = {"label": self._labels} if self._labels else {"id": [self._id]}
        return self._client.list_containers(all=True, filters=filters)
