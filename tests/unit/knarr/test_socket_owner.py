"""The user behind an IPv4 connection is found even if one of its ends is an IPv6 socket."""

import os
import socket

import pytest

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
