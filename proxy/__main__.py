"""The command-line entry point of the service proxy: ``python -m knarr.proxy``."""

import argparse
import socket
import sys
from pathlib import Path

if __name__ == "__main__":  # the imports below need Linux
    from knarr.installation.portable import exit_unless_linux

    exit_unless_linux("the service proxy")

from knarr.network import cluster_addresses
from knarr.network.published_ports import PublishedPort
from knarr.proxy.hosts.wireguard import Key
from knarr.proxy.isolation import Isolation
from knarr.proxy.planning.manifests import ManifestError
from knarr.proxy.planning.node_networks import NodeNetworks
from knarr.proxy.serve import DRAIN_S, ClusterDNS, serve
from knarr.rpc.serving import TLS, add_flags, configure_logging, require_root, run
lazy from knarr.proxy.loopback.isolation import LoopbackIsolation


def borrowed_port(text: str) -> tuple[int, int]:
    """Parse ``PORT=TARGET``. Raises ValueError."""
    port, target = map(int, text.split("="))
    if not (0 < port < 65536 and 0 < target < 65536):
        raise ValueError(text)
    return port, target


def published_port(text: str) -> tuple[str, PublishedPort]:
    """Parse a ``--publish`` value into a node's IP address and a port mapping. Raises ValueError."""
    node, _, port = text.partition("=")
    return node, PublishedPort.parse(port)


def parser() -> argparse.ArgumentParser:
    """Build the parser for the proxy's command line."""
    p = argparse.ArgumentParser(
        prog="python -m knarr.proxy", description="The service proxy of one node (userspace, layer 4)."
    )
    source = p.add_mutually_exclusive_group(required=True)
    source.add_argument("--server", metavar="HOST:PORT,...", help="address of the API server, or a list for failover")
    source.add_argument(
        "--kubeconfig",
        metavar="FILE",
        type=Path,
        help="use the API server of this config's current context; works with any Kubernetes cluster",
    )
    source.add_argument(
        "--services",
        metavar="FILE",
        type=Path,
        help="serve the Service and EndpointSlice manifests of this YAML file instead; reloaded on change and SIGHUP",
    )
    for flag, description in (
        ("certificate", "client certificate for the API server, PEM; default: plaintext"),
        ("key", "PEM file of its key"),
    ):
        p.add_argument(f"--client-{flag}", metavar="FILE", type=Path, help=description)
    p.add_argument("--certificate-authority", metavar="FILE", type=Path, help="CA of the API server's certificate, PEM")
    p.add_argument(
        "--apiservers-file",
        metavar="FILE",
        type=Path,
        help="file with additional API server addresses, one per line, which the kubelet keeps up to date",
    )
    p.add_argument(
        "--kernel-path",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="balance the connections from local pods to services in the kernel, which preserves the client address "
        "(default)",
    )
    p.add_argument(
        "--pod-cidr",
        metavar="CIDR",
        default="",
        help="with --services and --kernel-path: ranges of this host's pods, comma-separated",
    )
    p.add_argument(
        "--node-name", default=socket.gethostname(), help="name of this node, for traffic policy Local (host name)"
    )
    p.add_argument(
        "--listen",
        metavar="HOST:PORT",
        default="127.0.0.1:10256",
        help="address of the gRPC health service (%(default)s)",
    )
    p.add_argument(
        "--service-cidr",
        metavar="CIDR",
        default="10.96.0.0/16",
        help="ranges of cluster IPs, comma-separated (%(default)s)",
    )
    p.add_argument(
        "--load-balancer-cidr",
        metavar="CIDR",
        default="10.98.0.0/24",
        help="ranges of LoadBalancer services' addresses, comma-separated (%(default)s)",
    )
    p.add_argument(
        "--lan-cidr",
        metavar="CIDR",
        default="",
        help="range of service addresses on the hosts' LAN: one host announces each, with failover (none)",
    )
    p.add_argument(
        "--ingress-host-ports",
        action="store_true",
        help="also serve ingresses on ports 80 and 443 of this host's own addresses, where these are free",
    )
    p.add_argument(
        "--localhost-ports",
        action="store_true",
        help="also serve load balancers on 127.0.0.1, where their ports are free, so that Lima and WSL forward them",
    )
    p.add_argument(
        "--localhost-requests",
        default="",
        metavar="DIR",
        help="with --localhost-ports, also serve the cluster IPs that 'ctl url' requests in this directory",
    )
    p.add_argument(
        "--local-ca",
        metavar="DIRECTORY",
        type=Path,
        help="CA for the .localhost and .test hosts that have no certificate; created on first use (default: none)",
    )
    p.add_argument(
        "--dev-port",
        metavar="PORT",
        type=int,
        action="append",
        default=[],
        help="with --local-ca: serve the HTTPS names of 'ctl dev' on this port of 127.0.0.1, if it is free; repeatable",
    )
    p.add_argument(
        "--engine-socket",
        metavar="FILE",
        default="",
        help="with --dev-port: the socket of the Docker engine, whose containers the HTTPS names may lead to",
    )
    p.add_argument(
        "--borrow-port",
        metavar="PORT=TARGET",
        type=borrowed_port,
        action="append",
        default=[],
        help="redirect this TCP port of 127.0.0.1 to the port TARGET, while nothing else needs it; repeatable",
    )
    p.add_argument(
        "--node-networks",
        action="store_true",
        help="every node has its own network: serve node ports there, and not on the addresses of this host",
    )
    p.add_argument(
        "--node-ports",
        choices=("all", "loopback"),
        default="all",
        help="with an API server: the addresses of this host on which to serve node ports (%(default)s)",
    )
    p.add_argument(
        "--publish",
        metavar="NODE_IP=[ADDRESS:]HOST_PORT:NODE_PORT[/udp]",
        type=published_port,
        action="append",
        default=[],
        help="with --node-networks: forward a port of this host to a port of a node; repeatable",
    )
    p.add_argument(
        "--forwarded-ports-file",
        metavar="FILE",
        type=Path,
        help="report of a rootless cluster's port forwarder: ports that it cannot open become events of their Services",
    )
    p.add_argument(
        "--policy-holders-dir",
        metavar="DIR",
        type=Path,
        help="record here, for the kubelets of this host, whose addresses the rules of network policies contain",
    )
    p.add_argument(
        "--pods-masqueraded-beyond",
        metavar="CIDR",
        default="",
        help="masquerade traffic from local pods that leaves these networks, comma-separated (default: the container "
        "runtime does this)",
    )
    p.add_argument(
        "--wireguard-key",
        metavar="FILE",
        type=Path,
        help="private key of this host: encrypt traffic to the pods on other hosts (default: no encryption)",
    )
    p.add_argument(
        "--wireguard-port", metavar="PORT", type=int, default=51820, help="UDP port of WireGuard (%(default)s)"
    )
    p.add_argument(
        "--cluster-dns",
        metavar="ADDRESS",
        default="",
        help="service address of the cluster DNS, which needs an API server (default: no DNS server)",
    )
    p.add_argument(
        "--cluster-domain", metavar="DOMAIN", default="cluster.local", help="domain of the cluster DNS (%(default)s)"
    )
    p.add_argument(
        "--named-cluster",
        metavar="DIR",
        type=Path,
        help="the state directory of a cluster of 'ctl kind', whose pods also resolve names in the Docker network kind",
    )
    p.add_argument(
        "--resolv-conf",
        metavar="FILE",
        type=Path,
        default=Path("/etc/resolv.conf"),
        help="resolver configuration for names outside of the cluster (%(default)s)",
    )
    p.add_argument(
        "--drain-seconds",
        type=float,
        default=DRAIN_S,
        help="grace period for open connections after SIGTERM (%(default)s)",
    )
    cluster_addresses.add_flag(p)
    add_flags(p)
    return p


