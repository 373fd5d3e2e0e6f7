"""Parses and generates the text format of iptables-legacy, whose tables are not visible through nftables.

Source: iptables(8), iptables-extensions(8). This module is pure (it does no I/O).
"""

import shlex
import struct
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network

from knarr.linux import nft
from knarr.linux.firewall.marks import MARK
from knarr.linux.firewall.plan import Delete, Insert
from knarr.linux.firewall.ruleset import Chain, Expression, Rule, Table, expression
from knarr.linux.firewall.verdicts import GOTO

HOOKS = {"INPUT": nft.INPUT, "FORWARD": nft.FORWARD, "OUTPUT": nft.OUTPUT}
STATES = {"INVALID": 1, "ESTABLISHED": 1 << 1, "RELATED": 1 << 2, "NEW": 1 << 3, "UNTRACKED": 1 << 6}
TYPES = {"UNICAST": 1 << 1, "LOCAL": 1 << 2, "BROADCAST": 1 << 3, "MULTICAST": 1 << 5}
VERDICTS = {"ACCEPT": nft.ACCEPT, "DROP": nft.DROP, "RETURN": nft.RETURN}
TARGETS = frozenset({"REJECT", "LOG", "NFLOG", "MARK", "CONNMARK", "TCPMSS"})
PROTOCOLS = {"tcp": 6, "udp": 17, "icmp": 1, "sctp": 132}
UNKNOWN = Expression("unknown", {})


def parse(output: str) -> Table:
    """Parse the filter table from the output of ``iptables-legacy -S``."""
    chains: dict[str, Chain] = {}
    rules: dict[str, list[Rule]] = {}
    for line in output.splitlines():
        match shlex.split(line):
            case ["-P", name, policy, *_]:
                chains[name] = Chain(name, HOOKS.get(name), 0, VERDICTS.get(policy, nft.ACCEPT))
            case ["-N", name, *_]:
                chains[name] = Chain(name)
            case ["-A", name, *words]:
                position = len(rules.setdefault(name, [])) + 1
                comment = words[words.index("--comment") + 1] if "--comment" in words else ""
                rules[name].append(Rule(position, tuple(_expressions(words)), comment))
    complete_chains = {
        name: Chain(name, chain.hook, chain.priority, chain.policy, tuple(rules.get(name, ())))
        for name, chain in chains.items()
    }
    return Table(nft.NFPROTO_IPV4, "filter", complete_chains, is_legacy=True)


def _expressions(words: Sequence[str]) -> Iterator[Expression]:
    """Translate a rule into nftables expressions, the verdict last."""
    verdict: list[Expression] = []
    for negated, option, values in _options(words):
        match option, values:
            case ("-m", _) | ("--comment", _) | ("--reject-with", _) | ("--log-prefix", _) | ("--log-level", _):
                pass
            case "-j" | "-g", [target]:
                verdict = [_verdict(target, option)]
            case "-i" | "-o", [device]:
                direction = "in" if option == "-i" else "out"
                name = device.replace("+", "*")
                yield from _decode(nft.match_device(direction, name, not negated))
            case "-s" | "-d", [network]:
                end = "source" if option == "-s" else "destination"
                yield from _decode(nft.match_network(end, *_address_and_mask(network), not negated))
            case "-p", [name] if name in PROTOCOLS and not negated:
                yield from _decode(nft.match_protocol(PROTOCOLS[name]))
            case "--ctstate" | "--state", [names] if not negated:
                yield _match("state", struct.pack("=I", _bits(STATES, names)))
            case "--dst-type", [names]:
                yield _match("addrtype", struct.pack("=HHI", 0, _bits(TYPES, names), 2 if negated else 0))
            case "--mark", [value]:
                mark, _, mask = value.partition("/")
                yield _match("mark", struct.pack("=IIB", int(mark, 0), int(mask or "0xffffffff", 0), negated))
            case _:
                yield UNKNOWN
    yield from verdict


def _options(words: Sequence[str]) -> Iterator[tuple[bool, str, list[str]]]:
    """Split a rule's arguments into ``(is_negated, option, values)`` tuples."""
    index = 0
    while index < len(words):
        negated = words[index] == "!"
        index += negated
        end = index + 1
        while end < len(words) and words[end] != "!" and not words[end].startswith("-"):
            end += 1
        yield negated, words[index], list(words[index + 1 : end])
        index = end


def _verdict(target: str, option: str) -> Expression:
    if target in TARGETS:
        return Expression("target", {1: target.encode()})
    code = VERDICTS.get(target, GOTO if option == "-g" else nft.JUMP)
    return expression(nft.verdict(code, "" if target in VERDICTS else target))


def _address_and_mask(network: str) -> tuple[bytes, bytes]:
    """Parse ``ADDRESS/LENGTH``, or ``ADDRESS/MASK``, which iptables prints for a mask with gaps."""
    address, _, mask = network.partition("/")
    netmask = IPv4Address(mask) if "." in mask else IPv4Network(f"0.0.0.0/{mask or 32}").netmask
    return IPv4Address(address).packed, netmask.packed


def _match(name: str, info: bytes) -> Expression:
    return Expression("match", {1: name.encode(), 3: info})


def _decode(encoded: Iterable[bytes]) -> Iterator[Expression]:
    return map(expression, encoded)


def _bits(known: dict[str, int], names: str) -> int:
    return sum(known.get(name, 0) for name in names.split(","))


def restore(steps: Sequence[Insert | Delete]) -> str:
    """Return the input for ``iptables-legacy-restore --noflush`` that applies ``steps`` atomically."""
    deletions = [step for step in steps if isinstance(step, Delete)]
    lines = [f"-D {step.chain} {step.handle}" for step in deletions]  # last rule first: deleting renumbers
    for step in steps:
        if isinstance(step, Insert):
            earlier = sum(1 for deletion in deletions if deletion.chain == step.chain and deletion.handle < step.before)
            where = f"-I {step.chain} {step.before - earlier}" if step.before else f"-A {step.chain}"
            marked = f'-m mark --mark {MARK:#x}/{MARK:#x} -m comment --comment "{step.comment}"'
            lines.append(f"{where} {marked} -j ACCEPT")
    return "\n".join(["*filter", *lines, "COMMIT", ""])
