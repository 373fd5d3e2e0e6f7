"""Registers the Node, and keeps its status and Lease up to date.

As in Kubernetes, there are two heartbeats. The Lease is renewed every 10 seconds. The full status is written when it
changes, and at least every 5 minutes.
"""

import asyncio
import logging
import re
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from knarr.concurrency import progress
from knarr.concurrency.clock import until_tick
from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import meta
from knarr.control.api.cluster.nodes import (
    LEASE_NAMESPACE,
    MACHINE,
    POLICY_OBSTACLE,
    RELEASE,
    ROOTLESS,
    TUNNEL,
    VERSION_SUFFIX,
)
from knarr.control.api.formats import quantity, times
from knarr.control.client import Client, errors
from knarr.control.kubelet.config.thresholds import DISK, MEMORY, PIDS
from knarr.control.kubelet.cri.podnetwork import PodNetwork
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError, RuntimeCallUnimplemented
from knarr.control.kubelet.decisions.hugepages import PREFIX
from knarr.control.kubelet.node.machine import Machine
from knarr.installation.release import KUBERNETES_MINOR
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.coordination_v1_pb2 import Lease

log = logging.getLogger(__name__)

DECLARED_FEATURES = ("InPlacePodLevelResourcesVerticalScaling", "RestartAllContainersOnContainerExits")
"""The features that this node lists in ``status.declaredFeatures``. The API requires the list to be sorted."""
CONTROLLER_ATTACHES = "volumes.kubernetes.io/controller-managed-attach-detach"
"""The node annotation without which kube-controller-manager attaches no volumes to the node."""

MINOR = int(KUBERNETES_MINOR.removeprefix("1."))
VERSION = f"v{KUBERNETES_MINOR}.0{VERSION_SUFFIX}"
"""The version of Kubernetes that this kubelet implements."""

LEASE_S = 40
HEARTBEAT_S = 10.0
STATUS_EVERY_S = 300.0
RETRY_S = 1.0
POD_CIDR_POLL_S = 0.03
"""The initial interval at which a new node polls for its pod CIDR."""
RUNTIME_GRACE_S = 30.0
"""How long the runtime may be unreachable before the node is reported as not ready, seconds.

Pods keep running while the runtime restarts, and services must keep sending them traffic."""
PODS_MAX = 110
IMAGES_MAX, IMAGE_NAMES_MAX = 50, 5
"""The maximum number of images in the node's status, and the maximum number of names per image."""
PRESSURES = {
    MEMORY: ("KubeletHas{}Memory", "{} memory available", "Insufficient", "Sufficient"),
    DISK: ("KubeletHas{}DiskPressure", "{}disk pressure", "", "No"),
    PIDS: ("KubeletHas{}PID", "{} PID available", "Insufficient", "Sufficient"),
}
"""The reason and message templates for each pressure condition, followed by the words to insert for True and False."""


@dataclass(frozen=True)
class Identity:
    """The node's name, addresses and labels."""

    name: str
    ip: str
    port: int = 10250
    version: str = VERSION
    labels: tuple[tuple[str, str], ...] = ()
    pods_max: int = PODS_MAX
    pod_cidr: str = ""
    """The runtime's existing pod CIDR, if any. If this is empty, the control plane allocates a CIDR."""
    machine_ip: str = ""
    """The address of the node's host, if other hosts cannot reach ``ip``."""
    taints: tuple[core.Taint, ...] = ()
    """The node's initial taints. They are applied only when the Node object is created."""
    release: str = ""
    """The version of knarr."""
    tunnel: str = ""
    """The host's public key and port for encrypted traffic, as ``KEY:PORT``."""


@dataclass(frozen=True)
class RuntimeHealth:
    """The container runtime's version and health.

    ``problem`` explains why the node is not ready, and is otherwise empty.
    """

    version: str = ""
    problem: str = ""
    handlers: tuple[cri.RuntimeHandler, ...] = ()
    features: cri.RuntimeFeatures | None = None


def kubelet_version(server_version: str) -> str:
    """Return the kubelet version to report.

    Kubernetes' version skew policy forbids a version newer than the API server's.
    """
    match = re.match(r"v1\.(\d+)\.\d+", server_version)
    return match[0] + VERSION_SUFFIX if match and int(match[1]) <= MINOR else VERSION


