"""The settings of a cluster (names, networks, ports): their flags, and the addresses that follow from them.

``resolution.py`` chooses their values for a start, and ``settings_file.py`` stores them.
"""

from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields, replace
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.local.state import ranges as address_ranges
from knarr.ctl.local.state.addresses import own_address
from knarr.ctl.local.state.control_plane import ControlPlane
from knarr.ctl.local.state.layout import ETCD, STORE_CLIENT, Layout
from knarr.ctl.local.state.node_specs import NodeSpec, normalize, spec_of
from knarr.ctl.local.state.options import (
    BACKUPS,
    NODES,
    PLANES,
    age,
    endpoints,
    host_and_port,
    host_names,
    key_prefix,
    log_size,
    policy_text,
    program_flag,
    registry_name,
    setting,
    size_limit,
    switches,
)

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
"""The port of each listener, without the offset."""

NODES_MAX = 50
"""The largest number of nodes on one host."""
HOLLOW_MAX = 1000
"""The largest number of hollow nodes."""

GRACE_S_MIN = 15.0
"""The minimum node monitor grace period. With less, healthy nodes would also count as lost."""


@dataclass(frozen=True)
class Settings:
    """All settings of this host. Those with a flag come first, in the order of ``ctl up --help``.

    ``ctl up`` refuses a change that gives a running component other flags, and asks for ``ctl down``.
    """

    node_name: str = setting(
        MISSING, "--node-name", "Name of the node; default: the host name.", metavar="NAME", to=(BACKUPS,)
    )
    node_ip: str = setting(
        MISSING, "--node-ip", "Address at which other hosts reach this one; default: that of its default route.",
        type=own_address, metavar="ADDRESS",
    )  # fmt: skip
    port_offset: int = setting(
        0, "--port-offset", "Add N to every port, for a second cluster on this host.", type=int, metavar="N"
    )
    network: int = setting(
        0, "--network", "Use the Nth set of address ranges; default the first free one.",
        type=int, metavar="N", to=(NODES, BACKUPS),
    )  # fmt: skip
    pods: str = setting(
        "", "--pod-network-cidr", "Addresses of all pods, for a new cluster; default: those of --network.",
        type=address_ranges.pod_range, metavar="CIDR", to=(NODES, BACKUPS),
    )  # fmt: skip
    services: str = setting(
        "", "--service-cidr", "Cluster IPs of Services, for a new cluster; default: those of --network.",
        type=address_ranges.service_range, metavar="CIDR", to=(NODES, BACKUPS),
    )  # fmt: skip
    nodes: int = setting(
        1, "--nodes", "Number of nodes, all on this host; default 1.", type=int, metavar="N", to=(BACKUPS,)
    )
    node_specs: str = setting(
        "", "--node-spec",
        "Size, labels and taints of the Nth node, or of all: 2:cpu=1,memory=1Gi,label=zone=a,taint=gpu:NoSchedule; "
        "repeatable. Default: the size of the host. Other keys: name, max-pods, "
        "mount=HOST_PATH:NODE_PATH[:ro][:rslave], port=[ADDRESS:]HOST_PORT:NODE_PORT[/udp].",
        type=normalize, multiple=True, metavar="[N:]KEY=VALUE,...", to=(BACKUPS,),
    )  # fmt: skip
    """The values of the flag, separated by blanks."""
    hollow: int = setting(
        0, "--hollow",
        "Number of additional nodes that run no containers, for tests of schedulers and operators; default none.",
        type=int, metavar="N",
    )  # fmt: skip
    node_files: bool = setting(
        False, "--node-files/--no-node-files",
        "Give each node its own directory tree for hostPath volumes, as kind does (default off: they are paths of "
        "this host).", to=(BACKUPS,),
    )  # fmt: skip
    node_networks: bool = setting(
        False, "--node-networks",
        "Give the first node of a new cluster its own address and ports, like the others. Only the ports that "
        "--node-spec names are published on this host.", is_flag=True, to=(BACKUPS,),
    )  # fmt: skip
    api_port: int = setting(
        0, "--apiserver-port", "Port of Kubernetes' HTTP API; default 6443 plus --port-offset.",
        type=cli.at_least(1), metavar="PORT",
    )  # fmt: skip
    api_names: str = setting(
        "", "--apiserver-cert-extra-sans", "Additional names and addresses in the API server's certificate.",
        type=host_names, metavar="NAME,...", to=(PLANES, BACKUPS),
    )  # fmt: skip
    lan: str = setting(
        "", "--load-balancer-range",
        "Free addresses of this network for services of type LoadBalancer, so that all hosts in it can reach them.",
        metavar="CIDR", to=(NODES, BACKUPS),
    )  # fmt: skip
    wireguard: bool = setting(
        False, "--encrypt/--no-encrypt",
        "Encrypt traffic between pods on different hosts, with WireGuard (default off).", to=(NODES, BACKUPS),
    )  # fmt: skip
    kernel_path: bool = setting(
        True, "--kernel-path/--no-kernel-path",
        "Balance pods' connections to services in the kernel, which preserves source addresses (default).",
        to=(NODES, BACKUPS),
    )  # fmt: skip
    node_grace_s: float = setting(
        40.0, "--node-monitor-grace-period", "How long a node may be unresponsive before it is lost; default 40s.",
        type=parse_duration, metavar="TIME", to=(PLANES, BACKUPS),
    )  # fmt: skip
    mirror: str = setting(
        "", "--mirror", "Cache images of this registry in the local one, for offline use.",
        type=registry_name, metavar="REGISTRY", to=(BACKUPS,),
    )  # fmt: skip
    pushes: str = setting(
        "root", "--registry-pushes", "Which users of this host may push to the local registry; default root.",
        type=cli.choice("root", "everybody", "nobody"),
    )  # fmt: skip
    registry_port: int | None = setting(
        None, "--registry-port",
        "Port of localhost that leads to the local registry while nothing else uses it; default 5000 plus "
        "--port-offset, 0 for none.",
        type=cli.at_least(0), metavar="PORT",
    )  # fmt: skip
    docker_tcp: str = setting(
        "", "--docker-tcp", "Also serve Docker's API at this address, to clients with its certificate; default off.",
        type=host_and_port, metavar="HOST:PORT",
    )  # fmt: skip
    docker_log_bytes_max: int | None = setting(
        None, "--docker-log-max-size",
        "Rotate the log of a Docker container at this size, unless it sets max-size; default 20Mi, 0 for no limit.",
        type=size_limit, metavar="SIZE",
    )  # fmt: skip
    docker_log_files: int | None = setting(
        None, "--docker-log-max-files", "Number of log files to keep for such a container; default 5.",
        type=cli.at_least(1), metavar="N",
    )  # fmt: skip
    build_cache_bytes_max: int = setting(
        10 << 30, "--build-cache-max-size",
        "Limit of the build cache, cache mounts included; default 10Gi, 0 for no limit.",
        type=size_limit, metavar="SIZE",
    )  # fmt: skip
    id_emulation: bool = setting(
        True, "--id-emulation/--no-id-emulation",
        "Without root and subordinate IDs, fake changes of users and file owners in containers (default).",
    )  # fmt: skip
    keep_id: bool = setting(
        False, "--keep-id/--no-keep-id",
        "Without root, map a container's non-root user to you, so that it can write to bind mounts (default off).",
        to=(BACKUPS,),
    )  # fmt: skip
    rest: bool = setting(
        False, "--rest/--no-rest", "Serve Kubernetes' HTTP API, for kubectl and pods (default).", to=(BACKUPS,)
    )
    encrypt: bool | None = setting(
        None, "--encrypt-secrets/--no-encrypt-secrets", "Encrypt secrets in the store (default off).",
        to=(PLANES, BACKUPS),
    )  # fmt: skip
    """False: the apiserver no longer encrypts, but it still decrypts."""
    store: str = setting(
        "", "--store-endpoints",
        "Keep all objects in this existing etcd cluster, instead of the built-in store.",
        type=endpoints, metavar="URL,...", to=(PLANES,),
    )  # fmt: skip
    store_prefix: str = setting(
        "", "--store-prefix", "Prefix for all keys, such as /knarr, if that etcd is shared with other applications.",
        type=key_prefix, metavar="PREFIX", to=(PLANES,),
    )  # fmt: skip
    restart: bool = setting(True, "--restart/--no-restart", "Restart components that exit (default).")
    log_bytes_max: int = setting(
        10 << 20, "--log-max-size", "Rotate the log of a component when it is larger; default 10Mi.",
        type=log_size, metavar="SIZE",
    )  # fmt: skip
    log_files: int = setting(
        5, "--log-max-files", "Number of log files to keep per component; default 5.", type=cli.at_least(1), metavar="N"
    )
    """The current file counts, too."""
    history: str = setting(
        "", "--history", "Keep the versions of all objects for this time, such as 24h; default 3h.",
        type=age, metavar="TIME",
    )  # fmt: skip
    audit: bool = setting(
        False, "--audit-log/--no-audit-log", "Record requests to the API in logs/audit.log (default off).",
        to=(PLANES, BACKUPS),
    )  # fmt: skip
    audit_policy: str = setting(
        "", "--audit-policy", "Record what this audit Policy selects; default the metadata of all requests.",
        type=policy_text, metavar="FILE", to=(PLANES, BACKUPS),
    )  # fmt: skip
    """The policy itself, not the name of its file."""
    kubernetes_dir: str = setting(
        "", "--kubernetes",
        "Run Kubernetes' own API server, controller manager and scheduler: a version to download, such as 1.34, or a "
        "directory with the three programs. Default: knarr's control plane.",
        metavar="VERSION|DIRECTORY", to=(BACKUPS,),
    )  # fmt: skip
    feature_gates: str = setting(
        "", "--feature-gates", "Feature gates for the three programs of --kubernetes.",
        type=switches, multiple=True, metavar="NAME=BOOL,...", to=(BACKUPS,),
    )  # fmt: skip
    runtime_config: str = setting(
        "", "--runtime-config", "APIs to enable or disable with --kubernetes, such as api/alpha=true.",
        type=switches, multiple=True, metavar="API=BOOL,...", to=(BACKUPS,),
    )  # fmt: skip
    apiserver_args: str = setting(
        "", "--kube-apiserver-arg", "Additional flag for kube-apiserver; repeatable.",
        type=program_flag, multiple=True, metavar="NAME=VALUE", to=(BACKUPS,),
    )  # fmt: skip
    controller_manager_args: str = setting(
        "", "--kube-controller-manager-arg", "Additional flag for kube-controller-manager; repeatable.",
        type=program_flag, multiple=True, metavar="NAME=VALUE", to=(BACKUPS,),
    )  # fmt: skip
    scheduler_args: str = setting(
        "", "--kube-scheduler-arg", "Additional flag for kube-scheduler; repeatable.",
        type=program_flag, multiple=True, metavar="NAME=VALUE", to=(BACKUPS,),
    )  # fmt: skip
    """These three hold the flags as a shell would quote them."""

    kubernetes_version: str = setting("", to=(NODES, BACKUPS))
    """The version of the programs of ``--kubernetes``, such as 1.34.3; empty with knarr's control plane."""
    cluster_name: str = ""
    """The name of a cluster of ``ctl kind``."""
    docker_socket: str = ""
    """The socket of the Docker daemon whose containers the nodes of such a cluster reach by name, as registries."""
    watch_cache: bool = True
    """Whether kube-apiserver may cache. On an old etcd its cache lags behind, and new watches time out."""
    card: str = ""
    """The network interface with ``node_ip``. When the host loses that address, it takes the interface's next one."""
    moved_from: str = ""
    """The former addresses of this host, comma-separated, until all other hosts know the new one."""
    rest_step: int = 0
    api_step: int = 0
    """The number that is added to the ports of the HTTP API and of the gRPC API, if a cluster whose offset differs by
    1,000 has the usual one. The store's peer port moves with the gRPC API's: other hosts compute one from the
    other."""
    rest_postponed: bool = False
    """Whether the HTTP API is off only because its port was taken, so that the next start tries again."""
    tokens: bool = setting(False, to=(BACKUPS,))
    """Whether service accounts get tokens. This is on from the first use of ``rest``, even if ``rest`` is turned off
    later: pods from that time need tokens to start again."""
    joined: str = ""
    """The API server of the cluster that this host has joined; empty if it has its own. A URL if it is not a knarr
    cluster, and has only Kubernetes' HTTP API."""
    dns: str = ""
    """The DNS of such a cluster."""
    proxy: bool = True
    """Whether this host has a proxy. Such a cluster may run its own on each node."""
    members: str = ""
    """The control planes when this host joined, as NAME=URL,... with the URLs of their members of the store;
    empty while there are no others."""
    restored: bool = False
    """Whether the cluster was restored from a backup. Its nodes have their addresses already."""
    runtime: str = ""
    """The CRI socket of an external runtime, as a URL; empty for the built-in runtime."""
    has_node: bool = True
    """Whether pods can run on this host. In a container that is not privileged, only the control plane runs."""

    @property
    def control_plane(self) -> ControlPlane:
        """The control plane of the cluster. A worker does not learn of upgrades, so it does not know the version."""
        is_upstream = bool(self.kubernetes_version) or self.is_guest
        version = "" if self.joined else self.kubernetes_version
        return ControlPlane(is_upstream, version, self.kubernetes_dir)

    @property
    def grpc_server(self) -> str:
        """The address of the cluster's gRPC API; empty if it has none."""
        return "" if self.control_plane.is_upstream else self.address("apiserver")

    @property
    def api_server(self) -> str:
        """What the clients on this host connect to: the gRPC API, or else the URL of the HTTP API."""
        first = self.address("apiserver").partition(",")[0]
        return self.grpc_server or f"https://{first.removeprefix('https://')}"

    def port(self, listener: str) -> int:
        """The port of one listener of ``PORTS``."""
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
        """``host:port`` of one listener. It is on loopback, except the kubelet's, which is on the node's address, and
        the API server of a cluster that this host has joined."""
        if listener == "apiserver" and self.joined:
            return self.joined
        return self.at(self.node_ip if listener == "kubelet" else "127.0.0.1", listener)

    def at(self, host: str, listener: str) -> str:
        """``host:port`` of one listener on the address ``host``."""
        return f"[{host}]:{self.port(listener)}" if ":" in host else f"{host}:{self.port(listener)}"

    @property
    def addresses(self) -> list[str]:
        """The addresses by which the cluster may know this host."""
        return [address for address in (*self.moved_from.split(","), self.node_ip) if address]

    @property
    def wireguard_port(self) -> int:
        """The UDP port for encrypted traffic: usually WireGuard's, another one for each additional cluster."""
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
    def has_registry(self) -> bool:
        """Whether this host runs the local registry. Scripts for kind start and announce their own."""
        return self.is_founding_host and (not self.cluster_name or bool(self.mirror))

    @property
    def borrowed_port(self) -> int:
        """The port of localhost that leads to the local registry while nothing else uses it; 0 if there is none.

        It is for the user's scripts. knarr itself uses ``address("registry")``, which never leads to another registry.
        """
        return self.port("registry-borrowed") if self.has_registry and self.has_node else 0

    @property
    def has_members(self) -> bool:
        """Whether this host has one of several members of the store."""
        return bool(self.members) and not self.store

    @property
    def store_peer(self) -> str:
        """The URL at which other members of the store reach this host's. With etcd there is none, and the URL only
        locates the control plane."""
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
        """Addresses of the first node's pods."""
        return self.node_range(0)

    def node_range(self, index: int) -> str:
        """Addresses for the pods of a runtime on this host, counted from 0; if negative, from the end."""
        pods = address_ranges.default_pods(self.network) if self.is_guest else self.cluster_cidr
        return address_ranges.node_range(pods, index % address_ranges.node_count(pods))

    def spec_of(self, number: int) -> NodeSpec:
        """What ``--node-spec`` specifies for a node, counted from 1. Raises ValueError."""
        return spec_of(self.node_specs.split(), number)

    @property
    def ip_for_pods(self) -> str:
        """This host's address for pods. Without a network, it is that of the built-in runtime's bridge."""
        has_bridge_only = ip_address(self.node_ip).is_loopback and self.has_node and not self.runtime
        return address_ranges.address_in(self.pod_cidr, 1) if has_bridge_only else self.node_ip

    @property
    def external_runtime_cidr(self) -> str:
        """Addresses for pods of a node with an external runtime. They are separate from those of the built-in runtime,
        which ``ctl image`` and ``ctl container`` start alongside it."""
        return self.node_range(-1)

    @property
    def cluster_cidr(self) -> str:
        """Addresses of all nodes' pods."""
        return self.pods or address_ranges.default_pods(self.network)

    @property
    def service_cidr(self) -> str:
        """Cluster IPs."""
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
        """Addresses of services of type LoadBalancer. A cluster that does not run knarr assigns them itself."""
        if self.is_guest:
            return ""
        return f"10.98.{self.network}.0/24"

    @property
    def ranges(self) -> list[str]:
        """The ranges of all pods and services."""
        return [cidr for cidr in (self.cluster_cidr, self.service_cidr, self.load_balancer_cidr) if cidr]


def flag(name: str, **changes: object) -> cli.Parameter:
    """The option that the setting ``name`` declares. ``changes``: attributes that differ in one command."""
    declared = Settings.__dataclass_fields__[name].metadata
    return cli.option(declared["flag"], name, **declared["option"] | changes)


def flags(first: str, last: str = "") -> Callable[..., Any]:
    """A decorator that adds the options of the settings from ``first`` to ``last``, by default to the end."""
    names = [field.name for field in fields(Settings) if field.metadata.get("flag")]
    return cli.options(*map(flag, names[names.index(first) : names.index(last or names[-1]) + 1]))


def settings_for(receiver: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Those of the settings ``values`` that go to ``receiver``. Pure."""
    names = {field.name for field in fields(Settings) if receiver in field.metadata.get("to", ())}
    return {name: value for name, value in values.items() if name in names}


def store_of(layout: Layout, settings: Settings) -> "tuple[list[str], TLS | None]":
    """The URLs at which clients of the store reach it, and their credentials. Pure."""
    if not settings.store:
        return [f"https://{settings.store_client}"], layout.tls(STORE_CLIENT)
    tls = replace(layout.tls(ETCD), go_rules=True) if settings.store.startswith("https:") else None
    return settings.store.split(","), tls
