"""Declares the settings of a cluster, each with its flag, its default and the places to which it is copied."""

from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields
from typing import Any

from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.local.state import ranges as address_ranges
from knarr.ctl.local.state.addresses import own_address
from knarr.ctl.local.state.isolation import WITH_PTRACE, WITHOUT_PTRACE, Isolation
from knarr.ctl.local.state.node_specs import normalize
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

NODE_PORT_CHOICES = ("all", "loopback")


@dataclass(frozen=True)
class SettingFields:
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
    def isolation(self) -> Isolation:
        """How the pods are isolated."""
        return WITH_PTRACE if self.uses_ptrace else WITHOUT_PTRACE


def flag(name: str, **changes: object) -> cli.Parameter:
    """Return the command-line option for the setting ``name``. ``changes`` overrides the option's attributes."""
    declared = SettingFields.__dataclass_fields__[name].metadata
    return cli.option(declared["flag"], name, **declared["option"] | changes)


def flags(first: str, last: str = "") -> Callable[..., Any]:
    """Return a decorator that adds the options for the settings from ``first`` to ``last``, inclusive."""
    names = [field.name for field in fields(SettingFields) if field.metadata.get("flag")]
    return cli.options(*map(flag, names[names.index(first) : names.index(last or names[-1]) + 1]))


def settings_for(receiver: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Filter ``values`` to the settings that are copied to ``receiver``: nodes, control planes or backups."""
    names = {field.name for field in fields(SettingFields) if receiver in field.metadata.get("to", ())}
    return {name: value for name, value in values.items() if name in names}
