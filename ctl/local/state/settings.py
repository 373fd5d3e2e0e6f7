"""The settings of a cluster (names, networks, ports): their flags, and the addresses that follow from them.

``resolution.py`` chooses their values for a start, and ``settings_file.py`` stores them.
"""

from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields, replace
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from knarr.ctl.lib.defaults import rootless_user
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
"""The default port of each component, before ``--port-offset`` is added."""

NODES_MAX = 50
"""The largest number of nodes on one host."""
HOLLOW_MAX = 1000
"""The largest number of hollow nodes."""
GPU_SHARES_MAX = 1000
"""The largest number of pods that may share a GPU."""

NODE_PORT_CHOICES = ("all", "loopback")

GRACE_S_MIN = 15.0
"""The minimum node monitor grace period. With less, healthy nodes would also count as lost."""


@dataclass(frozen=True)
class Settings:
    """The cluster settings of this host. Fields that have a flag come first, in the order of ``ctl up --help``.

    A setting that affects a running component can be changed only after ``ctl down``.
    """

    node_name: str = setting(
        MISSING, "--node-name", "Name of the node; default: the host name.", metavar="NAME", to=(BACKUPS,)
    )
    node_ip: str = setting(
        MISSING, "--node-ip",
        "IP address at which other hosts reach this host; default: the address used for the default route.",
        type=own_address, metavar="ADDRESS",
    )  # fmt: skip
    port_offset: int = setting(
        0, "--port-offset", "Add N to every port, for a second cluster on this host.", type=int, metavar="N"
    )
    network: int = setting(
        0, "--network", "Which predefined set of pod and Service address ranges to use; default: the first unused set.",
        type=int, metavar="N", to=(NODES, BACKUPS),
    )  # fmt: skip
    pods: str = setting(
        "", "--pod-network-cidr", "IP address range for the pods of a new cluster; default: chosen by --network.",
        type=address_ranges.pod_range, metavar="CIDR", to=(NODES, BACKUPS),
    )  # fmt: skip
    services: str = setting(
        "", "--service-cidr", "IP address range for the Services of a new cluster; default: chosen by --network.",
        type=address_ranges.service_range, metavar="CIDR", to=(NODES, BACKUPS),
    )  # fmt: skip
    nodes: int = setting(
        1, "--nodes", "Number of nodes, all on this host; default 1.", type=int, metavar="N", to=(BACKUPS,)
    )
    node_specs: str = setting(
        "", "--node-spec",
        "Set the capacity, labels and taints of node N, or of all nodes if N is omitted; repeatable. Example: "
        "2:cpu=1,memory=1Gi,label=zone=a,taint=gpu:NoSchedule. By default, a node has the host's capacity. Other "
        "keys: name, max-pods, mount=HOST_PATH:NODE_PATH[:ro][:rslave], "
        "port=[ADDRESS:]HOST_PORT:NODE_PORT[/udp].",
        type=normalize, multiple=True, metavar="[N:]KEY=VALUE,...", to=(BACKUPS,),
    )  # fmt: skip
    """All ``--node-spec`` values, separated by spaces."""
    hollow: int = setting(
        0, "--hollow",
        "Number of additional nodes that run no containers, for tests of schedulers and operators; default none.",
        type=int, metavar="N",
    )  # fmt: skip
    node_files: bool = setting(
        False, "--node-files/--no-node-files",
        "Give each node its own directory tree for hostPath volumes, as kind does. By default, hostPath volumes "
        "refer to paths on this host.",
        to=(BACKUPS,),
    )  # fmt: skip
    gpu_shares: int = setting(
        1, "--gpu-shares", "Number of pods that may share each GPU of this host; default 1, 0 to offer no GPU to pods.",
        type=int, metavar="N", to=(BACKUPS,),
    )  # fmt: skip
    node_networks: bool = setting(
        False, "--node-networks",
        "Run the first node of a new cluster in its own network namespace, like the additional nodes. Only the "
        "ports listed in --node-spec are then published on this host.",
        is_flag=True, to=(BACKUPS,),
    )  # fmt: skip
    node_ports: str = setting(
        "all", "--node-ports", "The addresses of this host on which node ports listen; default all.",
        type=cli.choice(*NODE_PORT_CHOICES),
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
        "Unused IP addresses on your local network to assign to LoadBalancer Services, so that other hosts can "
        "reach those Services.",
        metavar="CIDR", to=(NODES, BACKUPS),
    )  # fmt: skip
    wireguard: bool = setting(
        False, "--encrypt/--no-encrypt",
        "Encrypt traffic between pods on different hosts, with WireGuard (default off).", to=(NODES, BACKUPS),
    )  # fmt: skip
    kernel_path: bool = setting(
        True, "--kernel-path/--no-kernel-path",
        "Load-balance connections from pods to Services in the kernel, which preserves source addresses (default).",
        to=(NODES, BACKUPS),
    )  # fmt: skip
    node_grace_s: float = setting(
        40.0, "--node-monitor-grace-period",
        "How long a node may be unresponsive before it is marked as not ready; default 40s.",
        type=parse_duration, metavar="TIME", to=(PLANES, BACKUPS),
    )  # fmt: skip
    mirror: str = setting(
        "", "--mirror",
        "Use the local registry as a pull-through cache for REGISTRY, so that its images also work offline.",
        type=registry_name, metavar="REGISTRY", to=(BACKUPS,),
    )  # fmt: skip
    pushes: str = setting(
        "root", "--registry-pushes",
        "Which users of this host may push to the local registry; default root.",
        type=cli.choice("root", "everybody", "nobody"),
    )  # fmt: skip
    shared_registry: bool = setting(
        False, "--share-registry/--no-share-registry",
        "Let all users of this host pull from the local registry. By default, only those who may use the Docker socket "
        "or push can pull.",
    )  # fmt: skip
    registry_port: int | None = setting(
        None, "--registry-port",
        "Also serve the local registry on this localhost port while no other program uses it; default 5000 plus "
        "--port-offset, 0 to disable.",
        type=cli.at_least(0), metavar="PORT",
    )  # fmt: skip
    docker_tcp: str = setting(
        "", "--docker-tcp",
        "Also serve the Docker API on this TCP address, which requires a TLS client certificate; default off.",
        type=host_and_port, metavar="HOST:PORT",
    )  # fmt: skip
    docker_log_bytes_max: int | None = setting(
        None, "--docker-log-max-size",
        "Rotate the log of a Docker container at this size, unless it sets max-size; default 0, for no limit.",
        type=size_limit, metavar="SIZE",
    )  # fmt: skip
    docker_log_files: int | None = setting(
        None, "--docker-log-max-files",
        "Rotate the log of a Docker container, and keep this many files; default 5 with --docker-log-max-size.",
        type=cli.at_least(1), metavar="N",
    )  # fmt: skip
    build_cache_bytes_max: int = setting(
        10 << 30, "--build-cache-max-size",
        "Maximum size of the build cache, including cache mounts; default 10Gi, 0 for no limit.",
        type=size_limit, metavar="SIZE",
    )  # fmt: skip
    id_emulation: bool = setting(
        True, "--id-emulation/--no-id-emulation",
        "If you have neither root nor subordinate IDs, emulate the users, file owners and permissions of "
        "containers (default).",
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
    """Whether Secrets are encrypted. False still decrypts old data, and None means that it was never configured."""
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
        10 << 20, "--log-max-size", "Rotate a component's log at this size; default 10Mi.",
        type=log_size, metavar="SIZE",
    )  # fmt: skip
    log_files: int = setting(
        5, "--log-max-files", "Number of log files to keep per component; default 5.", type=cli.at_least(1), metavar="N"
    )
    """The number of log files to keep per component, including the current file."""
    history: str = setting(
        "", "--history", "How long to keep old versions of objects, such as 24h; default 3h.",
        type=age, metavar="TIME",
    )  # fmt: skip
    audit: bool = setting(
        False, "--audit-log/--no-audit-log", "Record requests to the API in logs/audit.log (default off).",
        to=(PLANES, BACKUPS),
    )  # fmt: skip
    audit_policy: str = setting(
        "", "--audit-policy",
        "Enable the audit log with this audit Policy file. The default policy records the metadata of all "
        "requests.",
        type=policy_text, metavar="FILE", to=(PLANES, BACKUPS),
    )  # fmt: skip
    """The contents of the audit policy file."""
    kubernetes_dir: str = setting(
        "", "--kubernetes",
        "Run the upstream kube-apiserver, kube-controller-manager and kube-scheduler instead of knarr's control "
        "plane. Specify a version to download, such as 1.34, or a directory that contains these binaries.",
        metavar="VERSION|DIRECTORY", to=(BACKUPS,),
    )  # fmt: skip
    feature_gates: str = setting(
        "", "--feature-gates", "Feature gates for the control plane; requires --kubernetes.",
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
    """The extra flags for kube-scheduler, as one shell-quoted string."""

    kubernetes_version: str = setting("", to=(NODES, BACKUPS))
    """The upstream Kubernetes version, such as 1.34.3, or an empty string for knarr's own control plane."""
    cluster_name: str = ""
    """The cluster's name if it was created by ``ctl kind``, and otherwise empty."""
    docker_socket: str = ""
    """The Docker socket that a ``ctl kind`` cluster uses to look up registry containers by name."""
    watch_cache: bool = True
    """Whether kube-apiserver's watch cache is enabled. With an old etcd, the cache lags and watches time out."""
    card: str = ""
    """The name of the network interface that has the node's IP address."""
    moved_from: str = ""
    """This host's former addresses, comma-separated. They are kept until all other hosts know the new address."""
    rest_step: int = 0
    api_step: int = 0
    """An extra offset for the gRPC API's port, used to avoid a collision with another cluster.

    The store's peer port gets the same offset, because other hosts derive it from the API's port.
    """
    rest_postponed: bool = False
    """Whether the HTTP API is off only because its port was taken, so that the next start tries again."""
    tokens: bool = setting(False, to=(BACKUPS,))
    """Whether service account tokens are issued. Once enabled, this stays on, because existing pods need tokens."""
    joined: str = ""
    """The API servers of the cluster that this host has joined as a worker, or empty on a control plane.

    For a non-knarr cluster, this is an ``https://`` URL.
    """
    dns: str = ""
    """The cluster DNS address, if this host has joined a non-knarr cluster."""
    proxy: bool = True
    """Whether this host runs knarr's service proxy. It does not if the joined cluster provides kube-proxy."""
    members: str = ""
    """The initial store members as ``NAME=URL,...``. This is empty until more control planes are allowed to join."""
    restored: bool = False
    """Whether the cluster was restored from a backup, in which case its nodes already have pod CIDRs."""
    runtime: str = ""
    """The URL of an external runtime's CRI socket, or an empty string for the built-in runtime."""
    has_node: bool = True
    """Whether pods can run on this host. In a container that is not privileged, only the control plane runs."""
    uses_ptrace: bool = False
    """Whether the pods are isolated with ptrace. This stays false for a cluster that is waiting for its namespaces."""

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
        return not (rootless_user() or self.uses_ptrace)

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


def flag(name: str, **changes: object) -> cli.Parameter:
    """Return the command-line option for the setting ``name``. ``changes`` overrides the option's attributes."""
    declared = Settings.__dataclass_fields__[name].metadata
    return cli.option(declared["flag"], name, **declared["option"] | changes)


def flags(first: str, last: str = "") -> Callable[..., Any]:
    """Return a decorator that adds the options for the ``Settings`` fields from ``first`` to ``last``, inclusive."""
    names = [field.name for field in fields(Settings) if field.metadata.get("flag")]
    return cli.options(*map(flag, names[names.index(first) : names.index(last or names[-1]) + 1]))


def settings_for(receiver: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Filter ``values`` to the settings that are copied to ``receiver``: nodes, control planes or backups."""
    names = {field.name for field in fields(Settings) if receiver in field.metadata.get("to", ())}
    return {name: value for name, value in values.items() if name in names}


def store_of(layout: Layout, settings: Settings) -> tuple[list[str], TLS | None]:
    """Return the store's client URLs, and the TLS credentials for connecting to it."""
    if not settings.store:
        return [f"https://{settings.store_client}"], layout.tls(STORE_CLIENT)
    tls = replace(layout.tls(ETCD), go_rules=True) if settings.store.startswith("https:") else None
    return settings.store.split(","), tls
