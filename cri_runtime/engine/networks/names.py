"""The names that a container can resolve, through its links, its /etc/hosts and the embedded DNS server."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.cri_runtime.engine.errors import (
    EngineError,
)
from knarr.cri_runtime.engine.model.docker_types import Endpoint
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.networks import endpoints, files
from knarr.cri_runtime.engine.networks.catalog import Catalog
from knarr.cri_runtime.engine.networks.definition import (
    BRIDGE,
    CLUSTER,
    HOST,
    Network,
)
from knarr.cri_runtime.engine.networks.member import Member
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.pod.files import LOCALHOST
from knarr.cri_runtime.pod.isolation import isolation
from knarr.formats.go_json import zero_value
from knarr.linux import host_access, resolver
from knarr.linux.addresses import source_address
lazy from knarr.cri_runtime.engine.networks import dns

if TYPE_CHECKING:
    from knarr.cri_runtime.engine.networks.dns import View


class Names:
    """A read-only lookup of containers and their addresses. ``table`` and ``members`` are keyed by container ID."""

    def __init__(
        self, runtime: Runtime, catalog: Catalog, table: dict[str, Container], members: dict[str, Member]
    ) -> None:
        self._runtime = runtime
        self._catalog = catalog
        self._table = table
        self._members = members

    def find(self, name: str) -> Container | None:
        """Look up a container by its name or by a unique prefix of its ID."""
        name = name.removeprefix("/")
        named = [container for container in self._table.values() if container.name == name]
        matches = named or [container for container in self._table.values() if name and container.id.startswith(name)]
        return matches[0] if len(matches) == 1 else None

    def members(self, network: Network) -> list[Member]:
        """The running containers of a network."""
        members = self._members.values()
        return [
            member for member in members if network in member.networks and network.name in member.container.endpoints
        ]

    @staticmethod
    def links(container: Container) -> list[tuple[str, str]]:
        """The links of a container in the default network. In other networks, a link is only a DNS alias."""
        return endpoints.links(container.host["Links"]) if BRIDGE in container.endpoints else []

    def resolve_links(self, container: Container, is_strict: bool = True) -> Iterator[tuple[str, Container, str]]:
        """Yield (alias, linked container, IP address) for each ``--link``.

        A link that cannot be resolved raises EngineError if ``is_strict`` is true, and is skipped otherwise.
        """
        for name, alias in self.links(container):
            target = self.find(name)
            member = self._members.get(target.id) if target else None
            if member and (ips := member.ips(self._catalog.find(BRIDGE))):
                yield alias, member.container, ips[0]
            elif is_strict and member:
                raise EngineError(f"Cannot link to /{name}, as it does not belong to the default network")
            elif is_strict:
                raise EngineError(f"Cannot link to a non running container: /{name} AS /{container.name}/{alias}")

    def render_files(self, member: Member) -> dict[str, str]:
        """Return the content of a container's hosts and resolv.conf files, by file name."""
        container = member.container
        if container.joined:
            return {}
        ips = [*dict.fromkeys(ip for network in member.networks for ip in member.ips(network))]

        def host_address(name: str) -> str:
            return member.host_address or self.host_gateway(ips, name)

        extra = [
            (name, host_address(name) if ip == endpoints.HOST_GATEWAY else ip)
            for name, ip in endpoints.extra_hosts(container)
        ]
        for alias, target, ip in self.resolve_links(container, is_strict=False):
            extra.append((" ".join(dict.fromkeys((alias, target.config["Hostname"], target.name))), ip))
        is_host = HOST in container.endpoints
        if is_host or (member.gateway and not member.dns):  # in the other networks, the DNS server has these names
            defined = {name.lower() for names, _ in extra for name in names.split()}
            extra += [(name, host_address(name)) for name in host_access.HOST_NAMES if name not in defined]
        base = (resolver.read(Path("/etc/hosts")) if is_host else "") or LOCALHOST
        node = resolver.read_for_host_network() if is_host else isolation().resolv_conf().text
        texts = files.hosts(container, base, ips, extra), files.resolv_conf(container.host, node, bool(member.dns))
        return dict(zip(files.NAMES, texts, strict=True))

    def host_gateway(self, ips: list[str], name: str = "") -> str:
        """Return the IP address of the host that ``name`` should resolve to in a container that has ``ips``."""
        return host_access.lima_host_address(name) or host_access.host_address(self.node_address(ips))

    def node_address(self, ips: list[str]) -> str:
        """Return the default network's gateway address, or else the node's source address for traffic to ``ips``."""
        if pools := self._catalog.find(BRIDGE).pools:
            return str(pools[0]["Gateway"])
        return source_address(ips[0] if ips else "127.0.0.1")

    def view(self, client: Member) -> View:
        """Return what the embedded DNS server needs in order to answer the queries of ``client``."""
        container = client.container

        def hosts(network: Network) -> Iterator[dns.Host]:
            endpoint = container.endpoints.get(network.name) or zero_value(Endpoint)
            links = endpoints.links([*(endpoint["Links"] or ()), *(container.host["Links"] or ())])
            for member in self.members(network):
                known = endpoints.dns_names(member.container, member.container.endpoints[network.name])
                yield dns.Host([*known, *(alias for name, alias in links if name in known)], member.ips(network))
            for cluster in self._catalog.clusters_in(network):
                if cluster.is_routed:
                    yield from (dns.Host([node], [address]) for node, address in cluster.addresses.items())

        named = {network.name: partial(hosts, network) for network in client.networks if endpoints.has_dns(network)}
        cluster_dns = self._runtime.config.get("cluster_dns", "") if CLUSTER in named else ""
        gateway = client.gateway
        # Use the gateway of the container's own network, because the pod network's gateway is inside the pod range of a
        # nested cluster.
        host_address = host_access.host_address(gateway.pools[0]["Gateway"]) if gateway else ""
        servers = container.host["Dns"] or ()
        localhost_dns = self._runtime.config.get("cluster_dns", "") if gateway and not servers else ""
        return dns.View(named, servers, gateway is None, cluster_dns, host_address, localhost_dns)
