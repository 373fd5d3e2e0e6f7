"""The local CA: what it can sign, as OpenSSL judges it, and how its directory is created."""

import ssl
import stat
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from support.local_ca import forge, shake_hands

from knarr.network.local_ca import activate_successor, ensure_ca, ensure_successor
from knarr.rpc.x509.certificate import Certificate
from knarr.rpc.x509.chains import SERVER_AUTH, verify

VIOLATION = (47, 48)
"""OpenSSL's codes for a name outside of the permitted subtrees, and for one in an excluded subtree."""


def server_context(pem: str, directory: Path) -> ssl.SSLContext:
    (directory / "server.pem").write_text(pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    return context


@pytest.mark.parametrize("name", ["localhost", "web.shop.localhost", "shop.test"])
def test_a_strict_client_accepts_local_names(name: str, tmp_path: Path) -> None:
    ca = ensure_ca(tmp_path / "ca")
    assert shake_hands(server_context(ca.issue(name, datetime.now(UTC)), tmp_path), name, ca.pem)


@pytest.mark.parametrize(
    "name",
    [
        x509.DNSName("example.com"),
        x509.DNSName("contest"),
        x509.DNSName("localhost.example.com"),
        x509.IPAddress(ip_address("127.0.0.1")),
        x509.IPAddress(ip_address("::1")),
        x509.RFC822Name("ada@example.com"),
        x509.UniformResourceIdentifier("spiffe://example.com/web"),
    ],
    ids=str,
)
def test_the_key_can_sign_no_other_name(name: x509.GeneralName, tmp_path: Path) -> None:
    ca = ensure_ca(tmp_path / "ca")
    with pytest.raises(ssl.SSLCertVerificationError) as refusal:
        shake_hands(server_context(forge(ca, x509.DNSName("a.test"), name), tmp_path), "a.test", ca.pem)
    assert refusal.value.verify_code in VIOLATION


def test_knarr_accepts_its_own_chain(tmp_path: Path) -> None:
    ca = ensure_ca(tmp_path / "ca")
    now = datetime.now(UTC)
    chain = x509.load_pem_x509_certificates(ca.issue("a.test", now).encode())
    presented = [certificate.public_bytes(serialization.Encoding.DER) for certificate in chain]
    verify(presented, [Certificate(ssl.PEM_cert_to_DER_cert(ca.pem))], now, SERVER_AUTH, "a.test")


def test_the_stored_key_is_limited_for_clients_that_ignore_the_extensions_of_a_root(tmp_path: Path) -> None:
    ca = ensure_ca(tmp_path / "ca")
    assert "".join(path.read_text() for path in (tmp_path / "ca").iterdir()).count("BEGIN PRIVATE KEY") == 1
    assert ca.key.public_key() != ca.root.public_key()
    extension = ca.certificate.extensions.get_extension_for_class
    assert extension(x509.NameConstraints) == ca.root.extensions.get_extension_for_class(x509.NameConstraints)
    assert extension(x509.NameConstraints).critical
    assert extension(x509.BasicConstraints).value.path_length == 0
    assert [usage.dotted_string for usage in extension(x509.ExtendedKeyUsage).value] == [SERVER_AUTH]


def test_a_ca_without_its_root_is_damaged_and_not_taken_for_a_legacy_one(tmp_path: Path) -> None:
    ensure_ca(tmp_path / "ca")
    root = tmp_path / "ca/root.crt"
    for damage in (root.unlink, lambda: root.write_text(ensure_ca(tmp_path / "other").pem)):
        damage()
        with pytest.raises(OSError, match="is damaged"):
            ensure_ca(tmp_path / "ca")


def test_processes_that_start_together_get_one_private_ca(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(directory := tmp_path / "state" / "ca")
    with ThreadPoolExecutor(8) as pool:
        assert len({ca.pem for ca in pool.map(ensure_ca, [tmp_path / "link", directory] * 4)}) == 1
    assert [*directory.parent.iterdir()] == [directory]
    assert [stat.S_IMODE(path.stat().st_mode) for path in (directory, directory / "ca.key")] == [0o700, 0o600]


def test_a_damaged_ca_is_reported_and_not_replaced(tmp_path: Path) -> None:
    pem = ensure_ca(tmp_path / "ca").pem
    other = ensure_ca(tmp_path / "other")
    formats = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    for content in (b"", other.key.private_bytes(*formats)):
        (tmp_path / "ca/ca.key").write_bytes(content)
        with pytest.raises(OSError, match="is damaged: run 'ctl trust --undo'"):
            ensure_ca(tmp_path / "ca")
    assert (tmp_path / "ca/root.crt").read_text() == pem


def test_a_leftover_successor_does_not_replace_a_current_ca(tmp_path: Path) -> None:
    pem = ensure_ca(tmp_path / "ca").pem
    key = (tmp_path / "ca/ca.key").read_bytes()
    ensure_successor(tmp_path / "ca")
    activate_successor(tmp_path / "ca")
    assert ensure_ca(tmp_path / "ca").pem == pem
    assert (tmp_path / "ca/ca.key").read_bytes() == key
