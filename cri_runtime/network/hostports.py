"""Maps host ports to pods, using nftables maps and one JSON file for each sandbox.

The files are replaced atomically, and :meth:`HostPorts.load` rebuilds the nftables maps from them.
"""

import errno
import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from ipaddress import IPv4Address
from pathlib import Path

from knarr.cri_runtime.linux.links import Address
from knarr.cri_runtime.network.errors import HostPortTaken, NetworkError
from knarr.cri_runtime.network.ruleset import HOSTPORTS, HOSTPORTS_AT, ISOLATE, NODE_PORTS, table_of
from knarr.cri_runtime.network.types import PortMapping
from knarr.linux import nft
from knarr.linux.conntrack import UDP, forget_pod, forget_ports
from knarr.linux.firewall.plan import TABLE_PREFIX
from knarr.linux.firewall.ruleset import chains
from knarr.linux.netlink import Netlink, NetlinkError, Request
from knarr.storage.files import TEMP_SUFFIX, replace_file
from knarr.storage.stored_records import from_stored

PROTOCOLS = {0: 6, 1: 17, 2: 132}
"""Maps CRI's protocol enum to the IP protocol numbers of TCP, UDP and SCTP."""
NAMES = {6: "TCP", 17: "UDP", 132: "SCTP"}


@dataclass(frozen=True)
class HostPort:
    """A mapping from a host port to a pod's port. An empty ``host_ip`` means every address of the node."""

    protocol: int
    host_port: int
    container_port: int
    host_ip: str
    pod_ip: str

    @property
    def map(self) -> str:
        """The nftables map that holds this mapping."""
        return HOSTPORTS_AT if self.host_ip else HOSTPORTS

    @property
    def key(self) -> bytes:
        """The nftables map key, made of the host address (if any), protocol and host port."""
        address = nft.ipv4(self.host_ip) if self.host_ip else b""
        return address + nft.protocol(self.protocol) + nft.port(self.host_port)

    @property
    def target(self) -> bytes:
        """The nftables map value, made of the pod's address and port."""
        return nft.ipv4(self.pod_ip) + nft.port(self.container_port)

    @property
    def endpoint(self) -> tuple[int, str, int]:
        """The IP protocol, the host's address and the host port."""
        return self.protocol, self.host_ip or "0.0.0.0", self.host_port

    def collides(self, other: HostPort) -> bool:
        """Whether both mappings match the same connections."""
        share_address = not (self.host_ip and other.host_ip) or self.host_ip == other.host_ip
        return (self.protocol, self.host_port) == (other.protocol, other.host_port) and share_address

    def __str__(self) -> str:
        return f"{self.host_ip or '*'}:{self.host_port}/{NAMES[self.protocol]}"


def plan_host_ports(mappings: Iterable[PortMapping], pod_ip: Address) -> list[HostPort]:
    """The mappings that have a host port. Raises NetworkError for an invalid port or address."""
    return [_plan(mapping, pod_ip) for mapping in mappings if mapping.host_port != 0]


def _plan(mapping: PortMapping, pod_ip: Address) -> HostPort:
    for port in (mapping.host_port, mapping.container_port):
        if not 0 < port < 65536:
            raise NetworkError(f"port mapping: {port} is not a port number (1 to 65535)")
    host_ip = "" if mapping.host_ip in ("", "0.0.0.0", "::") else mapping.host_ip
    try:
        address = str(IPv4Address(host_ip)) if host_ip else ""
    except ValueError as err:
        raise NetworkError(f"port mapping: host IP {host_ip!r} is not an IPv4 address") from err
    protocol = PROTOCOLS[mapping.protocol]
    return HostPort(protocol, mapping.host_port, mapping.container_port, address, str(pod_ip))


def plan_listening_ports(mappings: Iterable[PortMapping], node_ip: str) -> list[HostPort]:
    """Map a hostNetwork pod's ports in the NodePort range to themselves, so that they are not treated as NodePorts."""
    ports = {(PROTOCOLS[mapping.protocol], mapping.container_port) for mapping in mappings}
    return [HostPort(protocol, port, port, "", node_ip) for protocol, port in sorted(ports) if port in NODE_PORTS]


def add_requests(table: str, ports: Iterable[HostPort]) -> list[Request]:
    """The requests that put ``ports`` into the maps of a table. They are compact, because a range has many ports."""
    maps: dict[str, dict[bytes, bytes]] = {}
    for port in ports:
        maps.setdefault(port.map, {})[port.key] = port.target
    return [request for name, elements in maps.items() for request in nft.add_values(table, name, elements)]


def list_host_ports(kernel: Netlink, chain: str = HOSTPORTS, except_table: str = "") -> Iterator[HostPort]:
    """Yield the host ports in all of knarr's nftables tables that contain ``chain``. The pod fields are left empty."""
    for (_, table), named in chains(kernel.request(nft.dump(nft.GETCHAIN))).items():
        if table.startswith(TABLE_PREFIX) and chain in named and table != except_table:
            with suppress(NetlinkError):  # the network was just removed
                for name in (HOSTPORTS, HOSTPORTS_AT):
                    for key, _ in nft.parse_counters(kernel.request(nft.dump_elements(table, name))):
                        address = str(IPv4Address(key[:4])) if name == HOSTPORTS_AT else ""
                        yield HostPort(key[-8], int.from_bytes(key[-4:-2]), 0, address, "")


