"""The processes of a cluster: their command lines, listening addresses and health checks."""

import json
import sys
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.containers.node_files import REGISTRY_HOSTS
from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.state import mirror, upstream_flags
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import FRONT_PROXY, FRONT_PROXY_CA, PEER
from knarr.ctl.local.state.local_https import dev_ports
from knarr.ctl.local.state.location import read_location
from knarr.ctl.local.state.nodes import Node, gpu_shares_of, nodes, own_files
from knarr.ctl.local.state.settings import Settings, store_of
from knarr.ctl.local.state.userns_launcher import launcher
from knarr.linux.host_access import is_localhost_exported
from knarr.processes import proxy_variables

if TYPE_CHECKING:
    from knarr.rpc.tls import TLS

BORROWED_PORT_FILE = "borrowed-port"
SERVING = "kubelet-server"
"""The serving certificate of a joined host's kubelet. Kubernetes signs it separately from the client certificate."""

PORT_REPORT = "outside.json"
"""The name of the file in the log directory that lists a rootless cluster's forwarded ports."""

POD_LOGS = "/var/log/pods"
"""The standard Kubernetes directory for pod logs, where log collectors expect them."""


class Probe(Enum):
    """How to check the health of a component."""

    GRPC_TLS = "gRPC health over mutual TLS"
    GRPC = "gRPC health in plaintext"
    HTTP = "GET /v2/ returns 200"
    HTTPS = "GET of ``health_path`` over mutual TLS returns 200"


@dataclass(frozen=True)
class Component:
    """Describes how to run one of the cluster's processes. The components in ``needs`` must be healthy first."""

    name: str
    argv: Sequence[str]
    address: str
    probe: Probe
    listens: Sequence[str] = field(default=())
    needs: Sequence[str] = field(default=())
    health_path: str = "/healthz"
    health_text: str = ""
    """Text that the response to an HTTP health check must contain."""
    health_client: str = "admin"
    """The name of the client certificate used for HTTPS health checks."""
    no_proxy: Sequence[str] = field(default=())
    """The hosts and networks to add to the process's ``NO_PROXY`` variable."""


def components(cluster: LocalCluster) -> list[Component]:
    """Every component of this host, in start order."""
    settings = cluster.settings
    all_nodes = nodes(settings)
    if settings.joined:
        agents = [kubelet(cluster, node) for node in all_nodes]
        proxies = [proxy(cluster)] if settings.proxy else []
        return [*_runtimes(cluster), *proxies, *agents]
    needed = [*_runtimes(cluster)]
    if settings.has_registry:
        needed.append(registry(cluster))
    if not settings.store:
        needed.append(store(cluster))
    needed += control_plane(cluster)
    if settings.has_node:
        needed.append(proxy(cluster))
        needed += [kubelet(cluster, node) for node in all_nodes]
    if settings.hollow:
        needed.append(hollow(cluster))
    return needed


def control_plane(cluster: LocalCluster) -> list[Component]:
    """The API server, followed by the other components of the cluster's control plane."""
    if cluster.settings.control_plane.is_upstream:
        return _upstream_control_plane(cluster)
    return [_own_apiserver(cluster), scheduler(cluster), controllers(cluster)]


def apiserver(cluster: LocalCluster) -> Component:
    """Return the API server component."""
    return control_plane(cluster)[0]


def _upstream_control_plane(cluster: LocalCluster) -> list[Component]:
    """Return the components for kube-apiserver, kube-scheduler, kube-controller-manager and knarr's add-ons."""
    settings = cluster.settings
    tls = cluster.layout.tls("addons")

    def component(name: str, argv: Sequence[str]) -> Component:
        address = settings.address(name)
        return Component(name, argv, address, Probe.HTTPS, [address], needs=["apiserver"])

    server = replace(
        component("apiserver", upstream_flags.apiserver(cluster, audit_policy_file(cluster))),
        listens=[*dict.fromkeys(settings.at(host, "rest") for host in ("127.0.0.1", settings.node_ip))],
        needs=["store"],
        health_path="/readyz",
        no_proxy=[".svc", settings.node_ip, *settings.ranges],
    )
    addons = [
        *_module("knarr.control", "addons"),
        *_client_flags(cluster, "addons"),
        f"--listen={settings.address('addons')}",
        f"--tls-cert-file={tls.cert}",
        f"--tls-private-key-file={tls.key}",
        f"--requestheader-client-ca-file={cluster.layout.pki / FRONT_PROXY_CA}.crt",
        f"--load-balancer-cidr={settings.lan or settings.load_balancer_cidr}",
        f"--cluster-cidr={settings.cluster_cidr}",
    ]
    return [
        server,
        replace(component("scheduler", upstream_flags.scheduler(cluster)), health_path="/readyz"),
        replace(  # it lists its controllers once all have started, and a wrong flag may stop it until then
            component("controllers", upstream_flags.controller_manager(cluster)),
            health_path="/healthz?verbose",
            health_text="-controller ok",
        ),
        replace(component("addons", addons), health_client=FRONT_PROXY),
    ]


