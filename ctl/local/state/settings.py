"""The settings of a cluster (names, networks, ports), chosen when it first starts and stored in X/up.json."""

import json
import os
import re
import socket
from collections.abc import Callable, Collection, Container, Mapping
from contextlib import suppress
from dataclasses import MISSING, asdict, dataclass, fields, replace
from ipaddress import IPv4Address, IPv4Network, ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ctl.lib.parsing import cli
from ctl.lib.parsing.durations import parse_duration
from ctl.local.state.addresses import interface_of, interfaces, is_local, source_for
from ctl.local.state.errors import LabError
from ctl.local.state.layout import ETCD, STORE_CLIENT, Layout
from ctl.local.state.lock import claim_network
from ctl.local.state.options import (
    BACKUPS,
    NODES,
    PLANES,
    age,
    endpoints,
    host_and_port,
    key_prefix,
    log_size,
    policy_text,
    setting,
    size_limit,
)
from ctl.local.state.reservations import is_reserved, offsets
from ctl.local.state.upgrade_notes import mark_current
from knarr.files import replace_file
from knarr.linux.rights import NO_CONTAINERS, may_isolate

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
    "scheduler": 10259,
    "registry": 5000,
}
"""The port of each listener, without the offset."""

NODES_MAX = 50
"""The largest number of nodes on one host."""
HOLLOW_MAX = 1000
"""The largest number of hollow nodes."""

GRACE_S_MIN = 15.0
"""The minimum node monitor grace period. With less, healthy nodes would also count as lost."""

NETWORKS = 10
"""The largest number of clusters that run at the same time, each with its own networks."""


