"""Plans the listeners of a cluster in which every node has its own network (``ctl up --node-networks``).

Such a cluster does not open a port on the host's addresses unless the user has published that port. Two clusters can
therefore use the same NodePort numbers. The proxy listens for NodePorts on the address of each node's bridge, and the
node's runtime forwards the traffic to that address.

This module also handles ``--node-ports loopback``. With that option, the proxy listens for NodePorts on 127.0.0.1 as
well as on the bridge addresses.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from knarr.control.api import meta
from knarr.network.published_ports import PublishedPort
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.proxy.planning.balancer import Backend, Policy
from knarr.proxy.planning.multinode import LocalNode
from knarr.proxy.planning.services import ANY_IPV4, Listener

LOCALHOST = "127.0.0.1"
NODE_PORTS = range(30000, 32768)
OWNER = "published"
"""The pseudo Service name under which published ports are registered. Real names contain a slash."""


@dataclass(frozen=True)
class NodeNetworks:
    """Decides where the proxy listens when each node has its own network.

    ``published`` lists the ports that are forwarded from the host, as (node IP, port mapping). ``on_loopback`` is true
    for ``--node-ports loopback``. In that mode, the first node shares the host's network, and the host reaches the node
    ports on 127.0.0.1.
    """

    published: Sequence[tuple[str, PublishedPort]] = ()
    on_loopback: bool = False

    def addresses_for(self, protocol: str, node_port: int, sites: Iterable[LocalNode]) -> list[str]:
        """Return the addresses on which the proxy listens for a node port, such as those of the nodes' bridges.

        The list is empty if the same port is published on 0.0.0.0, because a listener on 0.0.0.0 also receives the
        connections to the bridges' addresses.
        """
        wildcard = PublishedPort(ANY_IPV4, node_port, node_port, protocol)
        if any(port == wildcard for _, port in self.published):
            return []
        bridges = [site.gateway for site in sites if site.gateway]
        return [LOCALHOST, *bridges] if self.on_loopback else bridges

    def confine(self, listeners: Iterable[Listener], sites: Sequence[LocalNode]) -> Iterator[Listener]:
        """Yield ``listeners``, with node ports bound to the nodes' bridge addresses instead of 0.0.0.0."""
        node_ports = []
        for listener in listeners:
            if listener.address != ANY_IPV4:
                yield listener
            elif not listener.from_outside:
                for address in self.addresses_for(listener.protocol, listener.port, sites):
                    yield replace(listener, address=address)
                node_ports.append(listener)
        if self.on_loopback:  # yield these last, so that externalTrafficPolicy listeners take precedence over them
            addresses = sorted({site.address for site in sites if site.pods and not site.gateway} - {""})
            yield from (replace(port, address=ip, pods_only=True) for port in node_ports for ip in addresses)

    def plan_published(self, services: Sequence[Service], ingress_key: str) -> list[Listener]:
        """Return a listener for each published host port. ``ingress_key`` identifies the built-in ingress Service."""
        listeners = []
        for node, port in self.published:
            backends = tuple(_backends(node, port, services, ingress_key))
            endpoint = port.protocol, port.address, port.host_port
            listeners.append(Listener("", OWNER, "", *endpoint, "ExternalIP", backends, Policy.IN_ORDER))
        return listeners


def _backends(node: str, port: PublishedPort, services: Sequence[Service], ingress_key: str) -> Iterator[Backend]:
    """Yield the backends for a published port, in the order in which to try them.

    A port in the NodePort range is forwarded straight to its Service's cluster IP. Forwarding an unused node port to
    the node could loop back to this listener. Any other port is forwarded to the node, with the built-in ingress as a
    fallback.
    """
    is_node_port = port.node_port in NODE_PORTS
    if not is_node_port:
        yield Backend(node, port.node_port)
    for service in services:
        for candidate in service.spec.ports:
            if (candidate.protocol or "TCP") != port.protocol:
                continue
            is_ingress = candidate.port == port.node_port and meta.key(service) == ingress_key
            if is_ingress or (is_node_port and candidate.nodePort == port.node_port):
                yield Backend(service.spec.clusterIP, candidate.port)
