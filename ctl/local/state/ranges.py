"""Computes and validates a cluster's pod and Service CIDRs. This module is pure (it does no I/O)."""

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Network

NETWORKS = 50
"""The number of values for ``--network``, which limits how many clusters can run at once."""
FIRST_NETWORKS = 10
"""The size of the first block of ``--network`` numbers, whose pod CIDRs are 10.244.0.0/16, 10.245.0.0/16 and so on.

``ctl kind`` numbers its clusters' networks from this value upward.
"""
LOAD_BALANCERS = IPv4Network("10.98.0.0/16")
"""The addresses of all clusters' load balancers."""
NODE_PREFIX = 24
"""The prefix length of one node's pod addresses."""
RESERVED = tuple(map(IPv4Network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3")))


def default_pods(network: int) -> str:
    """Return the default pod CIDR for a ``--network`` number."""
    first = 244 if network < FIRST_NETWORKS else 150
    return f"10.{first + network}.0.0/16"


def default_services(network: int) -> str:
    """Return the default Service CIDR for a ``--network`` number."""
    if network == 0:
        return "10.96.0.0/16"
    first = 100 if network < FIRST_NETWORKS else 110
    return f"10.{first + network}.0.0/16"


def node_range(pods: str, index: int) -> str:
    """Return the /24 subnet at the zero-based ``index`` within the cluster's pod CIDR."""
    first = IPv4Network(pods).network_address + (index << 32 - NODE_PREFIX)
    return f"{first}/{NODE_PREFIX}"


def address_in(cidr: str, index: int) -> str:
    """Return the IP address at the zero-based ``index`` within a CIDR."""
    return str(IPv4Network(cidr).network_address + index)


def node_count(pods: str) -> int:
    """Return how many /24 node subnets fit into the pod CIDR ``pods``."""
    return 1 << NODE_PREFIX - IPv4Network(pods).prefixlen


def pod_range(text: str) -> str:
    """Validate a range for pods. Raises ValueError."""
    return _own_range(text, NODE_PREFIX)


def service_range(text: str) -> str:
    """Validate a Service CIDR. It must be a /28 or larger, because DNS uses its tenth address. Raises ValueError."""
    return _own_range(text, 28)


def _own_range(text: str, prefix_max: int) -> str:
    try:
        network = IPv4Network(text, strict=False)
    except ValueError:
        raise ValueError(f"{text!r} is not a range of IPv4 addresses, such as 10.32.0.0/16") from None
    if network.prefixlen > prefix_max:
        raise ValueError(f"{text} is too small: the prefix length must be {prefix_max} or less")
    if network.overlaps(LOAD_BALANCERS):
        raise ValueError(f"{text} overlaps {LOAD_BALANCERS}, the addresses of load balancers: choose another range")
    if any(map(network.overlaps, RESERVED)):
        raise ValueError(f"{text} contains reserved addresses: choose a private range, such as 10.32.0.0/16")
    return str(network)


def find_overlap(own: Iterable[str], taken: Mapping[IPv4Network, str]) -> str:
    """Describe the first overlap between ``own`` and ``taken``, or return "". ``taken`` maps networks to owners."""
    for cidr in own:
        for other, owner in taken.items():
            if IPv4Network(cidr).overlaps(other):
                return f"{cidr} overlaps {other} of {owner}"
    return ""
