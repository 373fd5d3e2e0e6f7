"""IP address management: one symbolic link per address, named after the address, with the owner's id as its target.

``symlink(2)`` is atomic and exclusive and holds the owner in the link itself, so a record is complete or absent, two
writers cannot take the same address, and ``ls -l`` shows the pool. The records need not survive a reboot, since pods
and their addresses do not. So nothing is synced.
"""

from hashlib import sha256
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import Path

from knarr.cri_runtime.linux.links import Address, Interface
from knarr.cri_runtime.network.errors import AddressesExhausted, AddressTaken
from knarr.cri_runtime.network.types import Subnet


class AddressPool:
    """Allocates IP addresses from a node's pod CIDR or from a Docker network's subnet. It is not thread-safe.

    A released pod address is not reused right away, because Services may still route to it. A Docker subnet allocates
    its lowest free address, as Docker does, so a restarted container usually keeps its address.

    An allocation may specify a "lineage", a key that a pod shares with its replacements. A replacement gets its
    predecessor's address if that is still free. Lineages are stored as symbolic links in a second directory.
    """

    def __init__(self, directory: Path, cidr: str | Subnet) -> None:
        self._delays_reuse = isinstance(cidr, str)
        subnet = Subnet(cidr) if isinstance(cidr, str) else cidr
        self.network = ip_network(subnet.cidr)
        self.gateway = ip_interface(f"{subnet.gateway or self.network[1]}/{self.network.prefixlen}")
        self._directory = directory
        self._dynamic = ip_network(subnet.dynamic or subnet.cidr)
        self._reserved = {self.network[0], self.network[-1], self.gateway.ip, *map(ip_address, subnet.reserved)}
        # Invariant: this mirrors the links in the directory.
        self._owners: dict[Address, str] = {}
        self._lineage_directory = directory.with_name(f"{directory.name}-lineages")
        self._lineages: dict[Address, str] = {}
        self._next = 0

    def reserve(self, address: Address) -> None:
        """Exclude ``address`` from future allocations, without affecting an existing allocation."""
        self._reserved.add(address)

    def load(self) -> None:
        """Load the stored allocations, including any from an earlier CIDR."""
        self._directory.mkdir(parents=True, exist_ok=True)
        links = sorted(self._directory.iterdir(), key=lambda link: link.lstat().st_mtime_ns)
        self._owners = {ip_address(link.name): str(link.readlink()) for link in links}
        self._lineages = {ip_address(link.name): str(link.readlink()) for link in self._lineage_directory.glob("*")}
        in_pool = [address for address in self._owners if address in self.network]
        # Continue after the newest allocation, to delay the reuse of released addresses.
        self._next = (int(in_pool[-1]) - int(self._dynamic[0]) + 1) if in_pool else 0

    def allocate(self, owner: str, requested: Address | None = None, lineage: str = "") -> Interface:
        """Allocate ``requested`` or any free address to ``owner``. Repeated calls return the same address.

        Raises AddressesExhausted or AddressTaken.
        """
        address = self.address_of(owner)
        if address is None:
            lineage = lineage and sha256(lineage.encode()).hexdigest()  # a link cannot hold all text
            address = requested or self._inherited(lineage) or self._free()
            if not self._is_free(address):
                raise AddressTaken(f"Address already in use: {address}")
            self._record_lineage(address, lineage)
            (self._directory / str(address)).symlink_to(owner)
            self._owners[address] = owner
        return ip_interface(f"{address}/{self.network.prefixlen}")

    def _inherited(self, lineage: str) -> Address | None:
        earlier = (
            address for address, other in self._lineages.items() if other == lineage and address in self._dynamic
        )
        return next((address for address in earlier if self._is_free(address)), None)

    def _record_lineage(self, address: Address, lineage: str) -> None:
        if self._lineages.pop(address, None):
            (self._lineage_directory / str(address)).unlink(missing_ok=True)
        if lineage:
            self._lineage_directory.mkdir(exist_ok=True)
            (self._lineage_directory / str(address)).symlink_to(lineage)
            self._lineages[address] = lineage

    def _is_free(self, address: Address) -> bool:
        return address not in self._owners and address not in self._reserved

    def _free(self) -> Address:
        first = self._next if self._delays_reuse else 0
        size = self._dynamic.num_addresses
        for avoided in (() if self._delays_reuse else self._lineages, ()):  # a stopped container may come back
            for offset in range(first, first + size):
                address = self._dynamic[offset % size]
                if self._is_free(address) and address not in avoided:
                    self._next = offset % size + 1
                    return address
        count = size - sum(address in self._dynamic for address in self._reserved)
        remedy = "remove pods from this node" if self._delays_reuse else "stop containers, or use a larger subnet"
        raise AddressesExhausted(f"all {count} addresses of {self._dynamic} are taken: {remedy}")

    def address_of(self, owner: str) -> Address | None:
        """The address that ``owner`` holds."""
        return next((a for a, o in self._owners.items() if o == owner and a in self.network), None)

    def release(self, owner: str) -> None:
        """Free any addresses that are allocated to ``owner``."""
        for address in [address for address, holder in self._owners.items() if holder == owner]:
            (self._directory / str(address)).unlink(missing_ok=True)
            del self._owners[address]

    def reconcile(self, live: set[str]) -> None:
        """Free the addresses whose owner is not in ``live``."""
        for owner in set(self._owners.values()) - live:
            self.release(owner)

    def owners(self) -> dict[Address, str]:
        """The owner of each address that is taken."""
        return dict(self._owners)
