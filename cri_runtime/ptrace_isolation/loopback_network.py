"""Implements the pod network and user-defined networks on a node without namespaces.

Such a network has no devices. It consists only of files, which tell the processes that trace the containers which pod
has which IP address.

A pod's IP address is allocated before the pod's files are written, and is released only after those files are removed.
This order lets :meth:`LoopbackNetwork.reconcile` find all leftover files after a crash, by going through the allocated
addresses.
"""

import fcntl
import os
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

from knarr.cri_runtime.linux.links import mac_of
from knarr.cri_runtime.network.bridge import POOLS
from knarr.cri_runtime.network.errors import HostPortTaken, NetworkError
from knarr.cri_runtime.network.hostports import HostPort, plan_host_ports
from knarr.cri_runtime.network.ipam import AddressPool
from knarr.cri_runtime.network.types import Attachment, HostNetwork, PodIdentity, PortMapping, Subnet
from knarr.linux.directories import remove_tree
from knarr.linux.paths import Held
from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.addresses import LOCALHOST
from knarr.network.loopback.cluster import ANY_ADDRESS, Cluster, Port, gateway_on_host
from knarr.network.loopback.connections import Connections
from knarr.storage.files import replace_file

_API_PORT = 6443
_KINDS = {socket.IPPROTO_TCP: socket.SOCK_STREAM, socket.IPPROTO_UDP: socket.SOCK_DGRAM}


class LoopbackNetwork:
    """A container network that is emulated on the host's loopback interface. It allocates IP addresses to pods.

    The class implements the ``Network`` protocol. It also has the methods of ``BridgeNetwork`` that the Docker engine
    calls, so the engine can use either class. The methods raise NetworkError.

    The allocated addresses are stored in ``directory``. ``table`` is a directory that all of the node's networks share,
    and that maps each IP address to its pod (see ``knarr/network/loopback``).
    """

    is_pod_independent = True
    _is_in_cluster = False

    def __init__(self, directory: Path, table: Path, subnet: str | Subnet, is_internal: bool = False) -> None:
        self._directory = directory
        self._table = table
        self._is_internal = is_internal
        self._pool = AddressPool(directory / POOLS[0], subnet)
        self._gateway = str(self._pool.gateway.ip)
        # This directory has a symbolic link to the ``netns`` directory of each pod on the network.
        self._members = directory / "members"

    async def assign(self, pod_cidr: str) -> None:
        """Do nothing, because this network's subnet is fixed."""

    async def setup(self) -> None:
        """Load the stored IP address allocations, and create the network's directories."""
        with _network_errors():
            self._pool.load()
            self._members.mkdir(exist_ok=True)
            self._table.mkdir(0o700, parents=True, exist_ok=True)

    async def attach(
        self, sandbox_id: str, netns: Path, pod: PodIdentity, port_mappings: Iterable[PortMapping] = ()
    ) -> Attachment:
        """Allocate an IP address to a pod."""
        attachment = await self.join(sandbox_id, netns, lineage=pod.lineage, is_internal=pod.is_internal)
        try:
            await self.publish(sandbox_id, port_mappings)
        except NetworkError:
            await self.detach(sandbox_id)
            raise
        return attachment

    async def join(
        self,
        owner: str,
        netns: Path,
        requested: Sequence[IPv4Address | IPv6Address] = (),
        interface: str = "",
        *,
        lineage: str = "",
        is_internal: bool = False,
    ) -> Attachment:
        """Connect a pod to this network, with the requested IP address, or with a free one if none is requested.

        ``interface`` is ignored, because this network creates no network devices.
        """
        with _network_errors():
            allocated = self._pool.allocate(owner, next(iter(requested), None), lineage)
            own = self._address(str(allocated.ip), is_internal or self._is_internal)
            try:
                _link(self._members / owner, str(netns))
                self._register(netns, own)
            except OSError:
                await self.detach(owner)
                raise
        return Attachment([own.ip], "lo", mac_of(allocated.ip).hex(":"))

    def _address(self, ip: str, is_internal: bool = False) -> addresses.Address:
        return addresses.Address(ip, self._pool.network.prefixlen, self._gateway, is_internal)

    def _register(self, netns: Path, own: addresses.Address) -> None:
        entries = addresses.table_entries(addresses.read_site(netns), str(netns), own, self._is_in_cluster)
        for name, target in entries.items():
            _link(self._table / name, target)
        self._write_address(netns, [own])

    def _write_address(self, netns: Path, own: list[addresses.Address]) -> None:
        """Update this network's line in a pod's ``addresses`` file. If ``own`` is empty, remove the line."""
        with _edited_addresses(netns) as rows:
            rows[:] = [row for row in rows if row.gateway != self._gateway] + own

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Do nothing, because the Docker engine relays the published ports of its networks itself."""

    async def make_private(self, sandbox_id: str) -> None:
        """Do nothing. The pod is already private, because other hosts cannot reach the loopback interface."""

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Release a pod's address. This is idempotent, and works even if the pod's directory is gone."""
        with _network_errors():
            with suppress(FileNotFoundError):
                self._write_address((self._members / sandbox_id).readlink(), [])
            directory = addresses.read_link(f"{self._members}/{sandbox_id}")
            for ip in self.addresses_of(sandbox_id):
                site = addresses.site_of(str(self._table), ip)
                entries = addresses.table_entries(site, directory, self._address(ip), self._is_in_cluster)
                for name, target in reversed(entries.items()):
                    # Remove an entry only if it still refers to this pod. If the pod's supervisor has died, a newer pod
                    # may have reserved the same port number and overwritten the entry.
                    if target and addresses.read_link(f"{self._table}/{name}") == target:
                        (self._table / name).unlink()
            (self._members / sandbox_id).unlink(missing_ok=True)
            self._pool.release(sandbox_id)

    async def reconcile(self, live: set[str]) -> None:
        """Release the IP addresses of all pods whose IDs are not in ``live``."""
        for owner in set(self._pool.owners().values()) - live:
            await self.detach(owner)

    def addresses_of(self, owner: str) -> list[str]:
        """Return the IP addresses that are allocated to the pod with the ID ``owner``."""
        return [str(address)] if (address := self._pool.address_of(owner)) else []

    def ready(self) -> tuple[bool, str, str]:
        """Return the status, reason and message of CRI's NetworkReady condition."""
        return True, "", ""

    async def keep(self) -> None:
        """Do nothing. Other networks use this method to repair themselves, but no outside program changes this one."""

    async def teardown(self) -> None:
        """Remove the files that describe this network."""
        await self.reconcile(set())
        with _network_errors():
            remove_tree(self._directory)

    async def aclose(self) -> None:
        """Do nothing, because this object has no open file descriptors."""


