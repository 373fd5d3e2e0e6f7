"""How containers reach the host, and how the host reaches their published ports, with and without root.

Without root, the components run in a network namespace that the port forwarder connects to the host. The forwarder
adds ``FORWARDED_HOST`` to that namespace, and copies the host's value of ``LOWEST_PORT`` into it.
"""

import os
from pathlib import Path

from knarr.linux.addresses import source_address

HOST_NAMES = ("host.docker.internal", "host.knarr.internal")
"""The DNS names of the host, for pods and containers."""
FORWARDED_HOST = "169.254.1.2"
"""The address that rootless containers use to reach the host, as in Podman.

It reaches only servers that listen on all of the host's addresses.
"""
LOWEST_PORT = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
SHIFT = 20_000
"""The offset added to privileged ports without root, so that port 80 is published as 20080."""


def is_forwarded() -> bool:
    """Whether this process is in the network namespace of a rootless cluster."""
    return source_address(FORWARDED_HOST) == FORWARDED_HOST


def is_localhost_exported() -> bool:
    """Return whether this is a WSL or Lima VM, whose localhost ports are forwarded to the physical host."""
    return "microsoft" in os.uname().release.lower() or Path("/mnt/lima-cidata").is_dir()


def host_address(gateway: str) -> str:
    """Return the address for ``host.docker.internal``. ``gateway`` is the node's address on the container network."""
    return FORWARDED_HOST if is_forwarded() else gateway


def lowest_host_port() -> int:
    """Return the lowest port that can be published without being shifted to an unprivileged port. Raises OSError."""
    return int(LOWEST_PORT.read_text()) if is_forwarded() else 0


def shift_port(number: int, lowest: int) -> int:
    """Return the host port on which to publish port ``number``. Ports below ``lowest`` are shifted up by 20000."""
    return number + SHIFT if 0 < number < lowest else number
