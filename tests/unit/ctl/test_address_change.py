"""Address selection for a host, the handling of address changes, and valid load balancer ranges."""

import os
import threading
from collections.abc import Callable
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

import pytest

from knarr.control.api.cluster.apiservers import LAN
from knarr.control.kubelet.node.apiservers import move
from knarr.ctl.local.host import readiness
from knarr.ctl.local.state.addresses import range_error
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.supervisor.address_watcher import RETRY_S_MIN, AddressWatcher

LOST = "203.0.113.5"
NEXT = "203.0.113.6"
OTHER = "198.51.100.15"
CONTROL_PLANE = Settings("a", LOST, card="lo", rest=True, members=f"a=https://{LOST}:2380,b=https://{LOST}0:2380")
"""Uses the loopback interface, which every host has."""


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


def store_cluster(directory: Path, settings: Settings, monkeypatch: pytest.MonkeyPatch, **interfaces: str) -> Layout:
    """Store a cluster on a host with these interfaces, whose default route has the source address OTHER."""
    monkeypatch.setattr(
        "knarr.ctl.local.state.resolution.interfaces",
        lambda: {IPv4Interface(f"{ip}/24"): n for n, ip in interfaces.items()},
    )
    monkeypatch.setattr("knarr.ctl.local.state.resolution.source_for", lambda host: OTHER)
    monkeypatch.setattr("knarr.ctl.local.state.resolution.may_isolate", lambda: True)
    write_settings(layout := Layout(directory), settings)
    return layout


def test_a_control_plane_adopts_the_new_address_of_its_interface(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout = store_cluster(tmp_path, CONTROL_PLANE, monkeypatch, nat0=OTHER, lo=NEXT)
    layout.servers.touch()
    moved = resolve_settings(layout)
    assert (moved.node_ip, moved.moved_from) == (NEXT, LOST)
    assert moved.members == f"a=https://{NEXT}:2380,b=https://{LOST}0:2380"


def test_only_a_standalone_host_switches_interfaces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    layout = store_cluster(tmp_path, replace(CONTROL_PLANE, members=""), monkeypatch, nat0=OTHER)
    assert (resolve_settings(layout).node_ip, resolve_settings(layout).moved_from) == (OTHER, "")
    layout.servers.touch()
    assert resolve_settings(layout).node_ip == LOST


def test_the_range_recorded_by_the_kubelet_is_used_unless_overridden(tmp_path: Path) -> None:
    write_settings(layout := Layout(tmp_path), Settings("a", "127.0.0.1", lan="192.0.2.16/28"))
    layout.servers.with_name(LAN).write_text("192.0.2.32/28")
    assert resolve_settings(layout).lan == "192.0.2.32/28"
    assert resolve_settings(layout, lan="").lan == ""


def test_a_cluster_that_was_up_keeps_its_ranges(tmp_path: Path) -> None:
    write_settings(layout := Layout(tmp_path), Settings("a", "127.0.0.1"))
    layout.config.touch()
    with pytest.raises(LocalClusterError, match="only a new cluster can have another"):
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


def test_the_address_watcher_retries_until_the_change_is_applied(tmp_path: Path) -> None:
    runs = []

    def reap(pid: int, then: Callable[[], None]) -> None:
        runs.append(os.waitpid(pid, 0))
        then()

    watcher = AddressWatcher(reap)
    file = tmp_path / "range"
    expected = {"address": "127.0.0.1", "file": file, "content": "x", "is_due": False, "argv": ["/bin/true"], "env": {}}
    watcher.expect(expected)
    watcher.check(0)
    assert not runs
    file.write_text("y")
    for now, count in ((1, 1), (2, 1), (1 + RETRY_S_MIN, 2), (2 + 2 * RETRY_S_MIN, 2)):
        watcher.check(now)
        assert len(runs) == count
    watcher.expect({**expected, "content": "y"})
    watcher.check(1000)
    assert len(runs) == 2


def test_a_long_wait_reports_the_component_and_its_last_log_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = []
    reported = threading.Event()
    monkeypatch.setattr(readiness, "REMINDER_S", 0.01)
    monkeypatch.setattr(
        readiness, "echo", lambda line, err: (lines.append(line), "no route" in line and reported.set())
    )
    with readiness.waiting_for("the kubelet", log := tmp_path / "log"):
        log.write_text("starting\nno route\n")
        assert reported.wait(60)
    assert lines[-1].startswith("waiting for the kubelet (") and lines[-1].endswith("last log line: no route")
