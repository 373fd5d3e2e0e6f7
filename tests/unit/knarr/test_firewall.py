"""The effect of third-party firewall rules on our packets, and the rules that we add in response."""

import os
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

from knarr.linux import nft
from knarr.linux.firewall import kernel, legacy, retries
from knarr.linux.firewall.packets import Packet, pod_packets, service_packets
from knarr.linux.firewall.plan import Delete, Insert, Trust, obstacles, plan, withdraw
from knarr.linux.firewall.ruleset import Chain, Rule, Table
from knarr.linux.netlink import Message, attr

PODS = pod_packets("knarr0", "10.244.0.2", "eth0")
SERVICES = service_packets("knarr0", "10.244.0.2", "10.96.0.1", "eth0")
POLICIES = "-P INPUT ACCEPT\n-P FORWARD {}\n-P OUTPUT ACCEPT\n"
COMMENT = "knarr: me"
OWN_RULE = f'-A FORWARD -m mark --mark 0x1000/0x1000 -m comment --comment "{COMMENT}" -j ACCEPT\n'


def insert_positions(table: Table) -> list[int]:
    """The positions before which our rules are inserted."""
    return [step.before for step in plan([table], PODS, "me") if isinstance(step, Insert)]


@pytest.mark.parametrize(
    "rules, before",
    [
        ("", [0]),
        ("-A FORWARD -i docker0 -j ACCEPT\n-A FORWARD -s 192.0.2.77/32 -j DROP\n", [0]),
        ("-A FORWARD -i docker0 -j ACCEPT\n-A FORWARD -j REJECT --reject-with icmp-host-prohibited\n", [2]),
        ("-N in\n-A in -i lo -j RETURN\n-A in -j DROP\n-A FORWARD -i docker0 -j in\n-A FORWARD -i kna+ -g in\n", [2]),
        ("-A FORWARD ! -i docker0 -m comment --comment 'all -A others' -j DROP\n", [1]),
        ("-A FORWARD -m conntrack --ctstate INVALID -j DROP\n-A FORWARD -m conntrack --ctstate NEW -j DROP\n", [2]),
        ("-A FORWARD -m set --match-set bad src -j DROP\n", [0]),
        ("-A FORWARD -d 10.244.0.0/16 -p tcp -j DROP\n", [1]),
        ("-A FORWARD -j ACCEPT\n", []),
        ("-A FORWARD -j LOG --log-prefix '[x] '\n-A FORWARD -j ACCEPT\n", []),
    ],
)
def test_our_rule_comes_right_before_the_first_that_drops_us(rules: str, before: list[int]) -> None:
    assert insert_positions(legacy.parse(POLICIES.format("DROP") + rules)) == before


def test_a_rule_that_is_in_its_place_stays_and_one_that_is_not_moves() -> None:
    dropping = POLICIES.format("DROP")
    assert plan([legacy.parse(dropping + OWN_RULE)], PODS, "me") == []
    steps = plan([legacy.parse(dropping + OWN_RULE + "-A FORWARD -s 192.0.2.77/32 -j DROP\n")], PODS, "me")
    assert [type(step) for step in steps] == [Delete, Insert]  # it admitted an address that has since been banned
    assert legacy.restore(steps).splitlines()[1:3] == ["-D FORWARD 1", "-A FORWARD" + OWN_RULE.rstrip()[10:]]  # type: ignore[arg-type]


def test_a_rule_that_is_no_longer_needed_is_deleted() -> None:
    table = legacy.parse(POLICIES.format("ACCEPT") + OWN_RULE + OWN_RULE.replace(COMMENT, "knarr: you"))
    assert [(step.comment, step.handle) for step in plan([table], PODS, "me") if isinstance(step, Delete)] == [
        (COMMENT, 1)
    ]
    assert [step.handle for step in withdraw([table], "you")] == [2]


def test_legacy_rules_are_renumbered_after_a_deletion() -> None:
    table = Table(nft.NFPROTO_IPV4, "filter", is_legacy=True)
    steps = [
        Delete(table, "FORWARD", COMMENT, 3),
        Delete(table, "FORWARD", COMMENT, 1),
        Insert(table, "FORWARD", COMMENT, 4),
    ]
    text = legacy.restore(steps).splitlines()
    assert text[:3] == ["*filter", "-D FORWARD 3", "-D FORWARD 1"] and text[3].startswith("-I FORWARD 2 -m mark")


def test_firewalld_is_used_when_it_owns_its_table() -> None:
    rejecting = {
        name: Chain(name, hook, 10, nft.DROP)
        for name, hook in (("filter_INPUT", nft.INPUT), ("filter_FORWARD", nft.FORWARD))
    }
    table = Table(nft.NFPROTO_INET, "firewalld", rejecting, is_owned=True, handle=7)
    assert set(plan([table], PODS + SERVICES, "me")) == {Trust("knarr0", 7)}
    remedies = {obstacle.consequence: obstacle.remedy for obstacle in obstacles([table], SERVICES)}
    assert "--zone=trusted --add-interface=knarr0" in remedies["pods cannot reach services and the cluster DNS"]
    assert "--add-port=30000-32767/tcp" in remedies["node ports are unreachable from other hosts"]


