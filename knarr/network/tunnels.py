"""The names of the tunnels between hosts. The proxy creates them, and ``ctl down`` removes them.

This module is pure (it does no I/O).
"""

import zlib


def identifier_of(cluster: str) -> int:
    """Derive a cluster's VXLAN ID from ``cluster``, the comma-separated list of its Service CIDRs."""
    return zlib.crc32(cluster.encode()) & 0xFFFFFF


def devices_of(cluster: str) -> tuple[str, str]:
    """Return the names of a cluster's VXLAN and WireGuard devices."""
    return f"knarrt{identifier_of(cluster):x}", f"knarrw{identifier_of(cluster):x}"