class PodNetwork(LoopbackNetwork):
    """The node's default network for pods.

    Its directory also contains the user-defined networks, and the table of all IP addresses.
    """

    _is_in_cluster = True

    def __init__(
        self, state: Path, pod_cidr: str, ranges: list[str], host: HostNetwork | None = None, shared: Path | None = None
    ) -> None:
        """``ranges`` are those of the cluster. ``shared`` is the first node's address table, if this is another."""
        table = state / addresses.TABLE
        super().__init__(table.parent, table, pod_cidr)
        self._cluster = Cluster(str(table))
        self._ranges = ranges
        self._host = host
        self._shared = shared
        self._host_site: Sequence[socket.socket] = ()
        if host:
            self._pool.reserve(IPv4Address(host.address))

    async def setup(self) -> None:
        """Load the IP address allocations, and store the settings that all of the cluster's networks share.

        These are the ranges, the gateway address at which containers reach the host, and the password for UDP.
        """
        with _network_errors():
            if self._shared:
                self._shared.mkdir(0o700, parents=True, exist_ok=True)
                self._directory.mkdir(parents=True, exist_ok=True)
                addresses.write_link(str(self._table), str(self._shared))
            await super().setup()
            self._cluster.create(self._ranges)
            with closing(Connections(str(self._table))) as connections:
                connections.reserve_space()
            if not self._shared:
                addresses.write_link(f"{self._table}/{addresses.HOST}", self._gateway)
            with suppress(FileExistsError):  # keep an existing password, because running containers use it
                (self._table / addresses.PASSWORD).symlink_to(os.urandom(accounts.PASSWORD_BYTES).hex())
            if self._host and not self._host_site:
                self._set_up_host(self._host)

    def _set_up_host(self, host: HostNetwork) -> None:
        """Give the node's hostNetwork pods the ports of the node's own address, as if they were all one pod."""
        host.netns.mkdir(parents=True, exist_ok=True)
        in_use = 0
        with suppress(FileNotFoundError):
            in_use = addresses.read_site(host.netns)
        self._host_site = addresses.reserve_site(host.netns, in_use)
        self._register(host.netns, self._address(host.address))
        self._cluster.add_node(host.address)
        kubelet = gateway_on_host(self._gateway), host.kubelet_port
        self._cluster.redirect((socket.SOCK_STREAM, host.address, host.kubelet_port), kubelet)
        if host.api_server:
            server = LOCALHOST, int(host.api_server.rpartition(":")[2])
            self._cluster.redirect((socket.SOCK_STREAM, host.address, _API_PORT), server)

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Replace a pod's host ports. The proxy opens those of the first node on the host."""
        if (ip := self._pool.address_of(sandbox_id)) is None:
            return
        planned = plan_host_ports(port_mappings, ip)
        desired = {key: (str(ip), port.container_port) for port in planned for key in self._keys_of(port)}
        with _network_errors():
            existing = self._cluster.redirects()
            own = {key for key, target in existing.items() if target[0] == str(ip)}
            for _, address, number in desired.keys() & existing.keys() - own:
                raise HostPortTaken(f"the host port {address.partition('@')[0]}:{number} is already mapped")
            for key in own | desired.keys():
                self._cluster.redirect(key, desired.get(key))

    def _keys_of(self, port: HostPort) -> list[Port]:
        """Return the addresses that must be redirected for a host port."""
        if port.protocol not in _KINDS:
            raise NetworkError(addresses.NEEDS_NAMESPACES.format("an SCTP host port"))
        ips = [port.host_ip or ANY_ADDRESS]
        if self._host:  # the node has its own localhost, which is told from that of other nodes by its site
            site = addresses.read_site(self._host.netns)
            ips = [port.host_ip] if port.host_ip else [self._host.address, LOCALHOST]
            ips = [f"{ip}@{site}" if ip.startswith("127.") else ip for ip in ips]
        return [(_KINDS[port.protocol], ip, port.host_port) for ip in ips]

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Close a pod's host ports, and release its address."""
        await self.publish(sandbox_id, ())
        await super().detach(sandbox_id, netns)

    async def teardown(self) -> None:
        """Remove the files that describe this network, and the node's own."""
        await super().teardown()
        if self._host:
            with _network_errors():
                remove_tree(self._host.netns)

    async def aclose(self) -> None:
        """Release the port that is reserved for the node's own address."""
        for sock in self._host_site:
            sock.close()
        self._host_site = ()


def set_default_route(netns: Path, ip: str) -> None:
    """Move one of a pod's addresses to the front, so that its network carries the traffic with the host and beyond."""
    with _edited_addresses(netns) as rows:
        rows.sort(key=lambda row: row.ip != ip)


@contextmanager
def _edited_addresses(netns: Path) -> Iterator[list[addresses.Address]]:
    """Yield a pod's addresses, and store the changed list afterward.

    The pod's directory is locked meanwhile, because both the runtime daemon and the Docker engine edit the file.
    """
    with Held(os.open(netns, os.O_RDONLY | os.O_DIRECTORY)) as directory:
        fcntl.flock(directory, fcntl.LOCK_EX)
        rows = addresses.read_addresses(netns)
        yield rows
        replace_file(netns / addresses.ADDRESSES, addresses.format_addresses(rows))


def _link(path: Path, target: str) -> None:
    path.unlink(missing_ok=True)
    path.symlink_to(target)


@contextmanager
def _network_errors() -> Iterator[None]:
    try:
        yield
    except OSError as err:
        raise NetworkError(f"cannot update the records of a network: {err}") from err
