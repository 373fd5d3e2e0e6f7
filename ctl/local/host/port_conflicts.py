"""Finds the Service ports that cannot be opened on this host, and the programs that are using them."""

import asyncio
import socket
from typing import NamedTuple

import grpc

from knarr.containers.port_users import find_user
from knarr.ctl.lib.sudo import as_typed
from knarr.ctl.local.host import firewall
from knarr.ctl.local.host.health import CHECK_TIMEOUT_S
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.settings import Settings
from knarr.linux.port_holder import is_free
from knarr.protos.knarr import proxy_pb2, proxy_pb2_grpc
from knarr.rpc.serving import open_channel

CANNOT_LISTEN = "cannot listen"
"""The prefix of the proxy's error message for a port that it cannot open."""


class Conflict(NamedTuple):
    """A description of a port conflict, and how to fix it."""

    message: str
    remedy: str


def service_conflicts(settings: Settings) -> list[Conflict] | None:
    """Return the ports that this host's proxy cannot open, or None if the proxy does not respond."""

    async def list_listeners() -> proxy_pb2.ListListenersResponse:
        async with open_channel(settings.address("proxy")) as channel:
            response: proxy_pb2.ListListenersResponse = await proxy_pb2_grpc.ProxyStub(channel).ListListeners(
                proxy_pb2.ListListenersRequest(), timeout=CHECK_TIMEOUT_S
            )
            return response

    try:
        listeners = asyncio.run(list_listeners()).listeners
    except grpc.RpcError:
        return None
    return [
        explain(f"service {item.namespace}/{item.service}: {item.error}", item.address, item.protocol == "UDP")
        for item in listeners
        if item.error.startswith(CANNOT_LISTEN)
    ]


def dead_redirects(cluster: LocalCluster) -> list[Conflict]:
    """Return the host's ports, such as 5000, that the kernel still redirects to a process that has been killed."""
    layout = cluster.layout
    ctl = as_typed([] if layout.is_default else ["--state-dir", str(layout.state_dir)])
    return [
        Conflict(
            f"port {endpoint.port} of {endpoint.address} refuses all clients, even if your own server listens on it, "
            "because it is still redirected to a process of the cluster that has stopped",
            f"run '{ctl} up' or '{ctl} down'",
        )
        for endpoint, target in sorted(firewall.borrowed_ports(cluster.settings).items())
        if is_free(*endpoint._replace(port=target))
    ]


def forwarding_conflict(port: dict[str, str]) -> Conflict:
    """Explain why the port forwarder cannot publish a port. Call this outside the cluster's namespaces."""
    message = f"the cluster's {port['cluster']} is not published on {port['machine']}: {port['problem']}"
    return explain(message, port["machine"].removesuffix("/udp"), port["machine"].endswith("/udp"))


def explain(message: str, address: str, is_udp: bool) -> Conflict:
    """Build a Conflict from ``message``, naming the program that is using ``address`` if it can be found."""
    host, _, port = address.rpartition(":")
    holder = find_user(socket.IPPROTO_UDP if is_udp else socket.IPPROTO_TCP, host.strip("[]"), int(port))
    if holder is None:
        return Conflict(message, "stop the container or program that is using the port, or choose another port")
    return Conflict(f"{message} by {holder.name}", f"{holder.remedy}, or choose another port")