class HostPorts:
    """The host ports of all sandboxes on one bridge, kept in sync between memory, disk and nftables.

    ``on_machine`` is true if the ports are on the real host's addresses, where they can conflict with Docker
    containers' ports. ``is_user_defined`` is true for the bridge of a user-defined Docker network.
    """

    def __init__(self, directory: Path, bridge: str, on_machine: bool = True, is_user_defined: bool = False) -> None:
        self._is_user_defined = is_user_defined
        self._directory = directory
        self._on_machine = on_machine
        self._table = table_of(bridge)
        self._held: dict[str, list[HostPort]] = {}

    def load(self) -> list[Request]:
        """Load the stored host ports, and return the netlink requests that add them to the nftables maps."""
        self._directory.mkdir(parents=True, exist_ok=True)
        for draft in self._directory.glob(f"*{TEMP_SUFFIX}"):  # a crash between writing and renaming
            draft.unlink()
        self._held = {}
        for path in list(self._directory.glob("*.json")):
            try:
                self._held[path.stem] = [from_stored(HostPort, port) for port in json.loads(path.read_bytes())]
            except ValueError:  # truncated by a power failure, which has also stopped the sandbox
                path.unlink()
        return add_requests(self._table, self.all())

    def all(self) -> list[HostPort]:
        """The host ports of all sandboxes."""
        return [port for ports in self._held.values() for port in ports]

    def owners(self) -> list[str]:
        """The sandboxes that have host ports."""
        return list(self._held)

    def of(self, owner: str) -> list[HostPort]:
        """The host ports of a sandbox."""
        return self._held.get(owner, [])

    def claim(self, owner: str, ports: list[HostPort], kernel: Netlink) -> None:
        """Record and open ``ports`` for ``owner``. Raises HostPortTaken, having changed nothing."""
        self._refuse_taken(ports, kernel)
        self._write(owner, ports)
        self._held[owner] = ports
        try:
            kernel.request(*nft.transaction(add_requests(self._table, ports)))
        except NetlinkError as err:
            self._forget(owner)
            if err.errno == errno.EEXIST:
                raise HostPortTaken(f"one of the host ports {', '.join(map(str, ports))} is already mapped") from err
            raise
        # The runtime and the engine share no lock. If both have just claimed a port, at least one of them sees it now.
        try:
            self._refuse_published(ports, kernel, except_table=self._table)
        except HostPortTaken:
            self.release(owner, kernel)
            raise
        forget_ports(kernel, {port.host_port for port in ports if port.protocol == UDP})

    def release(self, owner: str, kernel: Netlink) -> None:
        """Close any host ports that belong to ``owner``."""
        if owner not in self._held:
            return
        for port in self._held[owner]:
            try:
                kernel.request(*nft.transaction([nft.delete_elements(self._table, port.map, [port.key])]))
            except NetlinkError as err:
                if err.errno != errno.ENOENT:  # another program flushed the table, so the port is closed
                    raise
        for address in {port.pod_ip for port in self._held[owner] if port.protocol == UDP}:
            forget_pod(kernel, IPv4Address(address))
        self._forget(owner)

    def reconcile(self, live: set[str], kernel: Netlink) -> None:
        """Close the ports whose owner is not in ``live``."""
        for owner in set(self._held) - live:
            self.release(owner, kernel)

    def _refuse_taken(self, ports: list[HostPort], kernel: Netlink) -> None:
        holders = {(port.map, port.key): owner for owner, held in self._held.items() for port in held}
        for port in ports:
            if (port.map, port.key) in holders:
                raise HostPortTaken(
                    f"host port {port} belongs to sandbox {holders[port.map, port.key][:13]}", port.endpoint
                )
        if len({(port.map, port.key) for port in ports}) < len(ports):
            raise HostPortTaken(f"one of the host ports {', '.join(map(str, ports))} is already mapped")
        self._refuse_published(ports, kernel)

    def _refuse_published(self, ports: list[HostPort], kernel: Netlink, except_table: str = "") -> None:
        # The pod networks of other clusters on this host may have the same port. Docker networks may not.
        numbers = {port.host_port for port in ports}
        if self._on_machine:
            for other in list_host_ports(kernel, HOSTPORTS if self._is_user_defined else ISOLATE, except_table):
                if other.host_port in numbers and any(map(other.collides, ports)):
                    if self._is_user_defined:
                        raise HostPortTaken(f"host port {other} is published by a pod or a container: choose another")
                    raise HostPortTaken(f"host port {other} is published by a container", other.endpoint)

    def _write(self, owner: str, ports: list[HostPort]) -> None:
        replace_file(self._directory / f"{owner}.json", json.dumps([asdict(port) for port in ports]), durable=False)

    def _forget(self, owner: str) -> None:
        del self._held[owner]
        (self._directory / f"{owner}.json").unlink(missing_ok=True)
