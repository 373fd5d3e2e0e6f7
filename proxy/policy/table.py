"""Keeps an nftables table up to date, and writes only the parts of it that have changed.

Address sets and regular chains are never modified. Different content gets a new object with a new name, and so does a
map in which many entries change. An update therefore has three steps:

1. Add the new objects. No packet reaches them yet.
2. Edit the other maps, and replace the rules of the base chains. This step is atomic, and puts the update into effect.
3. Delete the objects that are no longer used, including those of an earlier process.

A packet thus sees either the old rules or the new ones, even if the update is too large for one transaction.
"""

import string
from collections.abc import Callable, Hashable, Iterable

from knarr.linux import nft, nft_batches
from knarr.linux.netlink import Netlink, NetlinkError, Request, parse_attrs, text
from knarr.network.ranges import Ranges

PRIORITY_FILTER = 0
ADDRESSES = "addresses"
"""The prefix of the names of address sets. All other sets are verdict maps."""
EDITS_MAX = 500
"""How many entries of a map may change in place. The edits of all maps must fit into one transaction."""

Rule = Iterable[bytes]
"""An nftables rule, as a sequence of encoded expressions."""


class Table:
    """One nftables table. The function that :meth:`write` calls describes its content with the other methods."""

    def __init__(self, name: str, family: int = nft.NFPROTO_INET) -> None:
        self.name = name
        self._family = family
        self.forget()

    def forget(self) -> None:
        """Record that the table's content is unknown, so that the next update writes all of it."""
        self._number = 0
        self._names: dict[Hashable, str] = {}  # by content
        self._sets: set[str] = set()
        self._chains: dict[str, set[str]] = {}  # each with the sets that its rules use
        self._maps: dict[str, tuple[str, dict[bytes, str]]] = {}  # the name and the entries of each kind
        self._base: list[Request] | None = None
        self._used: set[str] = set()
        self._additions: list[Request] = []
        self._edits: list[Request] = []
        self._new_base: list[Request] = []

    def write(self, kernel: Netlink, describe: Callable[[Table], None]) -> None:
        """Update the table to what ``describe`` declares. Raises NetlinkError."""
        was_known = self._base is not None
        try:
            if not was_known:
                self._read(kernel)
            describe(self)
            self._commit(kernel)
        except NetlinkError:
            self.forget()
            if not was_known:
                raise
            self.write(kernel, describe)  # another program may have changed the table

    def _read(self, kernel: Netlink) -> None:
        """Find the objects that are already in the table, so that they are deleted and their names are not reused."""
        # Attribute 1 is the table's name. A set has its name in 2. A chain has its name in 3, and its hook in 4.
        for kind in (nft.GETSET, nft.GETCHAIN):
            for message in kernel.request(nft.dump(kind, self._family)):
                attributes = parse_attrs(message.payload[4:])
                if text(attributes[1]) != self.name:
                    continue
                if kind == nft.GETSET:
                    self._sets.add(text(attributes[2]))
                elif 4 not in attributes:
                    self._chains[text(attributes[3])] = set()
        self._number = max(map(_number_of, (*self._sets, *self._chains)), default=0)
        self._additions.append(nft.add_table(self.name))

    def _commit(self, kernel: Netlink) -> None:
        old_sets = self._sets - self._used
        old_chains = self._chains.keys() - self._used
        groups = [[request] for request in self._additions]
        groups.append([*self._edits, *(self._new_base if self._new_base != self._base else ())])
        # Maps refer to chains, and chains to address sets. Older kernels release a map's chains only if it is flushed.
        groups += [[nft.flush_set(self.name, name)] for name in old_sets if not name.startswith(ADDRESSES)]
        groups += [[nft.delete_chain(self.name, name)] for name in old_chains]
        groups += [[nft.delete_set(self.name, name)] for name in old_sets]
        nft_batches.commit(kernel, ([nft.in_family(self._family, request) for request in group] for group in groups))
        self._names = {content: name for content, name in self._names.items() if name in self._used}
        self._sets -= old_sets
        for name in old_chains:
            del self._chains[name]
        self._base = self._new_base
        self._used = set()
        self._additions = []
        self._edits = []
        self._new_base = []

    def match(self, end: str, addresses: Ranges) -> list[bytes]:
        """Return expressions that match a packet whose "source" or "destination" (``end``) is in ``addresses``."""
        name = self._name_for(ADDRESSES, addresses)
        if name not in self._sets:
            self._sets.add(name)
            self._additions.append(nft.add_address_set(self.name, name, _number_of(name)))
            self._additions += nft.add_ranges(self.name, name, addresses)
        return nft.match_address(end, name, _number_of(name))

    def jump(self, kind: str, key: tuple[int, ...], loads: Iterable[bytes], chains: dict[bytes, str]) -> list[bytes]:
        """Declare a verdict map with the entries ``chains``, and return expressions that jump to a packet's chain.

        ``loads`` are the expressions that read the lookup key from the packet, and ``key`` lists its data types.
        """
        name, before = self._maps.get(kind, ("", {}))
        removed = dict(before.items() - chains.items())
        added = dict(chains.items() - before.items())
        if name and len(removed) + len(added) <= EDITS_MAX:
            self._used.add(name)
            self._edits += [*nft.delete_values(self.name, name, removed), *nft.add_verdicts(self.name, name, added)]
        else:
            name = self._name_for(kind, self._number)
            self._sets.add(name)
            self._additions.append(nft.add_verdict_map(self.name, name, _number_of(name), key))
            self._additions += nft.add_verdicts(self.name, name, chains)
        self._maps[kind] = name, chains
        return [*loads, nft.lookup_chain(name, _number_of(name), nft.R0)]

    def chain(self, kind: str, content: Hashable, rules: Iterable[Rule]) -> str:
        """Declare a chain and return its name. ``content`` must determine ``rules``, which are read only once."""
        name = self._name_for(kind, content)
        if name not in self._chains:
            used, self._used = self._used, set()
            added = [nft.add_rule(self.name, name, *rule) for rule in rules]
            self._additions += [nft.add_chain(self.name, name), *added]
            self._chains[name], self._used = self._used, used
        self._used |= self._chains[name]
        return name

    def base_chain(self, name: str, hook: int, rules: Iterable[Rule]) -> None:
        """Declare a chain that every packet at ``hook`` enters."""
        self._new_base.append(nft.add_base_chain(self.name, name, "filter", hook, PRIORITY_FILTER))
        self._new_base.append(nft.flush_chain(self.name, name))
        self._new_base += [nft.add_rule(self.name, name, *rule) for rule in rules]

    def _name_for(self, kind: str, content: Hashable) -> str:
        name = self._names.get((kind, content))
        if name is None:
            self._number += 1
            name = self._names[kind, content] = f"{kind}{self._number}"
        self._used.add(name)
        return name


def _number_of(name: str) -> int:
    """Return the number at the end of an object's name, or 0. It also serves as a set's ID within a transaction."""
    return int(name.removeprefix(name.rstrip(string.digits)) or 0)