def main() -> None:
    """Parse the command line and serve until SIGTERM."""
    p = parser()
    options = p.parse_args()
    files = (options.client_certificate, options.client_key, options.certificate_authority)
    if any(files) and not all(files):
        p.error("--client-certificate, --client-key and --certificate-authority must be used together")
    networks = [cidr for flag in (options.service_cidr, options.load_balancer_cidr) for cidr in flag.split(",") if cidr]
    if options.cluster_dns and options.services:
        p.error("--cluster-dns needs --server or --kubeconfig: names come from the apiserver's objects")
    if not all(0 < port < 1 << 16 for port in options.dev_port):
        p.error("--dev-port must be between 1 and 65535")
    zone = options.cluster_domain.strip(".").lower()
    dns = (
        ClusterDNS(options.cluster_dns, zone, options.resolv_conf, options.named_cluster)
        if options.cluster_dns
        else None
    )
    if options.address_table and not options.forwarded_ports_file:
        p.error("--address-table needs --forwarded-ports-file, in which the proxy lists the ports that it opens")
    cluster_addresses.install(options.address_table)
    if options.address_table:
        isolation: Isolation = LoopbackIsolation(networks, options.address_table, options.forwarded_ports_file)
    else:
        require_root("knarr.proxy")
        isolation = Isolation(networks)
    configure_logging("proxy", options.log_format, options.log_level)
    try:
        tls = TLS(*files) if all(files) else None
        node_networks = NodeNetworks(on_loopback=True) if options.node_ports == "loopback" else None
        if options.node_networks:
            node_networks = NodeNetworks(options.publish)
        pods = [cidr for cidr in options.pod_cidr.split(",") if cidr]
        near = [cidr for cidr in options.pods_masqueraded_beyond.split(",") if cidr]
        key = Key(options.wireguard_key, options.wireguard_port) if options.wireguard_key else None
        serving = serve(
            listen=options.listen,
            node=options.node_name,
            isolation=isolation,
            server=options.server or "",
            services=options.services,
            tls=tls,
            kubeconfig=options.kubeconfig,
            drain_s=options.drain_seconds,
            dns=dns,
            lan=options.lan_cidr,
            host_ports=options.ingress_host_ports,
            localhost=options.localhost_requests if options.localhost_ports else None,
            local_ca=options.local_ca,
            dev_ports=options.dev_port,
            engine_socket=options.engine_socket,
            node_networks=node_networks,
            borrowed_ports=dict(options.borrow_port),
            forwarded_ports=options.forwarded_ports_file,
            policy_holders=options.policy_holders_dir,
            more_servers=options.apiservers_file,
            kernel_path=options.kernel_path,
            pods=pods,
            near=near,
            key=key,
        )
        run(serving)
    except ManifestError as err:
        sys.exit(f"error: {err}")


if __name__ == "__main__":
    main()
