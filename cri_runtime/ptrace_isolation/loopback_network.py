"""Implements the pod network and user-defined networks on a node without namespaces. See also ``addresses.py``.

Such a network has no devices. It consists only of files, which tell the processes that trace the containers which pod
has which IP address.

A pod's IP address is allocated before the pod's files are written, and is released only after those files are removed.
This order lets :meth:`LoopbackNetwork.reconcile` find all leftover files after a crash, by going through the allocated
addresses.
"""

import fcntl
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

from knarr.cri_runtime.linux.links import mac_of
from knarr.cri_runtime.network.bridge import POOLS
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.network.ipam import AddressPool
from knarr.cri_runtime.network.types import Attachment, PodIdentity, PortMapping, Subnet
from knarr.cri_runtime.ptrace_isolation import accounts, addresses
from knarr.linux.directories import remove_tree
from knarr.linux.paths import Held
from knarr.storage.files import replace_file


class LoopbackNetwork:
    """A container network that is emulated on the host's loopback interface. It allocates IP addresses to pods.

    The class implements the ``Network`` protocol. It also has the methods of ``BridgeNetwork`` that the Docker engine
    calls, so the engine can use either class. The methods raise NetworkError.

    The allocated addresses are stored in ``directory``. ``table`` is a directory that all of the node's networks share,
    and that maps each IP address to its pod (see ``addresses.py``).
    """

    is_pod_independent = True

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
        await self.publish(sandbox_id, port_mappings)
        return await self.join(sandbox_id, netns, lineage=pod.lineage)

    async def join(
        self,
        owner: str,
        netns: Path,
        requested: Sequence[IPv4Address | IPv6Address] = (),
        interface: str = "",
        *,
        lineage: str = "",
    ) -> Attachment:
        """Connect a pod to this network, with the requested IP address, or with a free one if none is requested.

        ``interface`` is ignored, because this network creates no network devices.
        """
        with _network_errors():
            allocated = self._pool.allocate(owner, next(iter(requested), None), lineage)
            own = addresses.Address(str(allocated.ip), allocated.network.prefixlen, self._gateway, self._is_internal)
            try:
                _link(self._members / owner, str(netns))
                for name, target in addresses.table_entries(addresses.read_site(netns), str(netns), own).items():
                    _link(self._table / name, target)
                self._write_address(netns, [own])
            except OSError:
                await self.detach(owner)
                raise
        return Attachment([own.ip], "lo", mac_of(allocated.ip).hex(":"))

    def _write_address(self, netns: Path, own: list[addresses.Address]) -> None:
        """Update this network's line in a pod's ``addresses`` file. If ``own`` is empty, remove the line."""
        with _edited_addresses(netns) as rows:
            rows[:] = [row for row in rows if row.gateway != self._gateway] + own

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Raise NetworkError if a pod's spec has a ``hostPort``, because this network cannot forward ports.

        ``docker run -p`` does not depend on this method, because the Docker engine relays those ports itself.
        """
        if any(mapping.host_port for mapping in port_mappings):
            raise NetworkError(addresses.NEEDS_NAMESPACES.format("a pod's host port"))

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
                own = addresses.Address(ip, self._pool.network.prefixlen, self._gateway)
                for name, target in reversed(addresses.table_entries(site, directory, own).items()):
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

    Its directory also contains the user-defined networks, and the table of all IP addresses (see ``addresses.py``).
    """

    def __init__(self, state: Path, pod_cidr: str) -> None:
        table = state / addresses.TABLE
        super().__init__(table.parent, table, pod_cidr)

    async def setup(self) -> None:
        """Load the IP address allocations, and store two settings that all of the node's networks share.

        These are the gateway address at which containers reach the host, and the password for UDP datagrams.
        """
        await super().setup()
        with _network_errors():
            _link(self._table / addresses.HOST, self._gateway)
            with suppress(FileExistsError):  # keep an existing password, because running containers use it
                (self._table / addresses.PASSWORD).symlink_to(os.urandom(accounts.PASSWORD_BYTES).hex())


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
