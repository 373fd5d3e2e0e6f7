"""No TLS client or server accepts an untrusted peer, even if the private interfaces of Python's ssl module change."""

import re
import ssl
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from support.tls_peers import CHECKS_OF_EACH_KIND, KINDS, OTHER_CHECKS, VERSIONS, Peers

from knarr.rpc.x509 import client_certificates

OPENSSL_HEADER = Path(sys.prefix, "conda-python/include/openssl/ssl.h")
"""tests/judges.sh installs it. It is newer than the OpenSSL of Debian 12, which cannot compress certificates."""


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


@pytest.mark.needs(str(OPENSSL_HEADER))
def test_the_options_that_python_lacks_have_the_values_of_openssl() -> None:
    bits = dict(re.findall(r"define SSL_(OP_\w+) +SSL_OP_BIT\((\d+)\)", OPENSSL_HEADER.read_text()))
    assert 1 << int(bits["OP_NO_RX_CERTIFICATE_COMPRESSION"]) == client_certificates.OP_NO_RX_CERTIFICATE_COMPRESSION
