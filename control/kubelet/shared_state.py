"""The dependencies that all pod workers share, and the state that each worker keeps about its pod."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from knarr.control.api import meta
from knarr.control.client import Client
from knarr.control.client.events import EventRecorder
from knarr.control.kubelet.config.settings import DEFAULTS, ContainerGCPolicy
from knarr.control.kubelet.cri.cpu_weights import CpuWeights
from knarr.control.kubelet.cri.images import Images
from knarr.control.kubelet.cri.runtime import Runtime
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.decisions.dns import DNS
from knarr.control.kubelet.decisions.env import Sources
from knarr.control.kubelet.decisions.plan import ephemeral_specs, specs
from knarr.control.kubelet.decisions.state import Limits, PodRuntime
from knarr.control.kubelet.devices.device_plugins import DevicePlugins
from knarr.control.kubelet.devices.dra import Devices
from knarr.control.kubelet.policy_gate import PolicyGate
from knarr.control.kubelet.probing.http import Http
from knarr.control.kubelet.storage.csi.mounter import Mounter
from knarr.control.kubelet.storage.volumes import Volumes
from knarr.protos.k8s import core_v1_pb2 as core


@dataclass
class Services:
    """The clients, managers and settings that all pod workers on a node share."""

    client: Client
    runtime: Runtime
    images: Images
    volumes: Volumes
    node: Node
    recorder: EventRecorder
    http: Http
    service_list: Callable[[], list[core.Service]]
    runtime_name: str = "knarr"
    allocatable: dict[str, str] = field(default_factory=dict)
    now: Callable[[], float] = time.time
    dead: ContainerGCPolicy = DEFAULTS.dead
    mounter: Mounter | None = None
    """The mounter for CSI volumes."""
    devices: Devices | None = None
    """The manager that prepares pods' devices through Dynamic Resource Allocation (DRA) drivers."""
    device_plugins: DevicePlugins | None = None
    cpu_weights: CpuWeights | None = None
    """The manager of the pods' CPU weights, or None if the kubelet does not manage the pods' cgroups."""
    read_dns: Callable[[], DNS] | None = None
    """A callback that reads the node's current resolver settings, or None if the settings are fixed."""
    logins_file: Path | None = None
    """The path of an optional Docker config.json with registry credentials for all pods."""
    policy_gate: PolicyGate | None = None
    """The gate at which pods wait for their NetworkPolicies, or None if knarr's proxy does not run on this host."""

    def node_now(self) -> Node:
        """Return the node's settings, with an up-to-date DNS configuration. Raises OSError."""
        return replace(self.node, dns=self.read_dns()) if self.read_dns else self.node


class PodState:
    """The latest known state of one pod, from both the API server and the container runtime."""

    def __init__(self, services: Services, uid: str) -> None:
        self.services = services
        self.uid = uid
        self.pod: core.Pod | None = None
        self.last_pod: core.Pod | None = None
        self.runtime: PodRuntime | None = None
        self.is_resize_refused = False
        self.pod_limits: Limits | None = None
        """The limits that were last applied to the pod's cgroup, or None if this kubelet process has applied none."""
        self.volume_paths: dict[str, str] = {}
        """Where the pod's volumes are on the node, by name."""

    def accept(self, pod: core.Pod) -> bool:
        """Store a version of the pod unless a newer version is known. Return whether the pod was stored."""
        if self.pod is not None and _version(pod) < _version(self.pod):
            return False
        self.pod = self.last_pod = pod
        return True

    @property
    def name(self) -> str:
        """The pod's name, for messages."""
        return self.last_pod.metadata.name if self.last_pod is not None else self.uid

    @property
    def key(self) -> str:
        """The pod's ``namespace/name``, for log messages."""
        if self.last_pod is not None:
            return meta.key(self.last_pod)
        return f"{self.runtime.namespace}/{self.runtime.name}" if self.runtime is not None else self.uid

    @property
    def ips(self) -> tuple[str, ...]:
        """The pod's IP addresses. A hostNetwork pod uses the node's address."""
        sandbox = self.runtime.sandbox if self.runtime is not None else None
        if self.last_pod is not None and self.last_pod.spec.hostNetwork:
            return (self.services.node.ip,) if self.services.node.ip else ()
        return sandbox.ips if sandbox is not None else ()

    def sources(self) -> Sources:
        """Return the node and pod data that the downward API needs, such as IP addresses."""
        node = self.services.node
        return Sources(
            host_ip=node.ip,
            node_name=node.name,
            keeps_id=node.keeps_id,
            pod_ips=self.ips,
            allocatable=self.services.allocatable,
        )

    def spec(self, name: str) -> core.Container | None:
        """The spec of container ``name``."""
        if self.last_pod is None:
            return None
        return next((spec for spec in specs(self.last_pod) if spec.name == name), None)

    def event(self, type_: str, reason: str, message: str, container: str = "") -> None:
        """Record an event about the pod or one of its containers."""
        if self.last_pod is None:
            return
        init = self.last_pod.spec.initContainers
        added = ephemeral_specs(self.last_pod)
        parts = {"initContainers": init, "ephemeralContainers": added}
        part = next((part for part in parts if any(spec.name == container for spec in parts[part])), "containers")
        path = f"spec.{part}{{{container}}}" if container else ""
        record_event = self.services.recorder.normal if type_ == "Normal" else self.services.recorder.warning
        record_event(self.last_pod, reason, message, path)


def _version(pod: core.Pod) -> int:
    return int(pod.metadata.resourceVersion or 0)
