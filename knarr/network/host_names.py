"""Tells IP addresses from host names. This module is pure (it does no I/O)."""

from functools import lru_cache
from ipaddress import ip_address


@lru_cache(maxsize=4096)  # the Ingress asks for every new connection to a backend
def is_ip(text: str) -> bool:
    """Return whether ``text`` is an IPv4 or IPv6 address, rather than a name that would need a DNS lookup."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return True