def own_address(text: str) -> str:
    """Validate that ``text`` is an address of this host. Raises ValueError."""
    if not is_local(str(ip_address(text))):
        raise ValueError(f"{text} is not an address of this host: 'ip address' lists its addresses")
    return text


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
    nodes: int = setting(
        1, "--nodes", "Number of nodes, all on this host; default 1.", type=int, metavar="N", to=(BACKUPS,)
    )
    hollow: int = setting(
        0, "--hollow",
        "Number of additional nodes that run no containers, for tests of schedulers and operators; default none.",
        type=int, metavar="N",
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
        metavar="REGISTRY", to=(BACKUPS,),
    )  # fmt: skip
    pushes: str = setting(
        "root", "--registry-pushes", "Which users of this host may push to the local registry; default root.",
        type=cli.choice("root", "everybody", "nobody"),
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
    pods: str = ""
    services: str = ""
    dns: str = ""
    """The ranges of pods and services, and the DNS, of such a cluster. Without them ``network`` decides."""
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

    def port(self, listener: str) -> int:
        """The port of one listener of ``PORTS``."""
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
    def began_here(self) -> bool:
        """Whether the cluster was created on this host. Only there ``ctl up`` chooses the pods' addresses, and starts a
        registry."""
        return not self.joined and "," not in self.members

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
        """Addresses of the node's pods."""
        return f"10.{244 + self.network}.0.0/24"

    @property
    def ip_for_pods(self) -> str:
        """This host's address for pods. Without a network, it is that of the built-in runtime's bridge."""
        has_bridge_only = ip_address(self.node_ip).is_loopback and self.has_node and not self.runtime
        return self.pod_cidr.replace(".0/24", ".1") if has_bridge_only else self.node_ip

    @property
    def far_cidr(self) -> str:
        """Addresses for pods of a node with an external runtime. They are separate from those of the built-in runtime,
        which ``ctl image`` and ``ctl container`` start alongside it."""
        return self.pod_cidr.replace(".0.0/24", ".255.0/24")

    @property
    def cluster_cidr(self) -> str:
        """Addresses of all nodes' pods."""
        return self.pods or self.pod_cidr.replace(".0/24", ".0/16")

    @property
    def service_cidr(self) -> str:
        """Cluster IPs."""
        if self.services:
            return self.services
        return "10.96.0.0/16" if self.network == 0 else f"10.{100 + self.network}.0.0/16"

    @property
    def kubernetes(self) -> str:
        """The address at which pods reach the HTTP API: the first service address, as in every Kubernetes cluster."""
        return self.service_cidr.replace(".0.0/16", ".0.1")

    @property
    def cluster_dns(self) -> str:
        """The address of the cluster's DNS: the tenth service address, as is usual."""
        if self.is_guest:
            return self.dns
        return self.service_cidr.replace(".0.0/16", ".0.10")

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


def flag(name: str, **changes: Any) -> cli.Parameter:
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


def read_settings(layout: Layout) -> Settings:
    """The stored settings of a cluster. Raises LabError if it was never up, or the file is damaged.

    Settings that only a later version knows are ignored.
    """
    try:
        saved = dict(json.loads(layout.settings.read_text()))
        return Settings(**{field.name: saved[field.name] for field in fields(Settings) if field.name in saved})
    except FileNotFoundError:
        raise LabError(f"no cluster was ever up in {layout.state_dir}: start one with 'ctl up'") from None
    except (ValueError, TypeError) as err:
        raise LabError(
            f"{layout.settings} is damaged ({err}): correct it by hand. If the cluster has no other hosts, you can "
            "also remove it, and run 'ctl up' with the flags that created the cluster"
        ) from err


def store_of(layout: Layout, settings: Settings) -> "tuple[list[str], TLS | None]":
    """The URLs at which clients of the store reach it, and their credentials. Pure."""
    if not settings.store:
        return [f"https://{settings.store_client}"], layout.tls(STORE_CLIENT)
    return settings.store.split(","), layout.tls(ETCD) if settings.store.startswith("https:") else None


def write_settings(layout: Layout, settings: Settings) -> None:
    """Store ``settings``. The file is replaced atomically, so a crash leaves the old or the new one.

    Defaults are omitted: after a downgrade, the earlier version may not know all settings.
    """
    defaults = {field.name: field.default for field in fields(Settings)}
    non_default = {name: value for name, value in asdict(settings).items() if value != defaults[name]}
    if not layout.settings.exists():
        mark_current(layout)
    replace_file(layout.settings, json.dumps(non_default, indent=2) + "\n", durable=True)


def resolve_settings(layout: Layout, **requested: Any) -> Settings:
    """The settings to use now: the stored or new ones, overridden by those in ``requested`` that are not None.

    Raises LabError if a name is not RFC 1123, a port would be out of range, or every network is taken.
    """
    try:
        settings = read_settings(layout) if (is_stored := layout.settings.exists()) else _default_settings()
    except PermissionError:
        settings, is_stored = _default_settings(), False
    if (requested.get("nodes") or settings.nodes) < settings.nodes and layout.run.exists():
        raise LabError(f"there are {settings.nodes} nodes: to have fewer take the cluster down first ('ctl down')")
    if requested.get("hollow") == 0 < settings.hollow and layout.run.exists():
        raise LabError(f"there are {settings.hollow} hollow nodes: take the cluster down first ('ctl down')")
    if requested.get("audit_policy"):
        if requested.get("audit") is False:
            raise LabError("--audit-policy turns the audit log on: omit it, or omit --no-audit-log")
        requested["audit"] = True
    if requested.get("audit") is False and settings.audit and layout.pid_file("apiserver").exists():
        raise LabError("the API server writes an audit log: take the cluster down first ('ctl down')")
    is_placed = is_stored and requested.get("port_offset") in (None, settings.port_offset)
    if requested.get("network") not in (None, settings.network) and layout.config.exists():
        raise LabError(
            f"the nodes and services of this cluster have addresses of --network {settings.network}: only a new "
            "cluster can have another"
        )
    settings = _with_current_address(layout, _apply_published(layout, settings), requested.pop("node_ip", None))
    settings = replace(settings, **{key: value for key, value in requested.items() if value is not None})
    if not is_placed:
        settings = avoid_port_collisions(settings, offsets(but=layout.settings))
    settings = replace(settings, tokens=settings.tokens or settings.rest)
    if os.geteuid() == 0 and not (is_stored and settings.has_node and layout.run.exists()):
        settings = replace(settings, has_node=may_isolate())
    return check(settings)


def _apply_published(layout: Layout, settings: Settings) -> Settings:
    """The settings, updated with what the kubelet has received from the cluster since they were stored."""
    with suppress(OSError):
        settings = replace(settings, lan=layout.lan.read_text())
    if settings.joined and not settings.is_guest and not layout.run.exists():  # running components read the file
        with suppress(OSError):
            settings = replace(settings, joined=",".join(layout.servers.read_text().split()) or settings.joined)
    return settings


def _with_current_address(layout: Layout, settings: Settings, requested: str | None) -> Settings:
    """The settings with the address that this host has now, or with ``requested``."""
    before, has_others = settings.node_ip, bool(settings.joined) or layout.servers.exists()
    address = requested or _current_address(settings, has_others, layout.run.exists())
    updated = replace(settings, node_ip=address, card=interface_of(address) or settings.card)
    if address == before:
        return updated
    former = [previous for previous in settings.addresses if previous != address]
    members = settings.members.replace(f"={settings.store_peer}", f"={updated.store_peer}")
    return replace(updated, members=members, moved_from=",".join(former) if has_others else "")


def _current_address(settings: Settings, has_others: bool, is_running: bool) -> str:
    """The stored address while the host has it, or otherwise the next one of its interface.

    Other hosts may not reach another interface, so only a single-host cluster falls back to the default route.
    """
    if ip_address(settings.node_ip).is_loopback:  # it had no network; a running cluster keeps the address
        return settings.node_ip if is_running else node_address()
    if is_local(settings.node_ip):
        return settings.node_ip
    on_interface = [address for address, name in interfaces().items() if name == settings.card]
    if on_interface:
        return str(max(on_interface, key=lambda address: ip_address(settings.node_ip) in address.network).ip)
    has_interface = any(name == settings.card for _, name in socket.if_nameindex())
    return settings.node_ip if has_others and has_interface else source_for(settings.node_ip)


def avoid_port_collisions(settings: Settings, others: Container[int]) -> Settings:
    """The settings with ports that do not collide with those of clusters at the offsets ``others``. Pure.

    The two APIs are 1,000 ports apart. The steps differ, so that two ports that have both moved do not meet again.
    """
    distance, own = PORTS["apiserver"] - PORTS["rest"], settings.port_offset
    return replace(
        settings, rest_step=1 if own - distance in others else 0, api_step=2 if own + distance in others else 0
    )


def check(settings: Settings) -> Settings:
    """Return ``settings`` if they are valid. Raises LabError."""
    if not re.fullmatch(
        r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*", settings.node_name
    ):
        raise LabError(
            f'node name "{settings.node_name}" is not an RFC 1123 name: lower case letters, digits, "-" and "."'
        )
    for listener in PORTS:
        if not 1 <= settings.port(listener) <= 65535:
            raise LabError(
                f"--port-offset {settings.port_offset} puts the {listener} on port {settings.port(listener)}"
            )
    if settings.store_prefix and not settings.store:
        raise LabError("--store-prefix is for an external etcd cluster: specify it with --store-endpoints")
    if not settings.has_node and (settings.nodes > 1 or not settings.began_here):
        raise LabError(NO_CONTAINERS)
    if settings.joined and settings.rest:
        raise LabError(f"this host is a node of the cluster of {settings.joined}: --rest is not supported")
    if settings.joined and settings.audit:
        raise LabError("this host is a worker node and has no API server: use --audit-log on the control planes")
    if settings.members and not settings.rest:
        raise LabError("this cluster has several hosts, which need Kubernetes' HTTP API: do not use --no-rest")
    if settings.node_grace_s < GRACE_S_MIN:
        raise LabError(f"--node-monitor-grace-period must be at least {GRACE_S_MIN:.0f}s: a node reports every 10 s")
    if settings.nodes > 1 and settings.runtime:
        raise LabError("--runtime-endpoint is for a host with one node: several nodes need a runtime each")
    if settings.nodes > 1 and not settings.began_here:
        raise LabError("this host has joined a cluster as a single node: --nodes is not supported")
    try:
        IPv4Network(settings.lan or "192.0.2.0/24")
    except ValueError as err:
        raise LabError(f"--load-balancer-range {settings.lan} is not a valid address range: {err}") from err
    if not 1 <= settings.nodes <= NODES_MAX:
        raise LabError(f"--nodes {settings.nodes} is out of range: 1 to {NODES_MAX}")
    if not 0 <= settings.hollow <= HOLLOW_MAX:
        raise LabError(f"--hollow {settings.hollow} is out of range: 0 to {HOLLOW_MAX}")
    if settings.hollow and not settings.began_here:
        raise LabError("this host has joined a cluster: hollow nodes can only run on the host that created it")
    if not 0 <= settings.network < NETWORKS:
        raise LabError(f"--network {settings.network} is out of range: 0 to {NETWORKS - 1}")
    return settings


def _default_settings() -> Settings:
    # In a pod or a container of another cluster, the host's own address may be in the default ranges.
    network = free_network(needed=[address.ip for address in interfaces()])
    return Settings(node_name=node_name_of(socket.gethostname()), node_ip=node_address(), network=network)


def node_name_of(hostname: str) -> str:
    """The host's name as a node name: lower case, with ``-`` in place of other characters."""
    name = re.sub(r"[^a-z0-9.-]+", "-", hostname.lower()).strip("-.")
    return name or "node"


_claimed: dict[str, object] = {}


def _claim(bridge: str) -> bool:
    """Reserve ``bridge`` until this process exits. It may be called more than once."""
    if bridge not in _claimed and (reservation := claim_network(f"bridge {bridge}")):
        _claimed[bridge] = reservation
    return bridge in _claimed


def free_network(
    exists: Callable[[str], bool] = lambda bridge: Path("/sys/class/net", bridge).exists(),
    claim: Callable[[str], bool] = _claim,
    is_reserved: Callable[[str], bool] = is_reserved,
    needed: Collection[IPv4Address] = (),
) -> int:
    """The first network whose bridge no other cluster of this host has or is about to create.

    Networks of stopped clusters are taken last, and after them those that contain one of the addresses ``needed``.
    """
    bridges = {network: Settings("", "", network=network).bridge for network in range(NETWORKS)}

    def hides(network: int) -> bool:
        return any(
            address in IPv4Network(cidr) for cidr in Settings("", "", network=network).ranges for address in needed
        )

    for network in sorted(bridges, key=lambda network: (hides(network), is_reserved(bridges[network]))):
        bridge = bridges[network]
        if not exists(bridge) and claim(bridge) and not exists(bridge):
            return network
    raise LabError(f"all {NETWORKS} networks are taken by other clusters: stop one with 'ctl --state-dir DIR down'")


def node_address() -> str:
    """The address from which this host reaches others, by its routing table; 127.0.0.1 without a route."""
    return source_for("192.0.2.1")  # TEST-NET-1, which only a default route leads to
