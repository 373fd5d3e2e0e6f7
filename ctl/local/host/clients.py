"""Creates clients for the local cluster, and finds the addresses of its API servers and its store."""

from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import STORE_CLIENT, Layout
from knarr.ctl.local.state.settings import PORTS, store_of
lazy from knarr.control.api.cluster.nodes import HOLLOW, host_address, runs_knarr_kubelet
lazy from knarr.control.client import Client
lazy from knarr.control.client.http.login import Login
lazy from knarr.protos.k8s.core_v1_pb2 import Node

if TYPE_CHECKING:
    from knarr.rpc.tls import TLS


def client_of(cluster: LocalCluster, **options: Any) -> Client:
    """A client of the cluster's API with the permissions of this host's administrator."""
    settings = cluster.settings
    if settings.control_plane.is_upstream:
        tls = cluster.layout.admin_tls()
        return Client("", login=Login(settings.api_server, ca=tls.ca, cert=tls.cert, key=tls.key), **options)
    more = cluster.layout.servers if settings.joined else None
    return Client(settings.address("apiserver"), tls=cluster.layout.admin_tls(), more_servers=more, **options)


def store_access(cluster: LocalCluster) -> tuple[list[str], TLS | None]:
    """The URLs of the running store, and the credentials that it accepts."""
    return (
        store_of(cluster.layout, cluster.settings)
        if cluster.settings.store
        else ([f"https://{cluster.settings.store_client}"], store_tls(cluster.layout))
    )


def store_tls(layout: Layout) -> TLS:
    """Return the client credentials for the local store."""
    return layout.tls(STORE_CLIENT)


def api_servers(cluster: LocalCluster) -> list[str]:
    """Return the addresses of all known API servers. The kubelet keeps this list up to date in a file."""
    settings = cluster.settings
    with suppress(OSError):
        if known := cluster.layout.servers.read_text().split():
            return known
    if settings.is_guest:  # it has no API server with knarr's gRPC protocol
        return []
    return settings.joined.split(",") if settings.joined else [settings.at(settings.node_ip, "apiserver")]


async def other_nodes(cluster: LocalCluster, **options: Any) -> list[Any]:
    """The nodes with knarr's kubelet on other hosts. Raises ApiError."""
    async with client_of(cluster, **options) as client:
        nodes = (await client.list(Node, label_selector=f"!{HOLLOW}")).items
    return [
        node for node in nodes if runs_knarr_kubelet(node) and host_address(node) not in ("", cluster.settings.node_ip)
    ]


def kubelet_of(node: Node) -> str:
    """The address of a node's kubelet."""
    host = next((entry.address for entry in node.status.addresses if entry.type == "InternalIP"), "")
    return f"{f'[{host}]' if ':' in host else host}:{node.status.daemonEndpoints.kubeletEndpoint.Port}"


def api_server_of(url: str) -> str:
    """Convert a store member's peer URL to the address of the API server on the same host."""
    parts = urlsplit(url)
    host, port = parts.hostname or "", (parts.port or 0) - PORTS["store-peer"] + PORTS["apiserver"]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def peer_of(server: str) -> str:
    """Convert an API server's address to the peer URL of the store member on the same host."""
    host, _, port = server.rpartition(":")
    return f"https://{host}:{int(port) - PORTS['apiserver'] + PORTS['store-peer']}"