def node_labels(identity: Identity, machine: Machine) -> dict[str, str]:
    """Return the standard node labels, together with the labels from ``--node-labels``."""
    return {
        "kubernetes.io/hostname": identity.name,
        "kubernetes.io/os": "linux",
        "kubernetes.io/arch": machine.architecture,
        "beta.kubernetes.io/os": "linux",
        "beta.kubernetes.io/arch": machine.architecture,
        **({ROOTLESS: "true"} if PRIVILEGES.is_confined else {}),
        **dict(identity.labels),
    }


def node_status(
    old: core.NodeStatus,
    identity: Identity,
    machine: Machine,
    pressures: Collection[str],
    runtime: RuntimeHealth,
    now: float,
    devices: Mapping[str, tuple[int, int]] | None = None,
) -> core.NodeStatus:
    """Compute the node's status.

    ``old`` is the previous status, which supplies transition times and the fields that other components write.
    ``pressures`` lists the active pressure conditions. ``devices`` holds the total and healthy device counts by
    resource.
    """
    status = core.NodeStatus()
    # Users advertise extended resources by adding them to the capacity.
    for name, text in {
        **{name: old.capacity[name].string for name in old.capacity},
        **node_allocatable(identity, machine),
    }.items():
        status.capacity[name].string = status.allocatable[name].string = text
    status.capacity["memory"].string = _kibibytes(machine.memory_bytes)
    for name, counts in (devices or {}).items():
        status.capacity[name].string, status.allocatable[name].string = (quantity.canonical(str(n)) for n in counts)
    if identity.ip:
        status.addresses.add(type="InternalIP", address=identity.ip)
    status.addresses.add(type="Hostname", address=identity.name)
    status.daemonEndpoints.kubeletEndpoint.Port = identity.port
    status.volumesAttached.extend(old.volumesAttached)
    status.volumesInUse.extend(old.volumesInUse)
    info = status.nodeInfo
    info.machineID = machine.machine_id
    info.systemUUID = machine.machine_id
    info.bootID = machine.boot_id
    info.kernelVersion = machine.kernel
    info.osImage = machine.os_image
    info.architecture = machine.architecture
    info.containerRuntimeVersion = runtime.version
    info.kubeletVersion = identity.version
    info.kubeProxyVersion = ""
    info.operatingSystem = "linux"
    info.runningInUserNamespace = machine.in_user_namespace
    if machine.swap_bytes:
        info.swap.capacity = machine.swap_bytes
    if runtime.features is not None:
        status.features.supplementalGroupsPolicy = runtime.features.supplemental_groups_policy
    for handler in runtime.handlers:
        features = status.runtimeHandlers.add(name=handler.name).features
        features.userNamespaces = handler.features.user_namespaces
        features.recursiveReadOnlyMounts = handler.features.recursive_read_only_mounts
    status.declaredFeatures.extend(DECLARED_FEATURES)
    # Programs such as node-problem-detector and network plugins add conditions of their own.
    status.conditions.extend(condition for condition in old.conditions if condition.type not in (*PRESSURES, "Ready"))
    for condition in _conditions(pressures, runtime):
        _stamp(condition, old, now)
        status.conditions.append(condition)
    return status


def image_statuses(images: Iterable[cri.Image]) -> list[core.ContainerImage]:
    """The runtime's images for the status of the node, largest first."""
    largest = sorted(images, key=lambda image: (-image.size, image.id))[:IMAGES_MAX]
    return [
        core.ContainerImage(names=[*image.repo_digests, *image.repo_tags][:IMAGE_NAMES_MAX], sizeBytes=image.size)
        for image in largest
    ]


def node_allocatable(identity: Identity, machine: Machine) -> dict[str, str]:
    """Return the node's allocatable resources, including the maximum number of pods."""
    return allocatable_of(machine) | {"pods": quantity.canonical(str(identity.pods_max))}


def allocatable_of(machine: Machine) -> dict[str, str]:
    """Return the allocatable CPU, memory, storage and huge pages. Huge pages are subtracted from the memory."""
    amounts = {
        "cpu": str(machine.cpus),
        "memory": _kibibytes(machine.memory_bytes - sum(total for _, total in machine.hugepages)),
        "ephemeral-storage": f"{machine.storage_bytes // 1024}Ki",
        **{f"{PREFIX}{size}": _kibibytes(total) for size, total in machine.hugepages},
    }
    return {name: quantity.canonical(text) for name, text in amounts.items()}


def _kibibytes(size: int) -> str:
    return quantity.canonical(f"{size // 1024}Ki")