def test_firewalld_trusts_a_bridge_until_the_bridge_is_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    chains = {"filter_INPUT": Chain("filter_INPUT", nft.INPUT, 10, nft.DROP)}
    commands: list[list[str]] = []
    monkeypatch.setattr(kernel, "read", lambda _: [Table(nft.NFPROTO_INET, "firewalld", chains, is_owned=True)])
    monkeypatch.setattr(kernel, "_run", lambda argv: commands.append(argv) or "")
    netlink: Any = None  # nothing is changed by netlink here
    proxy = kernel.Firewall("services", netlink)
    proxy.open(SERVICES)
    proxy.close()  # pods keep running
    assert [command[-1] for command in commands] == ["--change-interface=knarr0"]
    kernel.Firewall("pods", netlink).close("knarr0")  # 'ctl down', in a process of its own
    assert commands[1:] == [["firewall-cmd", "--quiet", "--zone=trusted", "--remove-interface=knarr0"]]


@pytest.mark.parametrize("failure", ["exit 252", 'until [ -e "$0.released" ]; do sleep 0.05; done; exit 1'])
def test_a_firewall_cmd_that_fails_or_hangs_is_reported_and_repeated(
    failure: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "firewall-cmd"
    program.write_text(f'#!/bin/sh\nif mkdir "$0.called"; then {failure}; fi\necho "$@" >> "$0.succeeded"\n')
    program.chmod(0o755)
    chains = {"filter_FORWARD": Chain("filter_FORWARD", nft.FORWARD, 10, nft.DROP)}
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(kernel, "read", lambda _: [Table(nft.NFPROTO_INET, "firewalld", chains, is_owned=True)])
    monkeypatch.setattr(retries, "WAIT_S", 0.05)
    monkeypatch.setattr(retries.BACKOFF, "first_s", 0.01)
    firewall = kernel.Firewall("pods", None)
    remaining = firewall.open(PODS)
    program.with_suffix(".released").touch()
    succeeded = program.with_suffix(".succeeded")
    until(lambda: succeeded.exists() and succeeded.read_text())
    firewall.open(PODS)
    firewall.close()
    assert succeeded.read_text() == "--quiet --zone=trusted --change-interface=knarr0\n"
    assert "request to trust knarr0 has had no effect" in str(remaining[0])


def test_a_device_that_disappears_while_bridges_are_listed_is_tolerated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kernel, "DEVICES", tmp_path)
    (tmp_path / "veth0" / "route_localnet").mkdir(parents=True)  # listed, and cannot be read
    assert kernel.pod_bridges() == [""]
    for name in ("knarr0", "all"):  # kube-proxy sets it for "all", which is not a device
        (tmp_path / name).mkdir()
        (tmp_path / name / "route_localnet").write_text("1\n")
    assert kernel.pod_bridges() == ["knarr0"]


def test_an_obstacle_reports_the_failure_its_location_and_the_remedy() -> None:
    (obstacle,) = obstacles([legacy.parse(POLICIES.format("ACCEPT") + "-A FORWARD -i knarr0 -o eth0 -j DROP\n")], PODS)
    assert str(obstacle) == (
        "pods cannot reach external hosts: chain FORWARD of table ip filter (legacy) drops the packets. "
        "Run: iptables-legacy -I FORWARD -m mark --mark 0x1000/0x1000 -j ACCEPT"
    )


def test_chain_cycles_and_missing_chains_terminate() -> None:
    rules = "-N a\n-N b\n-A a -j b\n-A b -j a\n-A FORWARD -j a\n-A FORWARD -j missing\n"
    assert insert_positions(legacy.parse(POLICIES.format("DROP") + rules)) == [0]


@pytest.mark.parametrize(
    "kind, table, does",
    [
        (nft.NEWRULE, "filter", True),
        (nft.DELTABLE, "knarr_mine", True),
        (nft.DELTABLE, "knarr_other", False),
        (nft.NEWTABLE, "knarr_mine", False),
        (nft.NEWSETELEM, "banned", False),
    ],
)
def test_only_relevant_netfilter_messages_cause_a_check(kind: int, table: str, does: bool) -> None:
    message = Message(nft.SUBSYSTEM << 8 | kind, bytes(4) + attr(1, table))
    assert kernel.is_relevant(message, frozenset({"knarr_mine"})) is does


def test_ipv6_packets_are_checked_against_ipv6_tables() -> None:
    packet = service_packets("knarr0", "10.244.0.2", "fd00::1", "eth0")
    chains = {"INPUT": Chain("INPUT", nft.INPUT, 0, nft.DROP, (Rule(1, ()),))}
    assert obstacles([Table(nft.NFPROTO_IPV6, "filter", chains)], packet)
    assert isinstance(packet[0], Packet) and not obstacles([Table(nft.NFPROTO_IPV6, "filter", chains)], PODS)
