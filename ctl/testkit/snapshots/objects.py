"""Rewrites the objects in a snapshot so that they fit a new cluster.

IP addresses are moved to the same positions in the new cluster's ranges. Node ports are reassigned, unless a manifest
has set them. Pod statuses and held Leases are reset, so that pods do not look ready before they run, and operators do
not wait for their old Lease to expire.
"""

from collections.abc import Callable, Collection, Mapping
from ipaddress import IPv4Address, IPv4Network
from random import Random
from typing import Any

from knarr.control.api import meta
from knarr.control.api.codec import from_envelope, to_envelope
from knarr.control.api.kinds import by_name
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.coordination_v1_pb2 import Lease
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IPAddress, ServiceCIDR

DISCARDED = (b"/registry/events/", b"/registry/masterleases/")
ADDRESSES = by_name("ipaddresses").registry_prefix.encode()
ALLOCATIONS = (b"/registry/ranges/", ADDRESSES, b"/registry/servicecidrs/kubernetes")
"""The store keys for IP and port allocations. They are dropped, because kube-apiserver rebuilds them at startup."""
NODE_PORTS = range(30000, 32768)


def move_ports(used: Collection[int], random: Random) -> dict[int, int]:
    """Map each node port in ``used`` to a random unused node port, as long as enough are free."""
    free = sorted(set(NODE_PORTS).difference(used))
    return dict(zip(used, random.sample(free, min(len(used), len(free))), strict=False))


class Adaptation:
    """A restore callback that adapts stored objects from the cluster settings ``old`` to the settings ``new``."""

    def __init__(self, old: Settings, new: Settings, ports: Mapping[int, int]) -> None:
        self._ports = ports
        self._ranges = [*zip(map(IPv4Network, old.ranges), map(IPv4Network, new.ranges), strict=True)]
        # Each function changes an object in place, and returns whether to keep it.
        edits: dict[str, Callable[[Any], bool]] = {
            "services": self._service,
            "servicecidrs": self._service_cidr,
            "nodes": self._node,
            "pods": _pod,
            "deployments": _workload,
            "replicasets": _workload,
            "statefulsets": _workload,
            "daemonsets": _daemon_set,
            "endpoints": _endpoints,
            "endpointslices": _slice,
            "ingresses": _ingress,
            "leases": _lease,
        }
        self._discarded: tuple[bytes, ...] = DISCARDED
        if new.control_plane.is_upstream:
            self._discarded += ALLOCATIONS
            del edits["servicecidrs"]
        self._edits = {by_name(name).registry_prefix.encode(): edit for name, edit in edits.items()}

    def __call__(self, key: bytes, value: bytes) -> tuple[bytes, bytes] | None:
        """Return the rewritten key and value, or None to drop the object. Raises DecodeError."""
        if key.startswith(self._discarded):
            return None
        if key.startswith(ADDRESSES):
            address: IPAddress = from_envelope(value)
            address.metadata.name = self.translate(address.metadata.name)
            return ADDRESSES + address.metadata.name.encode(), to_envelope(address)
        for prefix, edit in self._edits.items():
            if key.startswith(prefix):
                return (key, to_envelope(obj)) if edit(obj := from_envelope(value)) else None
        return key, value

    def translate(self, text: str) -> str:
        """Move an IP address or CIDR from the old cluster's ranges to the new cluster's. Other values are unchanged."""
        host, slash, length = text.partition("/")
        try:
            address = IPv4Address(host)
        except ValueError:
            return text
        for old, new in self._ranges:
            if address in old:
                return f"{new[int(address) - int(old[0])]}{slash}{length}"
        return text

    def _service(self, service: core.Service) -> bool:
        spec = service.spec
        for name in ("clusterIP", "loadBalancerIP"):
            if address := getattr(spec, name):
                setattr(spec, name, self.translate(address))
        spec.clusterIPs[:] = [*map(self.translate, spec.clusterIPs)]
        owned = b"".join(entry.fieldsV1.Raw for entry in service.metadata.managedFields)
        if b'"f:nodePort"' not in owned and b'"f:healthCheckNodePort"' not in owned:  # the server has chosen them
            for port in spec.ports:
                if port.nodePort:
                    port.nodePort = self._ports.get(port.nodePort, port.nodePort)
            if spec.healthCheckNodePort:
                spec.healthCheckNodePort = self._ports.get(spec.healthCheckNodePort, spec.healthCheckNodePort)
        for ingress in service.status.loadBalancer.ingress:
            if ingress.ip:
                ingress.ip = self.translate(ingress.ip)
        return True

    def _service_cidr(self, range_: ServiceCIDR) -> bool:
        range_.spec.cidrs[:] = [*map(self.translate, range_.spec.cidrs)]
        return True

    def _node(self, node: core.Node) -> bool:
        if node.spec.podCIDR:
            node.spec.podCIDR = self.translate(node.spec.podCIDR)
        node.spec.podCIDRs[:] = [*map(self.translate, node.spec.podCIDRs)]
        for address in node.status.addresses:
            address.address = self.translate(address.address)
        for condition in node.status.conditions:  # the start waits for a heartbeat from after it began
            condition.ClearField("lastHeartbeatTime")
        return True


def _pod(pod: core.Pod) -> bool:
    """Make a pod that has not finished look as if it had just been scheduled."""
    if not meta.pod_is_finished(pod):
        scheduled = [condition for condition in pod.status.conditions if condition.type == "PodScheduled"]
        claims = pod.status.resourceClaimStatuses
        status = core.PodStatus(
            phase="Pending", qosClass=pod.status.qosClass, conditions=scheduled, resourceClaimStatuses=claims
        )
        pod.status.CopyFrom(status)
    return True


def _workload(workload: apps.Deployment | apps.ReplicaSet | apps.StatefulSet) -> bool:
    workload.status.ClearField("readyReplicas")
    workload.status.ClearField("availableReplicas")
    return True


def _daemon_set(daemon_set: apps.DaemonSet) -> bool:
    daemon_set.status.numberReady = daemon_set.status.numberAvailable = 0
    return True


def _endpoints(endpoints: core.Endpoints) -> bool:
    addresses = (item for subset in endpoints.subsets for item in (*subset.addresses, *subset.notReadyAddresses))
    if any(address.targetRef.kind == "Pod" for address in addresses):
        endpoints.ClearField("subsets")
    return True


def _slice(endpoint_slice: EndpointSlice) -> bool:
    if any(endpoint.targetRef.kind == "Pod" for endpoint in endpoint_slice.endpoints):
        endpoint_slice.ClearField("endpoints")
    return True


def _ingress(ingress: Ingress) -> bool:
    ingress.status.loadBalancer.ClearField("ingress")
    return True


def _lease(lease: Lease) -> bool:
    return not lease.spec.holderIdentity
