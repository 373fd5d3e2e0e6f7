"""Computes the names, addresses and ports that follow from the settings of a cluster.

``setting_fields.py`` declares the settings, ``resolution.py`` chooses their values for a start, and
``settings_file.py`` stores them.
"""

from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import TYPE_CHECKING

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.state import ranges as address_ranges
from knarr.ctl.local.state.control_plane import ControlPlane
from knarr.ctl.local.state.layout import ETCD, STORE_CLIENT, Layout
from knarr.ctl.local.state.node_specs import NodeSpec, spec_of
from knarr.ctl.local.state.setting_fields import SettingFields

if TYPE_CHECKING:
    from knarr.rpc.tls import TLS

PORTS = {
    "store": 2379,
    "store-peer": 2380,
    "apiserver": 7443,
    "rest": 6443,
    "kubelet": 10250,
    "proxy": 10256,
    "controllers": 10257,
    "hollow": 10260,
    "addons": 10261,
    "scheduler": 10259,
    "registry": 10262,
    "registry-borrowed": 5000,
}
"""The default port of each component, before ``--port-offset`` is added."""

NODES_MAX = 50
"""The largest number of nodes on one host."""
HOLLOW_MAX = 1000
"""The largest number of hollow nodes."""
GPU_SHARES_MAX = 1000
"""The largest number of pods that may share a GPU."""

GRACE_S_MIN = 15.0
"""The minimum node monitor grace period. With less, healthy nodes would also count as lost."""


