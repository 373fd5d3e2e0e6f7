"""The user behind an IPv4 connection is found even if one of its ends is an IPv6 socket."""

import os
import socket

import pytest

from knarr.linux import socket_owner
from knarr.linux.socket_owner import BYPASS_ADDRESS, MAPPED, OTHER_USER_ADDRESS, TABLES, owner_of

PREFIXES = {socket.AF_INET: "", socket.AF_INET6: MAPPED} if TABLES[1].exists() else {socket.AF_INET: ""}


@pytest.mark.root(privileged=False)
@pytest.mark.parametrize("server_family", PREFIXES)
@pytest.mark.parametrize("client_family", PREFIXES)
@pytest.mark.parametrize(
    ("source", "user", "expected"),
    [("127.0.0.1", 0, 0), ("127.0.0.1", 4321, 4321), (OTHER_USER_ADDRESS, 0, None), (BYPASS_ADDRESS, 0, None)],
)
def test_the_owner_is_found_unless_the_connection_is_relayed(server_family, client_family, source, user, expected):
    with socket.socket(server_family) as server, socket.socket(client_family) as client:
        server.bind((f"{PREFIXES[server_family]}127.0.0.1", 0))
        server.listen()
        os.fchown(client.fileno(), user, user)
        client.bind((PREFIXES[client_family] + source, 0))
        client.connect((f"{PREFIXES[client_family]}127.0.0.1", server.getsockname()[1]))
        served, peer = server.accept()
        with served:
            assert owner_of(peer, served.getsockname()) == expected
            client.close()
            assert owner_of(peer, served.getsockname()) is None


@pytest.mark.root(privileged=False)
@pytest.mark.parametrize(("own_user", "refused"), [(4321, [4322]), (0, [])])
def test_a_server_without_root_admits_only_its_owner_and_root(monkeypatch, own_user, refused):
    def is_refused(user):
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
            os.fchown(client.fileno(), user, 4321)
            return socket_owner.is_other_account(client.getsockname(), server.getsockname())

    monkeypatch.setattr(os, "geteuid", lambda: own_user)
    assert [user for user in (0, 4321, 4322) if is_refused(user)] == refused


@pytest.mark.parametrize(
    ("is_in_wsl", "ends", "is_refused"),
    [
        (True, ["0050 1000"], False),
        (False, ["0050 1000"], True),
        (True, ["0050 1000", "1000 0050"], True),  # a local client has closed its socket
        (True, [], True),
    ],
)
def test_a_client_without_a_socket_is_admitted_only_from_outside_wsl(monkeypatch, is_in_wsl, ends, is_refused):
    lines = [f"0: 0100007F:{near} 0100007F:{far} 01 0 0 0 0 0 0" for near, far in map(str.split, ends)]
    monkeypatch.setattr(socket_owner, "_read_tables", lambda: lines)
    monkeypatch.setattr(socket_owner, "is_localhost_exported", lambda: is_in_wsl)
    monkeypatch.setattr(os, "geteuid", lambda: 4321)
    assert socket_owner.is_other_account(("127.0.0.1", 0x1000), ("127.0.0.1", 0x50)) == is_refused
