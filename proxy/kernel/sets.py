"""Names and creates the sets and maps of the table in ``rules.py``."""

import struct
from collections.abc import Iterator, Sequence

from knarr.linux import nft
from knarr.linux.netlink import Request
from knarr.network import ranges
from knarr.proxy.policy.ruleset import ADDRESS, NODEPORT

BACKENDS = tuple(f"backends{number}" for number in range(16))
"""The names of the nftables maps across which the Services' backends are sharded.

The kernel checks a whole map for every rule that uses it. Loading 5,000 Services takes 6 s with one map, but only 1 s
with 16 maps.
"""

NAMES = (
    "clients", "near", "services", "outside", "nodeports", "listeners", "selves", "counts", "fresh", "affinity",
    "spares", "spare_pods", "retried", "failed", "reported", *BACKENDS,
)  # fmt: skip
CLIENTS, NEAR, SERVICES, OUTSIDE, NODEPORTS, LISTENERS, HAIRPIN, COUNTS, FRESH, AFFINITY = NAMES[:10]
SPARES, SPARE_PODS, RETRIED, FAILED, REPORTED = NAMES[10:15]
NUMBERS = {name: at for at, name in enumerate(NAMES, 1)}
MULTICAST = "224.0.0.0/4"
DYNAMIC_MAX = 65_536
TARGET = (nft.TYPE_IPV4, nft.TYPE_PORT)
LISTENER = ADDRESS + NODEPORT


def add_sets(table: str, clients: Sequence[str], near: Sequence[str]) -> Iterator[Request]:
    """Yield the netlink requests that create all sets and maps."""
    pair = (nft.TYPE_MARK, nft.TYPE_MARK)
    for name, cidrs in ((CLIENTS, clients), (NEAR, (*near, MULTICAST))):
        yield nft.add_address_set(table, name, NUMBERS[name])
        yield from nft.add_ranges(table, name, ranges.union(span for cidr in cidrs for span in ranges.network(cidr)))
    for name, key in ((SERVICES, LISTENER), (OUTSIDE, LISTENER), (NODEPORTS, NODEPORT)):
        yield nft.add_verdict_map(table, name, NUMBERS[name], key)
    yield nft.add_set(table, LISTENERS, NUMBERS[LISTENERS], LISTENER)
    yield from (nft.add_map(table, name, NUMBERS[name], pair, TARGET) for name in BACKENDS)
    yield nft.add_set(table, HAIRPIN, NUMBERS[HAIRPIN], (*pair, nft.TYPE_IPV4))
    yield nft.add_set(table, FRESH, NUMBERS[FRESH], ADDRESS)
    yield nft.add_map(table, SPARES, NUMBERS[SPARES], (*LISTENER, nft.TYPE_MARK), TARGET)
    spare_and_address = (*LISTENER, nft.TYPE_MARK, nft.TYPE_IPV4)
    yield nft.add_set(table, SPARE_PODS, NUMBERS[SPARE_PODS], spare_and_address)
    for name, fields in ((RETRIED, TARGET), (FAILED, spare_and_address), (REPORTED, ADDRESS + LISTENER)):
        yield nft.add_dynamic_set(table, name, NUMBERS[name], fields, DYNAMIC_MAX)
    yield nft.add_dynamic_set(table, AFFINITY, NUMBERS[AFFINITY], (nft.TYPE_IPV4, nft.TYPE_MARK), DYNAMIC_MAX)
    yield nft.add_dynamic_set(table, COUNTS, NUMBERS[COUNTS], LISTENER + TARGET, DYNAMIC_MAX)


def load_number(number: int, register: int) -> bytes:
    """Load a number that is part of a key, such as a turn, into a register."""
    return nft.load(struct.pack("=I", number), register)


def match_set(name: str, register: int, is_in: bool = True) -> bytes:
    """Match if the set contains the key that begins in ``register``. ``is_in=False`` inverts the match."""
    return nft.match_element(name, NUMBERS[name], register, is_in)