@dataclass(frozen=True)
class Settings(SettingFields):
    """The cluster settings of this host, with the names, addresses and ports that follow from them."""

    @property
    def control_plane(self) -> ControlPlane:
        """The kind and version of the cluster's control plane. The version is unknown on worker nodes."""
        is_upstream = bool(self.kubernetes_version) or self.is_guest
        version = "" if self.joined else self.kubernetes_version
        return ControlPlane(is_upstream, version, self.kubernetes_dir)

    @property
    def grpc_server(self) -> str:
        """The address of the cluster's gRPC API, or an empty string if the cluster has none."""
        return "" if self.control_plane.is_upstream else self.address("apiserver")

    @property
    def api_server(self) -> str:
        """The API endpoint for local clients: the gRPC address if there is one, and otherwise the HTTPS URL."""
        first = self.address("apiserver").partition(",")[0]
        return self.grpc_server or f"https://{first.removeprefix('https://')}"

    def port(self, listener: str) -> int:
        """Return the port of a listener, such as "apiserver" or "store", with all offsets applied."""
        if listener == "apiserver" and self.kubernetes_version:  # kube-apiserver has only one
            listener = "rest"
        if listener == "rest" and self.api_port:
            return self.api_port
        if listener == "registry" and not self.has_node:  # there is no proxy to redirect the usual port
            return self.port("registry-borrowed") or PORTS[listener] + self.port_offset
        if listener == "registry-borrowed" and self.registry_port is not None:
            return self.registry_port
        steps = {"rest": self.rest_step, "apiserver": self.api_step, "store-peer": self.api_step}
        return PORTS[listener] + self.port_offset + steps.get(listener, 0)

    def address(self, listener: str) -> str:
        """Return the ``host:port`` at which clients on this host reach a listener, such as "apiserver"."""
        if listener == "apiserver" and self.joined:
            return self.joined
        return self.at(self.node_ip if listener == "kubelet" else "127.0.0.1", listener)

    def at(self, host: str, listener: str) -> str:
        """Return ``host:port`` for the given host and listener name."""
        return f"[{host}]:{self.port(listener)}" if ":" in host else f"{host}:{self.port(listener)}"

    @property
    def addresses(self) -> list[str]:
        """This host's current IP address, preceded by any old addresses that other hosts may still use."""
        return [address for address in (*self.moved_from.split(","), self.node_ip) if address]

    @property
    def wireguard_port(self) -> int:
        """The UDP port for WireGuard traffic, which is different for each cluster on this host."""
        return 51820 + self.network

    @property
    def is_guest(self) -> bool:
        """Whether this host is a node of a cluster that does not run knarr."""
        return self.joined.startswith("https://")

    @property
    def is_founding_host(self) -> bool:
        """Whether the cluster was created on this host. Only then does ``ctl up`` choose the pod CIDR and start a
        registry."""
        return not self.joined and "," not in self.members

    @property
    def is_routed(self) -> bool:
        """Whether the host reaches the cluster's own addresses. If not, it reaches only the forwarded ports."""
        return self.isolation.has_bridges and not rootless_user()

    @property
    def has_registry(self) -> bool:
        """Whether this host runs the local image registry.

        The host on which the cluster was created runs the registry, with two exceptions. A ``ctl kind`` cluster has no
        registry unless ``--mirror`` is set. A rootless cluster without a node never has one, because the registry would
        listen on the host's network, where other users could pull images from it.
        """
        if not self.has_node and rootless_user():
            return False
        return self.is_founding_host and (not self.cluster_name or bool(self.mirror))

    @property
    def borrowed_port(self) -> int:
        """The registry's optional extra port on localhost, usually 5000, or 0 if it is disabled.

        Any other program can take this port over, so knarr itself always uses the registry's main port.
        """
        return self.port("registry-borrowed") if self.has_registry and self.has_node else 0

    @property
    def has_members(self) -> bool:
        """Whether this host runs a member of the built-in store that is set up for several control planes."""
        return bool(self.members) and not self.store

    @property
    def store_peer(self) -> str:
        """The peer URL of this host's store member. With an external etcd, the URL only identifies the host."""
        return f"https://{self.at(self.node_ip if self.members else '127.0.0.1', 'store-peer')}"

    @property
    def store_client(self) -> str:
        """The store's address for clients."""
        return self.address("store")

    @property
    def bridge(self) -> str:
        """The bridge that connects the node's pods."""
        return f"knarr{self.network}"

    @property
    def pod_cidr(self) -> str:
        """The CIDR from which the first node's pods get their addresses."""
        return self.node_range(0)

    def node_range(self, index: int) -> str:
        """Return the /24 pod subnet at the zero-based ``index``. A negative index counts from the end."""
        pods = address_ranges.default_pods(self.network) if self.is_guest else self.cluster_cidr
        return address_ranges.node_range(pods, index % address_ranges.node_count(pods))

    def spec_of(self, number: int) -> NodeSpec:
        """What ``--node-spec`` specifies for a node, counted from 1. Raises ValueError."""
        return spec_of(self.node_specs.split(), number)

    @property
    def ip_for_pods(self) -> str:
        """The IP address at which pods reach this host. If the host is offline, this is the bridge's address."""
        has_bridge_only = ip_address(self.node_ip).is_loopback and self.has_node and not self.runtime
        return address_ranges.address_in(self.pod_cidr, 1) if has_bridge_only else self.node_ip

    @property
    def external_runtime_cidr(self) -> str:
        """The pod CIDR for an external runtime. The built-in runtime may run too, so it has a different range."""
        return self.node_range(-1)

    @property
    def cluster_cidr(self) -> str:
        """The CIDR that contains the pod addresses of all nodes."""
        return self.pods or address_ranges.default_pods(self.network)

    @property
    def service_cidr(self) -> str:
        """The CIDR from which Services get their cluster IPs."""
        return self.services or address_ranges.default_services(self.network)

    @property
    def kubernetes(self) -> str:
        """The address at which pods reach the HTTP API: the first service address, as in every Kubernetes cluster."""
        return address_ranges.address_in(self.service_cidr, 1)

    @property
    def cluster_dns(self) -> str:
        """The address of the cluster's DNS: the tenth service address, as is usual."""
        if self.is_guest:
            return self.dns
        return address_ranges.address_in(self.service_cidr, 10)

    @property
    def load_balancer_cidr(self) -> str:
        """The CIDR for LoadBalancer Services, or an empty string if this host has joined a non-knarr cluster."""
        if self.is_guest:
            return ""
        return f"10.98.{self.network}.0/24"

    @property
    def ranges(self) -> list[str]:
        """The ranges of all pods and services."""
        return [cidr for cidr in (self.cluster_cidr, self.service_cidr, self.load_balancer_cidr) if cidr]


def store_of(layout: Layout, settings: Settings) -> tuple[list[str], TLS | None]:
    """Return the store's client URLs, and the TLS credentials for connecting to it."""
    if not settings.store:
        return [f"https://{settings.store_client}"], layout.tls(STORE_CLIENT)
    tls = replace(layout.tls(ETCD), go_rules=True) if settings.store.startswith("https:") else None
    return settings.store.split(","), tls
