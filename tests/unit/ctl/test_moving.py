"""Which address a machine takes, what follows a change, and which ranges load balancers may have."""

import os
import threading
from collections.abc import Callable
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

import pytest

from control.api.cluster.apiservers import LAN
from control.kubelet.node.apiservers import move
from ctl.local.host import readiness
from ctl.local.state.addresses import range_error
from ctl.local.state.errors import LabError
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings, resolve_settings, write_settings
from ctl.supervisor.address_watcher import RETRY_S_MIN, AddressWatcher

LOST, NEXT, OTHER = "203.0.113.5", "203.0.113.6", "198.51.100.15"
PLANE = Settings("a", LOST, card="lo", rest=True, members=f"a=https://{LOST}:2380,b=https://{LOST}0:2380")
"""Its card is one that every machine has."""


@pytest.mark.parametrize(
    ("lan", "why"),
    [
        ("192.168.1.240/28", ""),
        ("192.168.1.0/24", "contains 192.168.1.20, the address of this host"),
        ("192.168.1.0/28", "contains 192.168.1.1, the address of a router"),
        ("192.168.2.240/28", "is not on any network of this host: choose free addresses of 192.168.1.0/24"),
    ],
)
def test_a_range_for_load_balancers_is_a_free_part_of_a_network(lan: str, why: str) -> None:
    message = range_error(
        IPv4Network(lan), [IPv4Interface("192.168.1.20/24")], {IPv4Address("192.168.1.1"): "a router"}
    )
    assert message.startswith(why) and bool(message) == bool(why)


def stored(directory: Path, settings: Settings, monkeypatch: pytest.MonkeyPatch, **cards: str) -> Layout:
    """A cluster on a machine with these cards, whose default route leaves from OTHER."""
    monkeypatch.setattr(
        "ctl.local.state.settings.cards", lambda: {IPv4Interface(f"{ip}/24"): n for n, ip in cards.items()}
    )
    monkeypatch.setattr("ctl.local.state.settings.source_for", lambda host: OTHER)
    write_settings(layout := Layout(directory), settings)
    return layout


def test_a_control_plane_takes_the_next_address_of_its_card(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    layout = stored(tmp_path, PLANE, monkeypatch, nat0=OTHER, lo=NEXT)
    layout.servers.touch()
    moved = resolve_settings(layout)
    assert (moved.node_ip, moved.moved_from) == (NEXT, LOST)
    assert moved.members == f"a=https://{NEXT}:2380,b=https://{LOST}0:2380"


def test_only_a_machine_without_others_changes_cards(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    layout = stored(tmp_path, replace(PLANE, members=""), monkeypatch, nat0=OTHER)
    assert (resolve_settings(layout).node_ip, resolve_settings(layout).moved_from) == (OTHER, "")
    layout.servers.touch()
    assert resolve_settings(layout).node_ip == LOST


def test_the_range_that_the_kubelet_has_noted_counts_unless_the_user_names_one(tmp_path: Path) -> None:
    write_settings(layout := Layout(tmp_path), Settings("a", "127.0.0.1", lan="192.0.2.16/28"))
    layout.servers.with_name(LAN).write_text("192.0.2.32/28")
    assert resolve_settings(layout).lan == "192.0.2.32/28"
    assert resolve_settings(layout, lan="").lan == ""


def test_a_cluster_that_was_up_keeps_its_ranges(tmp_path: Path) -> None:
    write_settings(layout := Layout(tmp_path), Settings("a", "127.0.0.1"))
    layout.config.touch()
    with pytest.raises(LabError, match="only a new cluster can have another"):
        resolve_settings(layout, network=1)


@pytest.mark.parametrize(
    ("known", "afterwards"),
    [("old:1 b:1", "new:1 b:1"), ("b:1", "b:1"), ("new:1 old:1", "new:1 old:1")],
    ids=["its own server", "a server of a restored copy", "another server has the old address"],
)
def test_a_node_follows_only_a_server_that_it_knew(tmp_path: Path, known: str, afterwards: str) -> None:
    (file := tmp_path / "apiservers").write_text(known)
    move(file, ["older:1", "old:1"], "new:1")
    assert file.read_text().split() == afterwards.split()


def test_the_supervisor_runs_its_program_until_a_change_is_followed(tmp_path: Path) -> None:
    runs = []

    def reap(pid: int, then: Callable[[], None]) -> None:
        runs.append(os.waitpid(pid, 0))
        then()

    follower, file = AddressWatcher(reap), tmp_path / "range"
    expected = {"address": "127.0.0.1", "file": file, "content": "x", "is_due": False, "argv": ["/bin/true"], "env": {}}
    follower.expect(expected)
    follower.check(0)
    assert not runs
    file.write_text("y")
    for now, count in ((1, 1), (2, 1), (1 + RETRY_S_MIN, 2), (2 + 2 * RETRY_S_MIN, 2)):
        follower.check(now)
        assert len(runs) == count
    follower.expect({**expected, "content": "y"})
    follower.check(1000)
    assert len(runs) == 2


def test_a_long_wait_says_what_it_is_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lines, is_said = [], threading.Event()
    monkeypatch.setattr(readiness, "REMINDER_S", 0.01)
    monkeypatch.setattr(readiness, "echo", lambda line, err: (lines.append(line), "no route" in line and is_said.set()))
    with readiness.waiting_for("the kubelet", log := tmp_path / "log"):
        log.write_text("starting\nno route\n")
        assert is_said.wait(60)
    assert lines[-1].startswith("waiting for the kubelet (") and lines[-1].endswith("last log line: no route")