def _runtimes(cluster: LocalCluster) -> list[Component]:
    return [] if cluster.settings.runtime else [runtime(cluster, node) for node in nodes(cluster.settings)]


def store(cluster: LocalCluster) -> Component:
    """Return the component for this host's member of the etcd-compatible store."""
    settings = cluster.settings
    address = settings.address("store")
    peer = settings.store_peer
    client = f"https://{address}"
    tls = cluster.layout.tls(PEER)
    name = settings.node_name if settings.members else "default"
    argv = [
        *_module("knarr.raftstore"),
        f"--name={name}",
        f"--data-dir={cluster.layout.state_dir / 'store'}",
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster={settings.members or f'{name}={peer}'}",
        f"--cert-file={tls.cert}",
        f"--key-file={tls.key}",
        f"--trusted-ca-file={tls.ca}",
        "--client-cert-auth",
        f"--peer-cert-file={tls.cert}",
        f"--peer-key-file={tls.key}",
        f"--peer-trusted-ca-file={tls.ca}",
        "--peer-client-cert-auth",
    ]
    if not settings.is_founding_host:
        argv.append("--initial-cluster-state=existing")
    return Component("store", argv, address, Probe.GRPC_TLS, [address, peer.removeprefix("https://")])


def _own_apiserver(cluster: LocalCluster) -> Component:
    layout = cluster.layout
    settings = cluster.settings
    server, client = layout.tls("apiserver"), layout.tls("apiserver-client")
    urls, access = store_of(layout, settings)
    address = settings.address("apiserver")
    listens = list(dict.fromkeys([address, settings.at(settings.node_ip, "apiserver")]))  # others use the second
    argv = [
        *_module("knarr.control", "apiserver"),
        f"--store-endpoints={','.join(urls)}",
        *(_store_access(access) if access else []),
        f"--listen={','.join(listens)}",
        f"--tls-cert-file={server.cert}",
        f"--tls-private-key-file={server.key}",
        f"--client-ca-file={server.ca}",
        f"--kubelet-client-certificate={client.cert}",
        f"--kubelet-client-key={client.key}",
        f"--kubelet-certificate-authority={client.ca}",
        f"--service-cluster-ip-range={settings.service_cidr}",
        f"--ui-engine-socket={layout.engine_socket}",
        *_address_table(cluster),
    ]
    if not settings.is_routed:
        argv.append(f"--forwarded-ports-file={layout.logs / PORT_REPORT}")
    if settings.store:
        argv += ["--store-apart", f"--store-prefix={settings.store_prefix}"]
    needs = ["store"]
    if settings.rest:
        rest = list(dict.fromkeys([settings.address("rest"), settings.at(settings.ip_for_pods, "rest")]))
        argv.append(f"--rest-listen={','.join(rest)}")
        if settings.ip_for_pods == settings.node_ip:
            listens += rest
        else:  # that address comes with the runtime's bridge
            listens += rest[:1]
            needs += ["cri_runtime"] if settings.isolation.has_bridges else []
    if settings.tokens:
        argv.append(f"--service-account-signing-key-file={layout.signing_key}")
    if settings.encrypt is not None:
        argv.append(f"--encryption-provider-config={layout.encryption}")
    if settings.history:
        argv.append(f"--history={settings.history}")
    if settings.audit:
        argv += [
            f"--audit-log-path={layout.log('audit')}",
            f"--audit-policy-file={audit_policy_file(cluster)}",
            f"--audit-log-maxsize={settings.log_bytes_max / (1 << 20):g}",
            f"--audit-log-maxbackup={max(settings.log_files - 1, 1)}",  # without a backup it would never be rotated
        ]
    return Component("apiserver", argv, address, Probe.GRPC_TLS, listens, needs=needs)


