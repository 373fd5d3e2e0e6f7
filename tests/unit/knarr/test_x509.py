"""Each client that verifies a user's server applies Go's rules, before it sends anything.

tests/contract/envtest/test_certificate_chains.py compares the rules themselves with those of kube-apiserver.
"""

import asyncio
import random
import socket
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, nullcontext, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from support.certificate_chains import CONSTRAINTS, HOST, NAMES, Chain, names, subtrees

from knarr.control.api.errors import Unavailable
from knarr.control.apiserver.kubelets import HttpKubelet
from knarr.control.apiserver.options import tls_of
from knarr.control.apiserver.store.backends import load_ca_bundle
from knarr.control.client.http.login import Credentials, Login
from knarr.cri_runtime.images.client.trust import Trust
from knarr.rpc.tls import TLS, default_context
from knarr.rpc.x509 import system_cas
from knarr.rpc.x509.certificate import Certificate, read_bundle
from knarr.rpc.x509.chains import SERVER_AUTH, UntrustedError, verify

CLIENTS: dict[str, Callable[[Path, Path], ssl.SSLContext]] = {
    "caBundle": lambda ca, _: load_ca_bundle(ca.read_bytes()),
    "kubeconfig": lambda ca, _: Credentials(Login("https://a", ca=ca)).context(),
    "registry": lambda ca, _: Trust((ca,)).for_aiohttp(),
    "etcd and kubelets": lambda ca, pair: tls_of("--store", pair, pair, ca).client_context(),
    "others": lambda ca, _: default_context(cafile=ca),
}
VERDICTS = {"named as its CA": True, "rotated root": True, "only a common name": False, "for DNS:other": False}
"""OpenSSL's differ for all but the last."""


def receive(server: ssl.SSLContext, plain: socket.socket) -> bytes:
    plain.settimeout(30)
    with plain, suppress(OSError), server.wrap_socket(plain, server_side=True) as secure:
        return secure.recv(100)
    return b""


def send_blocking(client: ssl.SSLContext, plain: socket.socket) -> None:
    with client.wrap_socket(plain, server_hostname=HOST) as secure:
        secure.sendall(b"secret")


def send_without_handshake(client: ssl.SSLContext, plain: socket.socket) -> None:
    with client.wrap_socket(plain, server_hostname=HOST, do_handshake_on_connect=False) as secure:
        secure.sendall(b"secret")


def send_async(client: ssl.SSLContext, plain: socket.socket) -> None:
    async def send() -> None:
        reader, writer = await asyncio.open_connection(sock=plain, ssl=client, server_hostname=HOST)
        writer.write(b"secret")
        with suppress(ConnectionError):
            await reader.read()
        writer.transport.abort()

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(send())


def is_accepted(chain: Chain, client: ssl.SSLContext, directory: Path, send: Callable = send_blocking) -> bool:
    """Whether the client accepts a server with this chain. If not, the server must have received nothing."""
    server = chain.context(ssl.PROTOCOL_TLS_SERVER, directory)
    server.num_tickets = 0  # the client may have closed its socket by then
    ours, theirs = socket.socketpair()
    with ThreadPoolExecutor() as pool:
        received = pool.submit(receive, server, theirs)
        try:
            with ours:
                send(client, ours)
        except ssl.SSLCertVerificationError:
            assert received.result() == b""
            return False
    assert received.result() == b"secret"
    return True


@pytest.mark.slow
@pytest.mark.parametrize("client", CLIENTS)
def test_each_client_has_the_rules_of_go(client: str, tmp_path: Path) -> None:
    for number, (trait, expected) in enumerate(VERDICTS.items()):
        chain = Chain("", trait)
        ca = tmp_path / f"{number}.crt"
        ca.write_bytes(chain.bundle)
        context = CLIENTS[client](ca, Chain("client").write(tmp_path / "client.pem"))
        assert is_accepted(chain, context, tmp_path) is expected, trait


@pytest.mark.parametrize("send", [send_blocking, send_without_handshake, send_async])
def test_nothing_is_sent_to_a_rejected_server(send: Callable, tmp_path: Path) -> None:
    trusted = Chain("", "named as its CA")
    impostor = Chain("", "named as its CA")
    client = default_context(cadata=trusted.bundle.decode())
    assert is_accepted(trusted, client, tmp_path, send)
    assert not is_accepted(impostor, client, tmp_path, send)


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_the_systems_cas_apply_only_without_others(variable: str, tmp_path: Path, monkeypatch) -> None:
    chain = Chain("")
    file = tmp_path / "system" / "ca.crt"
    assert not is_accepted(chain, default_context(), tmp_path)
    file.parent.mkdir()
    file.write_bytes(chain.bundle)
    monkeypatch.setenv(variable, str(file if variable == "SSL_CERT_FILE" else file.parent))
    assert is_accepted(chain, default_context(), tmp_path)
    assert not is_accepted(chain, default_context(cadata=Chain("other").bundle.decode()), tmp_path)


def test_the_systems_cas_are_the_distributions_and_only_without_those_pythons_own(tmp_path: Path, monkeypatch) -> None:
    """As on conda's Python, OpenSSL's paths are not the distribution's. Go reads the first bundle that exists."""
    chains = {name: Chain(name) for name in ("first", "second", "python")}
    for name, chain in chains.items():
        (tmp_path / name).write_bytes(chain.bundle)
    paths = ssl.get_default_verify_paths()._replace(openssl_cafile=str(tmp_path / "python"), openssl_capath="")
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr(system_cas, "BUNDLES", [str(tmp_path / name) for name in ("absent", "first", "second")])
    monkeypatch.setattr(system_cas, "DIRECTORIES", ())
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    for expected in chains:
        trusted = [name for name, chain in chains.items() if is_accepted(chain, default_context(), tmp_path)]
        assert trusted == [expected]
        (tmp_path / expected).unlink()


