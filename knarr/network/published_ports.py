"""Port mappings from the host to nodes that have their own network. This module is pure (it does no I/O)."""

import re
from ipaddress import IPv4Address
from typing import NamedTuple

ANY = "0.0.0.0"


class PublishedPort(NamedTuple):
    """A mapping from a TCP or UDP port on one of the host's addresses to a port on a node."""

    address: str
    host_port: int
    node_port: int
    protocol: str = "TCP"

    def __str__(self) -> str:
        return f"{self.address}:{self.host_port}:{self.node_port}/{self.protocol.lower()}"

    @classmethod
    def parse(cls, text: str) -> PublishedPort:
        """Read ``[ADDRESS:]HOST_PORT:NODE_PORT[/tcp|udp]``. Raises ValueError."""
        match = re.fullmatch(r"(?:([0-9.]+):)?([0-9]{1,5}):([0-9]{1,5})(?:/(tcp|udp))?", text.lower())
        if match is None or not all(0 < int(port) < 65536 for port in match.group(2, 3)):
            raise ValueError(f"{text!r} is not [ADDRESS:]HOST_PORT:NODE_PORT[/udp], such as 127.0.0.1:8080:30080")
        address = IPv4Address(match[1] or ANY)
        protocol = match[4] or "tcp"
        return cls(str(address), int(match[2]), int(match[3]), protocol.upper())

    def conflicts_with(self, other: PublishedPort) -> bool:
        """Return whether both mappings would bind the same host port."""
        shares_address = self.address == other.address or ANY in (self.address, other.address)
        return shares_address and (self.host_port, self.protocol) == (other.host_port, other.protocol)