def audit_policy_file(cluster: LocalCluster) -> Path:
    """Return the audit policy's path. It includes a checksum, so that a new policy changes the API server's flags."""
    return cluster.layout.run / f"audit-policy-{zlib.crc32(cluster.settings.audit_policy.encode()):08x}.yaml"


def _store_access(tls: TLS) -> list[str]:
    return [f"--store-cafile={tls.ca}", f"--store-certfile={tls.cert}", f"--store-keyfile={tls.key}"]


def scheduler(cluster: LocalCluster) -> Component:
    """Return the scheduler component."""
    address = cluster.settings.address("scheduler")
    argv = _module("knarr.control", "scheduler") + _client_flags(cluster, "scheduler") + [f"--listen={address}"]
    return Component("scheduler", argv, address, Probe.GRPC, [address], needs=["apiserver"])


def controllers(cluster: LocalCluster) -> Component:
    """Return the controller manager component."""
    settings = cluster.settings
    address = settings.address("controllers")
    argv = _module("knarr.control", "controllers") + _client_flags(cluster, "controllers")
    argv += [
        f"--listen={address}",
        f"--load-balancer-cidr={settings.lan or settings.load_balancer_cidr}",
        f"--cluster-cidr={settings.cluster_cidr}",
        f"--cluster-signing-cert-file={cluster.layout.pki / 'ca.crt'}",
        f"--cluster-signing-key-file={cluster.layout.pki / 'ca.key'}",
    ]
    if settings.node_grace_s != Settings.node_grace_s:
        argv.append(f"--node-monitor-grace-period={settings.node_grace_s:g}")
    return Component("controllers", argv, address, Probe.GRPC, [address], needs=["apiserver"])


def kubelet(cluster: LocalCluster, node: Node) -> Component:
    """Return the kubelet component for a node."""
    settings = cluster.settings
    tls = cluster.layout.tls(SERVING if settings.joined else node.kubelet)
    files = node.files(cluster.layout)
    address = settings.at(node.listen_ip, "kubelet")
    argv = _module("knarr.control", "kubelet") + _client_flags(cluster, node.kubelet)
    argv += [
        f"--node-name={node.name}",
        f"--node-ip={node.ip}",
        f"--runtime-endpoint={settings.runtime or files.runtime_endpoint}",
        f"--root-dir={files.kubelet}",
        f"--cgroup-root={files.cgroup_root}",
        f"--listen={address}",
        f"--tls-cert-file={tls.cert}",
        f"--tls-private-key-file={tls.key}",
        f"--client-ca-file={tls.ca}",
        f"--cluster-dns={settings.cluster_dns}",
        f"--pod-cidr={node.pod_cidr}",
        f"--gpu-shares={gpu_shares_of(settings, node)}",
        "--shared-machine",
        *_address_table(cluster),
    ]
    spec = settings.spec_of(node.number)
    if spec.capacity:
        argv.append(f"--capacity={spec.capacity_text}")
    if spec.pods_max:
        argv.append(f"--max-pods={spec.pods_max}")
    if spec.taints:
        argv.append(f"--register-with-taints={','.join(spec.taint_texts)}")
    if settings.joined:
        argv.append("--rotate-certificates")
    if settings.proxy or not settings.joined:
        argv += [f"--proxy={settings.address('proxy')}", _policy_holders(cluster)]
    if settings.runtime:
        argv.append("--shared-runtime")
    if settings.keep_id and rootless_user():
        argv.append("--keep-id")
    if settings.cluster_name:
        argv.append(f"--components={cluster.layout.component_records}")
    if moved := read_location(cluster.layout).moved_paths.directories:
        argv.append(f"--moved-paths={json.dumps(moved, sort_keys=True)}")
    argv += _encryption(cluster)
    if node.has_own_network:
        argv += [f"--machine-ip={settings.node_ip}", f"--host-netns={files.host_netns}"]
    if settings.node_files:
        argv += ["--node-files", *(f"--node-mount={mount}" for mount in spec.mounts)]
    elif rootless_user():
        argv.append(f"--host-paths-dir={cluster.layout.host_paths}")
    elif cluster.layout.is_default:  # collectors read only this one
        argv.append(f"--pod-logs-dir={POD_LOGS}")
    listens = [] if node.has_own_network else [address]  # otherwise its runtime creates that address
    return Component(node.kubelet, argv, address, Probe.GRPC_TLS, listens, needs=["apiserver", node.runtime])