def test_a_client_that_was_accepted_once_needs_its_chain_again(tmp_path: Path) -> None:
    """The server caches contexts that trust a client's own certificate."""
    chain = Chain("")
    ca = tmp_path / "ca.crt"
    ca.write_bytes(chain.bundle)
    pair = chain.write(tmp_path / "server.pem")
    server = TLS(pair, pair, ca, go_rules=True).server_credentials()
    server.num_tickets = 0

    def exchange() -> bytes:
        client = chain.context(ssl.PROTOCOL_TLS_CLIENT, tmp_path)
        client.load_verify_locations(ca)
        ours, theirs = socket.socketpair()
        with ThreadPoolExecutor() as pool:
            received = pool.submit(receive, server, theirs)
            with ours, suppress(OSError):
                send_blocking(client, ours)
        return received.result()

    assert exchange() == b"secret"
    del chain.presented[1]
    assert exchange() == b""


@pytest.mark.slow
def test_a_damaged_certificate_is_rejected_without_another_error() -> None:
    chain = Chain("", "ca: permits DNS:svc", "with email and URI", "required policy is mapped", "RSA-PSS")
    roots = [*read_bundle(chain.bundle)]
    chooser = random.Random(1)
    verify(chain.presented, roots, datetime.now(UTC), SERVER_AUTH, HOST)
    for index, certificate in enumerate(chain.presented):
        for position in range(len(certificate)):
            damaged = bytearray(certificate)
            damaged[position] ^= 1 << chooser.randrange(8)
            presented = [*chain.presented[:index], bytes(damaged), *chain.presented[index + 1 :]]
            with pytest.raises(UntrustedError):
                verify(presented, roots, datetime.now(UTC), SERVER_AUTH, HOST)


def test_only_a_root_may_be_of_version_1() -> None:
    """Otherwise, anyone with a version 1 certificate could issue certificates for any name."""
    chain = Chain("", "root: version 1")
    verify(chain.presented, read_bundle(chain.bundle), datetime.now(UTC), SERVER_AUTH, HOST)
    chain = Chain("", "ca: version 1")
    with pytest.raises(UntrustedError, match="unknown authority"):
        verify(chain.presented, read_bundle(chain.bundle), datetime.now(UTC), SERVER_AUTH, HOST)


NAME_VERDICTS = {
    ("", True): ("URI:urn:uuid:1", "URI:https://[::1]:4/", "URI:a/b?%", "DNS:a..b", "email:me"),
    ("", False): ("URI:x://a..b", "URI:x://a.", "URI:x://a:b", "URI:x://[a]", "URI:x://^@a", "URI:/%z", "URI:1:a"),
    ("DNS:other", True): ("URI:spiffe://me@a.b:80/c", 'email:"m e"@a.b', "DNS:*.a"),
    ("DNS:other", False): ("URI:urn:uuid:1", "URI:https://10.0.0.1/", "email:me", "email:m..e@a", "DNS:a b"),
    ("email:me@a.b", False): ('email:"me"@a.b',),
    **{(subtree, False): ("DNS:a",) for subtree in ("DNS:b..c", "DNS:.", "URI:10.0.0.1", "email:@b")},
}
"""The names that Go 1.26 accepts and rejects, by the subtree that the CA excludes."""


@pytest.mark.parametrize(("excluded", "is_valid"), NAME_VERDICTS)
def test_malformed_names_are_rejected(excluded: str, is_valid: bool) -> None:
    chain = Chain("")
    chain.ca.extensions[CONSTRAINTS] = subtrees(0xA1, excluded) if excluded else None
    for name in NAME_VERDICTS[excluded, is_valid]:
        chain.leaf.extensions[NAMES] = names(name)
        with nullcontext() if is_valid else pytest.raises(UntrustedError):
            verify([chain.leaf.sign(), chain.ca.sign()], read_bundle(chain.bundle), datetime.now(UTC), SERVER_AUTH)


def test_a_distinguished_name_must_fit_its_string_type() -> None:
    leaf = Chain("a_b").leaf
    leaf.issuer_tag = 0x13  # PrintableString
    with pytest.raises(ValueError, match="malformed name"):
        Certificate(leaf.sign())


def test_the_search_is_bounded() -> None:
    chain = Chain("", "ca: forged")
    presented = [chain.presented[0], *[chain.presented[1]] * 60]
    with pytest.raises(UntrustedError, match="more than 100"):
        verify(presented, read_bundle(chain.bundle), datetime.now(UTC), SERVER_AUTH)


async def test_a_kubelet_with_a_certificate_of_its_own_gets_advice(tmp_path: Path) -> None:
    served = Chain("", "self-signed").context(ssl.PROTOCOL_TLS_SERVER, tmp_path)
    pair = Chain("apiserver").write(tmp_path / "client.pem")
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=served) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with aclosing(HttpKubelet(address, tls_of("--kubelet", pair, pair, pair))) as kubelet:
            with pytest.raises(Unavailable, match="set serverTLSBootstrap"):
                await kubelet.stats(30)
