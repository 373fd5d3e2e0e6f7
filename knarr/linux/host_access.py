"""How containers reach the host, and how the host reaches their published ports, with and without root.

Without root, the components run in a network namespace that the port forwarder connects to the host. The forwarder
adds ``FORWARDED_HOST`` to that namespace, and copies the host's value of ``LOWEST_PORT`` into it.
"""

import os
from contextlib import suppress
from pathlib import Path

from knarr.linux import procfs
from knarr.linux.addresses import source_address

HOST_NAMES = ("host.docker.internal", "host.knarr.internal")
"""The DNS names of the host, for pods and containers."""
FORWARDED_HOST = "169.254.1.2"
"""The address that rootless containers use to reach the host, as in Podman.

It reaches only servers that listen on all of the host's addresses.
"""
LOWEST_PORT = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
LIMA_DATA = Path("/mnt/lima-cidata")
HOSTS = Path("/etc/hosts")
SHIFT = 20_000
"""The offset added to privileged ports without root, so that port 80 is published as 20080."""
_CAP_NET_BIND_SERVICE = 10


def is_forwarded() -> bool:
    """Whether this process is in the network namespace of a rootless cluster."""
    return source_address(FORWARDED_HOST) == FORWARDED_HOST


def is_localhost_exported() -> bool:
    """Return whether this is a WSL or Lima VM, whose localhost ports are forwarded to the physical host."""
    return "microsoft" in os.uname().release.lower() or is_lima()


def is_lima() -> bool:
    """Return whether this is a virtual machine of Lima."""
    return LIMA_DATA.is_dir()


def lima_host_address(name: str) -> str:
    """In a Lima VM, return the Mac's IP address if ``name`` is ``host.docker.internal``. Otherwise return "".

    Projects expect their editor and debugger at that name. ``host.knarr.internal`` still refers to the VM.
    """
    if name.lower() != "host.docker.internal" or not is_lima():
        return ""
    with suppress(OSError):
        for line in HOSTS.read_text(errors="replace").splitlines():
            fields = line.partition("#")[0].split()
            if "host.lima.internal" in fields[1:] and ":" not in fields[0]:
                return fields[0]
    return ""


def host_address(gateway: str) -> str:
    """Return the address for ``host.knarr.internal``. ``gateway`` is the node's address on the container network."""
    return FORWARDED_HOST if is_forwarded() else gateway


def lowest_host_port() -> int:
    """Return the lowest port that can be published without being shifted to an unprivileged port. Raises OSError."""
    return int(LOWEST_PORT.read_text()) if is_forwarded() else 0


def lowest_bindable_port() -> int:
    """Return the lowest port that this process may bind."""
    if int(procfs.status("self")["CapEff"], 16) >> _CAP_NET_BIND_SERVICE & 1:
        return 0
    with suppress(OSError):
        return int(LOWEST_PORT.read_text())
    return 1024


def shift_port(number: int, lowest: int) -> int:
    """Return the host port on which to publish port ``number``. Ports below ``lowest`` are shifted up by 20000."""
    return number + SHIFT if 0 < number < lowest else number