def hollow(cluster: LocalCluster) -> Component:
    """Return the component that simulates hollow nodes, which run no real containers."""
    address = cluster.settings.address("hollow")
    argv = _module("knarr.control", "hollow") + _client_flags(cluster, "hollow")
    argv += [
        f"--nodes={cluster.settings.hollow}",
        f"--lease-seconds={cluster.settings.node_grace_s / 2:g}",
        f"--listen={address}",
    ]
    return Component("hollow", argv, address, Probe.GRPC, [address], needs=["apiserver"])


def runtime(cluster: LocalCluster, node: Node) -> Component:
    """Return the component for a node's built-in container runtime.

    If pods use an external runtime, the built-in runtime still serves ``ctl image`` and ``ctl container``.
    """
    settings = cluster.settings
    files = node.files(cluster.layout)
    pod_cidr = node.pod_cidr
    if settings.runtime:
        pod_cidr = settings.pod_cidr if settings.is_founding_host else settings.node_range(-2)
    log_max_size = "" if settings.docker_log_bytes_max is None else str(settings.docker_log_bytes_max or -1)
    argv = [
        *_module("knarr.cri_runtime"),
        f"--root={files.runtime_root}",
        f"--state={files.runtime_state}",
        f"--listen={files.runtime_endpoint}",
        f"--registries={cluster.layout.registries}",
        f"--borrowed-port-file={cluster.layout.run / BORROWED_PORT_FILE}",
        _proxy_file(cluster),
        _policy_holders(cluster),
        f"--pod-cidr={pod_cidr}",
        f"--cluster-cidr={','.join(settings.ranges)}",
        f"--cluster-dns={settings.cluster_dns}",
        f"--bridge={node.bridge}",
        f"--engine-dir={files.state_dir}",
        f"--engine-tcp={'' if node.mark else settings.docker_tcp}",
        f"--engine-log-max-size={log_max_size}",
        f"--engine-log-max-files={settings.docker_log_files or ''}",
        f"--build-cache-max-size={settings.build_cache_bytes_max}",
    ]
    if not settings.id_emulation:
        argv.append("--no-id-emulation")
    elif rootless_user():
        argv += [f"--userns-launcher={script}" for script in launcher()]
    if settings.keep_id:
        argv.append("--keep-id")
    if settings.node_files:
        registry_hosts = own_files(cluster.layout, settings, node).translate(REGISTRY_HOSTS)
        argv.append(f"--certs-dir={registry_hosts.host_path}")
    if settings.docker_socket:
        argv.append(f"--registry-containers={settings.docker_socket}")
    if node.has_own_network:
        argv += [
            f"--host-netns={files.host_netns}",
            f"--node-ip={node.ip}",
            f"--node-name={node.name}",
            f"--kubelet-port={settings.port('kubelet')}",
        ]
    if node.number > 1:  # the first node's runtime has the table in its own directory
        argv += _address_table(cluster)
    if settings.cluster_name and node.number == 1:
        argv.append(f"--node-api-server={settings.at(settings.ip_for_pods, 'rest')}")
    listens = [settings.docker_tcp] if settings.docker_tcp and not node.mark else []
    return Component(node.runtime, argv, files.runtime_endpoint, Probe.GRPC, listens)