def _conditions(pressures: Collection[str], runtime: RuntimeHealth) -> list[core.NodeCondition]:
    return [
        *(_pressure(type_, type_ in pressures) for type_ in PRESSURES),
        core.NodeCondition(
            type="Ready",
            status="False" if runtime.problem else "True",
            reason="KubeletNotReady" if runtime.problem else "KubeletReady",
            message=runtime.problem or "kubelet is posting ready status",
        ),
    ]


def _pressure(type_: str, is_true: bool) -> core.NodeCondition:
    reason, message, bad, good = PRESSURES[type_]
    word = bad if is_true else good
    text = f"kubelet has {message.format(word.lower() + ' ' if type_ == DISK and word else word.lower())}"
    return core.NodeCondition(type=type_, status=str(is_true), reason=reason.format(word), message=text)


def _stamp(condition: core.NodeCondition, old: core.NodeStatus, now: float) -> None:
    before = meta.find_condition(old.conditions, condition.type)
    condition.lastHeartbeatTime.seconds = int(now)
    condition.lastTransitionTime.seconds = int(now)
    if before is not None and before.status == condition.status:
        condition.lastTransitionTime.CopyFrom(before.lastTransitionTime)


def equal_ignoring_heartbeat(left: core.NodeStatus, right: core.NodeStatus) -> bool:
    """True if the statuses differ only in the heartbeat times."""
    left_copy, right_copy = core.NodeStatus(), core.NodeStatus()
    left_copy.CopyFrom(left)
    right_copy.CopyFrom(right)
    for status in (left_copy, right_copy):
        for condition in status.conditions:
            condition.ClearField("lastHeartbeatTime")
    return left_copy == right_copy


def health_of(version: cri.VersionResponse, status: cri.StatusResponse) -> RuntimeHealth:
    """The runtime's health from its responses to Version and Status."""
    failing = [c for c in status.status.conditions if not c.status and c.type in ("RuntimeReady", "NetworkReady")]
    problem = "; ".join(f"{c.type}=false reason:{c.reason} message:{c.message}" for c in failing)
    name = f"{version.runtime_name}://{version.runtime_version.removeprefix('v')}"
    features = status.features if status.HasField("features") else None
    return RuntimeHealth(name, problem, tuple(status.runtime_handlers), features)


def _set_pod_cidr(node: core.Node, pod_cidr: str) -> None:
    """Set the node's pod CIDR if it is still unset. The field is immutable afterwards."""
    if pod_cidr and not node.spec.podCIDR:
        node.spec.podCIDR = pod_cidr
        node.spec.podCIDRs[:] = [pod_cidr]


