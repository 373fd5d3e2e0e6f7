"""Warnings about the host's firewall rules, and cleanup after a killed proxy."""

import ctypes
import json
import os
import subprocess
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

import pytest
from support.waiting import until

from knarr.cri_runtime.linux.links import add_bridge
from knarr.ctl.lib.errors import Failure
from knarr.ctl.local.host import firewall
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.main import run
from knarr.linux import nft
from knarr.linux.netlink import Netlink
from knarr.proxy.firewall import ServiceFilter, table_of
from tests.support.firewalls import load, saved

pytestmark = [
    pytest.mark.root,
    pytest.mark.needs("iptables-legacy", "nft", "ip"),
]
SETTINGS = Settings("node", "127.0.0.1")


@pytest.fixture
def machine() -> Iterator[None]:
    """Move this thread into a new network namespace."""
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    libc = ctypes.CDLL(None, use_errno=True)
    assert libc.unshare(0x40000000) == 0
    yield
    assert libc.setns(home, 0x40000000) == 0
    os.close(home)


def test_an_obstacle_is_reported_with_its_remedy(machine: None) -> None:
    load("docker")
    assert firewall.obstacles(SETTINGS) == []  # the cluster is down
    with Netlink() as kernel:
        kernel.request(add_bridge(SETTINGS.bridge, 1500, bytes([2, 0, 0, 0, 0, 1])))
    messages = [str(obstacle) for obstacle in firewall.obstacles(SETTINGS)]
    assert len(
        messages
    ) == 3 and "pods cannot reach external hosts: chain FORWARD of table ip filter drops" in "\n".join(messages)
    assert all("Run: nft insert rule ip filter FORWARD" in message for message in messages)
    assert firewall.predict_obstacles(SETTINGS) == []  # the cluster opens it


def test_blocked_services_are_reported_only_if_there_is_a_proxy(machine: None) -> None:
    """Without a proxy, as with standalone containers, no rules that allow service traffic are expected."""
    load("ufw")
    with Netlink() as kernel:
        kernel.request(add_bridge(SETTINGS.bridge, 1500, bytes([2, 0, 0, 0, 0, 1])))
    assert "services" not in "".join(str(obstacle) for obstacle in firewall.obstacles(SETTINGS))
    with ServiceFilter([SETTINGS.service_cidr]):
        load("ufw")  # a reload removes the proxy's rule
        assert "services" in "".join(str(obstacle) for obstacle in firewall.obstacles(SETTINGS))


def test_flushed_tables_are_noticed_on_a_kernel_without_nft_socket(
    machine: None, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    unknown = [expression.replace(b"socket", b"absent") for expression in nft.match_socket_mark(1)]
    monkeypatch.setattr(nft, "match_socket_mark", lambda mark: unknown)
    with ServiceFilter([SETTINGS.service_cidr]) as services:
        services.others["flushed"] = lambda: None
        assert services._check_logged() == {table_of([SETTINGS.service_cidr], "services")}
    assert "ERROR" not in caplog.text


def test_firewalld_is_not_said_to_block_services_which_it_accepts_as_redirected(machine: None) -> None:
    with Netlink() as kernel:
        kernel.request(add_bridge(SETTINGS.bridge, 1500, bytes([2, 0, 0, 0, 0, 1])))
    with ServiceFilter([SETTINGS.service_cidr]):
        load("firewalld")
        consequences = {obstacle.consequence for obstacle in firewall.obstacles(SETTINGS)}
    assert "node ports are unreachable from other hosts" in consequences
    assert "pods cannot reach services and the cluster DNS" not in consequences


def test_up_and_status_end_with_a_warning(
    machine: None, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(firewall, "obstacles", lambda settings: [f"in the way of {settings.bridge}"])
    Layout(tmp_path).settings.write_text(json.dumps(asdict(SETTINGS)))
    with pytest.raises(Failure):  # nothing runs
        run(["--state-dir", str(tmp_path), "status"])
    assert capsys.readouterr().err == "warning: in the way of knarr0\n"


def test_the_leftovers_of_a_killed_proxy_are_removed(machine: None) -> None:
    load("ufw")
    before = saved()
    ServiceFilter([SETTINGS.service_cidr]).__enter__()._socket.close()  # all that a kill cleans up
    for kind in ("pods", "outside", "policy"):
        name = table_of([SETTINGS.service_cidr], kind)
        subprocess.run(["nft", "add", "table", "inet", name], check=True)
    subprocess.run(["nft", "add", "table", "bridge", table_of([SETTINGS.service_cidr], "detour")], check=True)
    assert "knarr: services" in saved() and "knarr_services_" in saved()
    assert firewall.remove(SETTINGS) == []
    assert saved() == before


def test_a_table_that_cannot_be_removed_is_reported_and_the_others_are_removed(machine: None) -> None:
    owned, other = (table_of([SETTINGS.service_cidr], kind) for kind in ("policy", "pods"))
    subprocess.run(["nft", "add", "table", "inet", other], check=True)
    # Only the process that has created a table with this flag may delete it.
    with subprocess.Popen(["nft", "--interactive"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as owner:
        owner.stdin.write(f"add table inet {owned} {{ flags owner; }}\n".encode())
        owner.stdin.flush()
        until(lambda: owned in saved())
        (left,) = firewall.remove(SETTINGS)
        assert left.startswith(f"nftables table {owned} (") and "not permitted" in left
        assert other not in saved()