def proxy(cluster: LocalCluster) -> Component:
    """Return the service proxy component."""
    settings = cluster.settings
    address = settings.address("proxy")
    identity = nodes(settings)[0].kubelet if settings.joined else "proxy"
    argv = _module("knarr.proxy") + _client_flags(cluster, identity)
    argv += [
        f"--node-name={settings.node_name}",
        f"--listen={address}",
        f"--service-cidr={settings.service_cidr}",
        f"--load-balancer-cidr={settings.load_balancer_cidr}",
        f"--cluster-dns={settings.cluster_dns}",
        f"--local-ca={cluster.layout.local_ca}",
        f"--engine-socket={cluster.layout.engine_socket}",
        f"--node-ports={settings.node_ports}",
        _policy_holders(cluster),
        *(f"--dev-port={port}" for port in dev_ports(settings)),
        *_address_table(cluster),
    ]
    published = [(node, port) for node in nodes(settings) for port in settings.spec_of(node.number).ports]
    if settings.node_networks:
        argv += ["--node-networks", *(f"--publish={node.ip}={port}" for node, port in published)]
    if settings.cluster_name:
        argv.append(f"--named-cluster={cluster.layout.state_dir}")
    if settings.borrowed_port:
        argv.append(f"--borrow-port={settings.borrowed_port}={settings.port('registry')}")
    if settings.lan:
        argv.append(f"--lan-cidr={settings.lan}")
    elif settings.isolation.has_bridges and not (settings.port_offset or settings.node_networks):
        # The ports belong to the host: additional clusters leave them alone.
        argv.append("--ingress-host-ports")
        if not rootless_user() and is_localhost_exported():  # without root, the port forwarder does that
            argv += ["--localhost-ports", f"--localhost-requests={cluster.layout.proxy_reports / 'service-ports'}"]
    if not settings.is_routed:
        argv.append(f"--forwarded-ports-file={cluster.layout.logs / PORT_REPORT}")
    if not settings.kernel_path:
        argv.append("--no-kernel-path")
    if settings.runtime:
        argv.append(f"--pods-masqueraded-beyond={','.join(settings.ranges)}")
    argv += _encryption(cluster)
    listens = [address, *(f"{port.address}:{port.host_port}" for _, port in published if port.protocol == "TCP")]
    needs = ["apiserver", "cri_runtime"] if cluster.address_table else ["apiserver"]
    return Component("proxy", argv, address, Probe.GRPC, listens, needs=needs)


def registry(cluster: LocalCluster) -> Component:
    """Return the component for the local image registry."""
    address = cluster.settings.address("registry")
    argv = [
        *_module("knarr.cri_runtime.registry"),
        f"--root={cluster.layout.state_dir / 'registry'}",
        f"--listen={address}",
    ]
    argv.append(f"--borrowed-port={cluster.settings.borrowed_port}")  # 'ctl up' would not notice an omitted flag
    argv.append(f"--pulls={'everybody' if cluster.settings.shared_registry else 'owner'}")
    argv += [f"--pushes={cluster.settings.pushes}", _proxy_file(cluster), *mirror.flags(cluster)]
    return Component("registry", argv, address, Probe.HTTP, [address])


def _address_table(cluster: LocalCluster) -> list[str]:
    return [f"--address-table={cluster.address_table}"] if cluster.address_table else []


def _proxy_file(cluster: LocalCluster) -> str:
    return f"--proxy-file={cluster.layout.run / proxy_variables.FILE}"


def _policy_holders(cluster: LocalCluster) -> str:
    return f"--policy-holders-dir={cluster.layout.run / 'policy-holders'}"


def _encryption(cluster: LocalCluster) -> list[str]:
    if not cluster.settings.wireguard:
        return []
    return [f"--wireguard-key={cluster.layout.wireguard_key}", f"--wireguard-port={cluster.settings.wireguard_port}"]


def _module(*words: str) -> list[str]:
    return [sys.executable, "-P", "-m", *words]  # do not import from the working directory


def _client_flags(cluster: LocalCluster, identity: str) -> list[str]:
    if cluster.settings.is_guest:
        return [f"--kubeconfig={cluster.layout.kubeconfig}"]
    if cluster.settings.control_plane.is_upstream:
        return [f"--kubeconfig={cluster.layout.kubeconfig_of(identity)}", f"--apiservers-file={cluster.layout.servers}"]
    tls = cluster.layout.tls(identity)
    return [
        f"--server={cluster.settings.address('apiserver')}",
        f"--client-certificate={tls.cert}",
        f"--client-key={tls.key}",
        f"--certificate-authority={tls.ca}",
        f"--apiservers-file={cluster.layout.servers}",
    ]
