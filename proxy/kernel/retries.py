"""Builds the nftables chains that retry a connection on another pod. ``rules.py`` shows them in nft syntax.

**If a pod refuses**, the client tries one other pod. The chain ``fail`` corrupts the acknowledgment number of the
reset, so Linux ignores it and immediately (from 5.7 on) retransmits its SYN. The chain ``retry`` sends that SYN to a
pod in ``spares``. A second refusal reaches the client.

**A pod that does not respond** is also skipped. A client retransmits its SYN after a second. The proxy reads it from
the log and deletes the conntrack entry, so that the next retransmission reaches the chain ``retry``. The same happens
to the next datagram of a UDP client whose pod has closed the port.
"""

from collections.abc import Iterator

from knarr.linux import nft
from knarr.linux.netlink import Request
from knarr.linux.privileges import PRIVILEGES
from knarr.proxy.kernel.sets import FAILED, NUMBERS, REPORTED, RETRIED, SPARE_PODS, SPARES, load_number, match_set
from knarr.proxy.policy.ruleset import ACCEPT, DROP, PROTOCOLS

RETRY_S = 5.0
"""How many seconds the kernel remembers that a pod did not accept a client's connection."""

SPARES_MAX = 8
"""How many of a listener's backends can receive retries."""

REPORT_S = 30.0
"""The minimum time between two reports that a listener has refused the same client, in seconds."""


def add_retry_chains(table: str, log: bytes) -> Iterator[Request]:
    """Yield the netlink requests that create the chains. ``log`` is the expression that reports a packet."""
    chains = {"fail": _failure_rules(log), "refused": _refusal_rules(log), "retry": map(_retry_rule, range(SPARES_MAX))}
    for name, rules in chains.items():
        yield nft.add_chain(table, name)
        yield from (nft.add_rule(table, name, *rule) for rule in rules)


def _refusal_rules(log: bytes) -> Iterator[list[bytes]]:
    """Yield the rules that turn a connection's first refusal into a retry, and report a final refusal."""
    yield [*match_retried(is_in=False), *start_retry()]
    key = [nft.load_ipv4("destination", nft.R0), *nft.load_original_destination(nft.R1)]
    remember = nft.update_set(REPORTED, NUMBERS[REPORTED], nft.R0, REPORT_S)
    yield [*key, match_set(REPORTED, nft.R0, is_in=False), remember, log]


def start_retry() -> list[bytes]:
    """Jump to the chain ``fail`` if the connection's listener has spare backends."""
    return [*load_spare(0), nft.verdict(nft.JUMP, "fail")]


def _failure_rules(log: bytes) -> Iterator[list[bytes]]:
    """Yield the rules that record which pod has failed, and make the client send its packet again."""
    yield [*nft.load_sender(nft.R0), nft.update_set(RETRIED, NUMBERS[RETRIED], nft.R0, RETRY_S)]
    pod = nft.load_sender(nft.R4, is_reply=True)
    avoid = [*nft.load_sender(nft.R4), nft.update_set(FAILED, NUMBERS[FAILED], nft.R0, RETRY_S)]
    for at in range(SPARES_MAX):
        yield [*_spare_key(at), *pod, match_set(SPARE_PODS, nft.R0), *avoid]
    # In a user namespace no rule may change a packet. The reset is dropped, and the client retries after a second.
    invalidate = [DROP] if PRIVILEGES.is_confined else [*nft.zero_tcp_ack(), ACCEPT]
    yield [*nft.match_refusal(), *invalidate]
    yield [log]
    yield [*nft.match_protocol(PROTOCOLS["TCP"]), DROP]


def _retry_rule(at: int) -> list[bytes]:
    """Return the rule that sends a retry to a spare backend, unless that pod has failed or is the client itself."""
    is_usable = [match_set(name, nft.R0, is_in=False) for name in (FAILED, SPARE_PODS)]
    return [*_spare_key(at), nft.load_ipv4("source", nft.R4), *is_usable, *load_spare(at), nft.dnat(nft.R4, nft.R5)]


def _spare_key(at: int) -> list[bytes]:
    return [*nft.load_original_destination(nft.R0), load_number(at, nft.R3)]


def load_spare(at: int) -> list[bytes]:
    """Load the address and port of one of the listener's spare backends into R4 and R5, or else skip the rule."""
    return [*_spare_key(at), nft.lookup(SPARES, NUMBERS[SPARES], nft.R0, nft.R4)]


def match_retried(is_in: bool = True) -> list[bytes]:
    """Match the packets of a connection whose first pod has failed. ``is_in=False`` inverts the match."""
    return [*nft.load_sender(nft.R0), match_set(RETRIED, nft.R0, is_in)]
