"""Builds an nftables table: creates sets, maps and chains in the order that nftables requires."""

from collections.abc import Hashable, Iterable

from knarr.linux import nft
from knarr.linux.netlink import Request
from knarr.network.ranges import Ranges

PRIORITY_FILTER = 0

Rule = Iterable[bytes]
"""An nftables rule, as a sequence of encoded expressions."""


class Table:
    """Collects the netlink requests that build an nftables table. Identical sets and chains are created only once."""

    def __init__(self, name: str, family: int = nft.NFPROTO_INET) -> None:
        self._name = name
        self._family = family
        self._requests: list[Request] = []
        self._numbers: dict[str, int] = {}  # ids of sets and maps within the transaction
        self._sets: dict[Ranges, str] = {}
        self._chains: dict[Hashable, str] = {}

    def replacement(self) -> list[Request]:
        """Return the transaction that creates the table, or replaces its whole content."""
        fresh = [nft.add_table(self._name), nft.delete_table(self._name), nft.add_table(self._name)]
        return nft.transaction(nft.in_family(self._family, request) for request in (*fresh, *self._requests))

    def match(self, end: str, addresses: Ranges) -> list[bytes]:
        """Return expressions that match a packet whose "source" or "destination" (``end``) is in ``addresses``."""
        name = self._sets.get(addresses)
        if name is None:
            name = self._sets[addresses] = f"addresses{len(self._sets) + 1}"
            self._requests.append(nft.add_address_set(self._name, name, self._number(name)))
            self._requests += nft.add_ranges(self._name, name, addresses)
        return nft.match_address(end, name, self._numbers[name])

    def jump(self, name: str, key: tuple[int, ...], loads: Iterable[bytes], chains: dict[bytes, str]) -> list[bytes]:
        """Create the verdict map ``name`` from ``chains``, and return expressions that jump to a packet's chain.

        ``loads`` are the expressions that read the lookup key from the packet, and ``key`` lists its data types.
        """
        self._requests.append(nft.add_verdict_map(self._name, name, self._number(name), key))
        self._requests += nft.add_verdicts(self._name, name, chains)
        return [*loads, nft.lookup_chain(name, self._numbers[name], nft.R0)]

    def chain(self, kind: str, content: Hashable, rules: Iterable[Rule]) -> str:
        """Create a chain with ``rules`` and return its name. Chains are reused for equal ``kind`` and ``content``."""
        if (kind, content) not in self._chains:
            name = self._chains[kind, content] = f"{kind}{len(self._chains) + 1}"
            added = [nft.add_rule(self._name, name, *rule) for rule in rules]
            self._requests += [nft.add_chain(self._name, name), *added]
        return self._chains[kind, content]

    def base_chain(self, name: str, hook: int, rules: Iterable[Rule]) -> None:
        """Create a chain that every packet at ``hook`` enters."""
        added = [nft.add_rule(self._name, name, *rule) for rule in rules]
        self._requests += [nft.add_base_chain(self._name, name, "filter", hook, PRIORITY_FILTER), *added]

    def _number(self, name: str) -> int:
        return self._numbers.setdefault(name, len(self._numbers) + 1)
