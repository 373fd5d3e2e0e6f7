"""No TLS client or server accepts an untrusted peer, even if the private interfaces of Python's ssl module change."""

import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
from support.tls_peers import CHECKS_OF_EACH_KIND, KINDS, OTHER_CHECKS, VERSIONS, Peers


@pytest.fixture(params=VERSIONS, ids=lambda version: version.name)
def peers(request: pytest.FixtureRequest, tmp_path: Path) -> Peers:
    return Peers(tmp_path, ssl.TLSVersion(request.param))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("check", CHECKS_OF_EACH_KIND)
def test_each_kind_of_peer_fails_closed(check: Callable, kind: str, peers: Peers) -> None:
    check(peers, kind)


@pytest.mark.parametrize("check", OTHER_CHECKS)
def test_other_clients_fail_closed(check: Callable, peers: Peers) -> None:
    check(peers)