class NodeReporter:
    """Registers the node, and keeps its status and lease up to date."""

    def __init__(
        self,
        client: Client,
        runtime: Runtime,
        identity: Identity,
        machine: Machine,
        now: Callable[[], float] = time.time,
        network: PodNetwork | None = None,
    ) -> None:
        """Pass ``network`` if the kubelet must write the runtime's CNI configuration."""
        self._network = network
        self.client = client
        self.runtime = runtime
        self.identity = identity
        self.machine = machine
        self.now = now
        self.pressures: Callable[[], Collection[str]] = frozenset
        """A callback that returns the node's active pressure conditions."""
        self.devices: Callable[[], Mapping[str, tuple[int, int]]] = dict
        """A callback that returns the total and healthy device counts for each device plugin resource."""
        self.label_changes: Callable[[core.Node], Mapping[str, str | None]] = lambda node: {}
        """A callback that returns the labels to set on the Node. The value None removes a label."""
        self.find_policy_obstacle: Callable[[], str] = str
        """A callback that returns why the host cannot enforce NetworkPolicies, or an empty string if it can."""
        self.on_registered: Callable[[], None] = lambda: None
        """A callback that runs whenever the node registers, including after an error or the deletion of its Node."""
        self.node: core.Node | None = None
        self.refusal = ""
        """The message with which the API server has refused the last report, or an empty string."""
        self._reported_at = 0.0
        self._last_report: tuple[str | None, core.NodeStatus] = None, core.NodeStatus()
        self._lease: Lease | None = None
        self._last_health = RuntimeHealth()
        self._images: list[core.ContainerImage] = []
        self._runtime_cidr = self._range_problem = self._logged_problem = ""
        self._registered_at = 0.0
        self._runtime_seen_at = -RUNTIME_GRACE_S
        self._changed = asyncio.Event()

    def wake(self) -> None:
        """Request an immediate check of the node's status."""
        self._changed.set()

    async def run(self) -> None:
        """Register the node, and keep its status and Lease up to date until canceled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self._report_status(), name="node-status")
            tasks.create_task(self._renew_lease(), name="node-lease")

    async def _report_status(self) -> None:
        while True:
            wait_s = HEARTBEAT_S
            try:
                with progress.Step("the node status loop"):
                    await self._report()
                self.refusal = ""
                if not self._runtime_cidr and (age_s := self.now() - self._registered_at) < HEARTBEAT_S:
                    # The first pod waits for the CIDR. The pause grows, because a cluster may never allocate one.
                    wait_s = min(max(age_s / 2, POD_CIDR_POLL_S), RETRY_S)
            except errors.ApiError as err:
                log.info("cannot report node status", extra={"node": self.identity.name, "cause": err.message})
                self.refusal = errors.refusal_of(err)
                self.node = None
                wait_s = RETRY_S
            try:
                async with asyncio.timeout(until_tick(wait_s)):
                    await self._changed.wait()
            except TimeoutError:
                pass
            self._changed.clear()

    async def _report(self) -> None:
        """Write the node's status if it differs from the stored status, or if a periodic update is due."""
        if self.client.is_http:  # each time, since the control plane may have been upgraded
            self.identity = replace(self.identity, version=kubelet_version((await self.client.version()).version))
        if self.node is None:
            self.node = await self._register()
            self.on_registered()
        else:
            self.node = await self._read()
        if (obstacle := self.find_policy_obstacle()) != self.node.metadata.annotations.get(POLICY_OBSTACLE, ""):
            patch = {"metadata": {"annotations": {POLICY_OBSTACLE: obstacle or None}}}
            self.node = await self.client.patch(core.Node, self.identity.name, patch)
        if labels := self.label_changes(self.node):
            self.node = await self.client.patch(core.Node, self.identity.name, {"metadata": {"labels": labels}})
        await self._update_runtime_cidr(self.node.spec.podCIDR)
        await self._list_images()
        now = self.now()
        health = await self._health()
        self._log_readiness(health.problem)
        # A negative age means that the clock was set back, which must not postpone the report.
        due = not 0 <= now - self._reported_at < STATUS_EVERY_S
        changed = self._changed_node(self.node, health, now)
        # Kubernetes drops the fields that its version lacks, so compare with what was sent, if that is still stored.
        version, sent = self._last_report
        current = sent if version == self.node.metadata.resourceVersion else self.node.status
        if due or not equal_ignoring_heartbeat(changed.status, current):
            try:
                self.node = await self.client.update_status(changed)
            except errors.Conflict, errors.Forbidden:  # such as a changed taint, for which Kubernetes returns 403
                newest = await self.client.get(core.Node, self.identity.name)
                self.node = await self.client.update_status(self._changed_node(newest, health, now))
            self._reported_at = now
            self._last_report = (self.node.metadata.resourceVersion, changed.status)

    def _log_readiness(self, problem: str) -> None:
        """Log changes in the node's readiness. ``ctl up`` shows these messages while it waits for the node."""
        if problem and problem != self._logged_problem:
            log.info("node is not ready", extra={"cause": problem})
        elif self._logged_problem and not problem:
            log.info("node is ready")
        self._logged_problem = problem

    async def _list_images(self) -> None:
        with suppress(RuntimeCallError, TimeoutError):  # the last list stays
            async with asyncio.timeout(RETRY_S):
                self._images = image_statuses((await self.runtime.call("ListImages", cri.ListImagesRequest())).images)

    async def _read(self) -> core.Node:
        return await self.client.get(core.Node, self.identity.name)

    def _changed_node(self, node: core.Node, health: RuntimeHealth, now: float) -> core.Node:
        changed: core.Node = meta.copy_of(node)
        status = node_status(node.status, self.identity, self.machine, self.pressures(), health, now, self.devices())
        status.images.extend(self._images)
        changed.status.CopyFrom(status)
        return changed

    async def _register(self) -> core.Node:
        labels = node_labels(self.identity, self.machine)
        node = core.Node()
        node.metadata.name = self.identity.name
        node.metadata.labels.update(labels)
        node.spec.taints.extend(self.identity.taints)
        annotations = {MACHINE: self.identity.machine_ip, RELEASE: self.identity.release, TUNNEL: self.identity.tunnel}
        node.metadata.annotations.update({name: text for name, text in annotations.items() if text})
        node.metadata.annotations[CONTROLLER_ATTACHES] = "true"
        _set_pod_cidr(node, self.identity.pod_cidr)
        now = self.now()
        health = await self._health()
        try:
            # Include the status, so that the control plane does not consider the node not ready and taint it.
            created = await self.client.create(self._changed_node(node, health, now))
            log.info("registered node", extra={"node": self.identity.name})
            self._reported_at = self._registered_at = now
            return created
        except errors.AlreadyExists:
            existing = await self.client.get(core.Node, self.identity.name)
        desired: core.Node = meta.copy_of(existing)
        desired.metadata.labels.pop(ROOTLESS, None)
        desired.metadata.labels.update(labels)
        desired.metadata.annotations.pop(TUNNEL, None)
        desired.metadata.annotations.update(node.metadata.annotations)
        _set_pod_cidr(desired, self.identity.pod_cidr)
        return existing if desired == existing else await self.client.update(desired)

    async def _update_runtime_cidr(self, pod_cidr: str) -> None:
        """Pass the node's pod CIDR to the runtime.

        If the runtime rejects the CIDR, the node is reported as not ready, because its pods would get another node's
        addresses.
        """
        if pod_cidr and pod_cidr != self._runtime_cidr:
            network = cri.NetworkConfig(pod_cidr=pod_cidr)
            request = cri.UpdateRuntimeConfigRequest(runtime_config=cri.RuntimeConfig(network_config=network))
            try:
                await self.runtime.call("UpdateRuntimeConfig", request)
                if self._network is not None:
                    await self._network.provide(pod_cidr)
                self._runtime_cidr = pod_cidr
                self._range_problem = ""
            except RuntimeCallUnimplemented:  # the runtime gets its addresses elsewhere
                self._runtime_cidr = pod_cidr
            except (RuntimeCallError, OSError) as err:
                if not (isinstance(err, RuntimeCallError) and err.unavailable):
                    self._range_problem = f"the runtime rejected the pod CIDR {pod_cidr}: {err}"
                log.warning("cannot set the pod CIDR in the runtime", extra={"cause": str(err)})

    async def _health(self) -> RuntimeHealth:
        try:
            version = await self.runtime.version()
            status = await self.runtime.status()
        except RuntimeCallError as err:
            if self.now() - self._runtime_seen_at < RUNTIME_GRACE_S:
                return replace(self._last_health, problem=self._range_problem)
            return replace(self._last_health, problem=f"container runtime is down: {err}")
        self._last_health = health_of(version, status)
        self._runtime_seen_at = self.now()
        return replace(self._last_health, problem=self._range_problem or self._last_health.problem)

    async def _renew_lease(self) -> None:
        while True:
            wait_s = HEARTBEAT_S
            try:
                async with asyncio.timeout(HEARTBEAT_S):
                    await self._renew()
            except (errors.ApiError, TimeoutError) as err:
                log.info("cannot renew node lease", extra={"node": self.identity.name, "cause": str(err)})
                wait_s = RETRY_S
            await asyncio.sleep(until_tick(wait_s))

    async def _renew(self) -> None:
        """Renew or create the node's Lease. A cached copy normally avoids the need to read the Lease first."""
        lease, self._lease = self._lease, None
        if lease is not None:
            with suppress(errors.Conflict, errors.NotFound):
                self._lease = await self.client.update(self._with_renewal(lease))
                return
        try:
            lease = await self.client.get(Lease, self.identity.name, namespace=LEASE_NAMESPACE)
        except errors.NotFound:
            self._lease = await self.client.create(self._with_renewal(Lease()))
        else:
            self._lease = await self.client.update(self._with_renewal(lease))

    def _with_renewal(self, lease: Lease) -> Lease:
        """Set the Lease's renewal time to now, make the node its owner, and return the Lease."""
        lease.metadata.name, lease.metadata.namespace = self.identity.name, LEASE_NAMESPACE
        if self.node is not None and not lease.metadata.ownerReferences:
            node = self.node.metadata
            lease.metadata.ownerReferences.add(apiVersion="v1", kind="Node", name=node.name, uid=node.uid)
        lease.spec.holderIdentity = self.identity.name
        lease.spec.leaseDurationSeconds = LEASE_S
        lease.spec.renewTime.CopyFrom(times.now_micro())
        return lease
