"""New connections to services wait while the proxy restarts, and none is refused."""

import socket
import subprocess

import pytest
from support.forked import in_child
from support.waiting import until

from knarr.ctl.local.host.connection_hold import hold_connections
from knarr.ctl.local.state.settings import Settings
from knarr.linux.constants import CLONE_NEWNET
from knarr.linux.libc import libc

SERVICE = "10.96.0.5"


def retransmissions(sock: socket.socket) -> int:
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[2]  # tcpi_retransmits


@pytest.mark.needs("ip", "nft")
@pytest.mark.root
def test_a_connection_that_comes_too_early_waits_for_the_listener() -> None:
    def work() -> None:
        libc("unshare", CLONE_NEWNET)
        for args in ("link set lo up", "route add local 10.96.0.0/16 dev lo"):
            subprocess.run(["ip", *args.split()], check=True)
        with hold_connections(Settings("a", "127.0.0.1")):
            client = socket.socket()
            client.setblocking(False)
            client.connect_ex((SERVICE, 80))
            until(lambda: retransmissions(client), "the kernel to repeat the unanswered SYN")
            assert client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0
            listener = socket.create_server((SERVICE, 80))
        assert subprocess.run(["nft", "list", "tables"], capture_output=True, check=True).stdout == b""
        listener.settimeout(60)
        listener.accept()[0].close()

    in_child(work)


@pytest.mark.root
@pytest.mark.needs("ip", "nft")
def test_a_held_connection_follows_a_redirect_that_was_added_meanwhile() -> None:
    def work() -> None:
        libc("unshare", CLONE_NEWNET)
        for args in ("link set lo up", "route add local 10.96.0.0/16 dev lo"):
            subprocess.run(["ip", *args.split()], check=True)
        chain = "add table ip t; add chain ip t out { type nat hook output priority -100; }"
        subprocess.run(["nft", f"{chain}; add rule ip t out tcp dport 81 dnat to :64081"], check=True)
        with hold_connections(Settings("a", "127.0.0.1")):
            client = socket.socket()
            client.setblocking(False)
            client.connect_ex((SERVICE, 80))
            subprocess.run(["nft", f"add rule ip t out tcp dport 80 dnat to {SERVICE}:64080"], check=True)
            listener = socket.create_server((SERVICE, 64080))
        listener.settimeout(60)
        listener.accept()[0].close()

    in_child(work)
