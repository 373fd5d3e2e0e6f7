"""The names of the tunnels between hosts. The proxy creates them, and ``ctl down`` removes them. Pure."""

import zlib


def identifier_of(cluster: str) -> int:
    """The VXLAN identifier of the cluster with these service ranges, comma-separated."""
    return zlib.crc32(cluster.encode()) & 0xFFFFFF


def devices_of(cluster: str) -> tuple[str, str]:
    """The names of its VXLAN device and of its WireGuard device."""
    return f"knarrt{identifier_of(cluster):x}", f"knarrw{identifier_of(cluster):x}"
