"""Checks that every kind of TLS client and server refuses untrusted peers, also if Python's private interfaces change.

tests/unit/knarr/test_failing_closed.py runs these checks. ``python -m tests.versions`` runs this module with each
supported Python, where pytest is not installed.
"""

import asyncio
import logging
import socket
import ssl
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import product
from pathlib import Path
from unittest import mock

import aiohttp
import uvloop
from aiohttp import web

from knarr.rpc import lite_tls
from knarr.rpc.tls import TLS, default_context
from knarr.rpc.x509 import client_certificates
from support.certificate_chains import Chain

HOST = "127.0.0.1"
TIMEOUT_S = 30
REQUEST = b"GET /secret HTTP/1.0\r\n\r\n"
RESPONSE = b"HTTP/1.0 204 No Content\r\n\r\n"
KINDS = ("blocking", "implicit handshake", "asyncio", "uvloop", "aiohttp", "aiohttp on uvloop")
VERSIONS = (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
UNTRUSTED = ("forged", "leaf: expired", "leaf: for code", "self-signed", "ca: not a CA", "leaf: negative serial")
"""Only Go's rules reject the last, so it shows whether OpenSSL's were applied instead."""
ADVICE = "upgrade knarr, or install it with another version of Python"


def open_sockets() -> set[str]:
    targets = set()
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            targets.add(str(link.readlink()))
    return {target for target in targets if target.startswith("socket:")}


def run(kind: str, main: Callable) -> object:
    async def run_until_closed() -> object:
        """TLS connections close in the background, and uvloop fails if one receives data while the loop closes."""
        before = open_sockets()
        try:
            return await main()
        finally:
            async with asyncio.timeout(TIMEOUT_S):
                while open_sockets() - before:  # noqa: ASYNC110 - no event reports it
                    await asyncio.sleep(0.001)

    factory = uvloop.new_event_loop if "uvloop" in kind else asyncio.SelectorEventLoop
    with asyncio.Runner(loop_factory=factory) as runner:
        return runner.run(run_until_closed())


def serve_blocking(context: ssl.SSLContext, listener: socket.socket, is_implicit: bool = False) -> bool:
    """Accept one client, and return whether its request was read."""
    plain, _ = listener.accept()
    plain.settimeout(TIMEOUT_S)
    with (
        plain,
        suppress(OSError),
        context.wrap_socket(plain, server_side=True, do_handshake_on_connect=not is_implicit) as secure,
    ):
        if secure.recv(1000):
            secure.sendall(RESPONSE)
            return True
    return False


def request_blocking(context: ssl.SSLContext, port: int, is_implicit: bool = False, session=None) -> tuple:
    """Send a request. Return the session, and whether it was resumed. Raises OSError if there is no response."""
    options = {"server_hostname": HOST, "do_handshake_on_connect": not is_implicit, "session": session}
    with socket.create_connection((HOST, port), TIMEOUT_S) as plain, context.wrap_socket(plain, **options) as secure:
        secure.sendall(REQUEST)
        if not secure.recv(1000):
            raise ConnectionResetError
        return secure.session, secure.session_reused


def exchange_with_server(kind: str, context: ssl.SSLContext, client: Callable[[int], object]) -> object:
    """Run ``client`` against a server of this kind. Return its result, or None if the server has read no request."""
    requests = []

    def connect(port: int) -> object:
        with suppress(OSError):
            return client(port)

    async def handle_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.read(1000))
        writer.write(RESPONSE)
        writer.close()

    async def handle_http(request: web.BaseRequest) -> web.Response:
        requests.append(request.path)
        return web.Response(status=204)

    async def serve() -> object:
        if "aiohttp" in kind:
            server = await asyncio.get_running_loop().create_server(web.Server(handle_http), HOST, 0, ssl=context)
        else:
            server = await asyncio.start_server(handle_stream, HOST, 0, ssl=context)
        async with server:
            return await asyncio.to_thread(connect, server.sockets[0].getsockname()[1])

    if kind in KINDS[:2]:
        with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor() as pool:
            connected = pool.submit(connect, listener.getsockname()[1])
            requests += filter(None, [serve_blocking(context, listener, kind != "blocking")])
        result = connected.result()
    else:
        result = run(kind, serve)
    assert bool(requests) == bool(result), (requests, result)
    return result


def refusal_by_client(kind: str, context: ssl.SSLContext, server: ssl.SSLContext) -> str:
    """Return why a client of this kind refuses the server, or an empty string if the server has got its request."""

    async def request_stream() -> None:
        reader, writer = await asyncio.open_connection(HOST, port, ssl=context)
        writer.write(REQUEST)
        await reader.read(1000)
        writer.transport.abort()

    async def request_http() -> None:
        async with aiohttp.ClientSession() as session, session.get(f"https://{HOST}:{port}/secret", ssl=context):
            pass

    def request_lite() -> None:
        connection = context.wrap_socket(socket.create_connection((HOST, port), TIMEOUT_S), HOST.encode())
        connection.sendall(REQUEST)
        connection.recv(1000)
        connection.close()

    refusal = ""
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor() as pool:
        port = listener.getsockname()[1]
        served = pool.submit(serve_blocking, server, listener)
        try:
            if kind == "lite":
                request_lite()
            elif kind in KINDS[:2]:
                request_blocking(context, port, kind != "blocking")
            else:
                run(kind, request_http if "aiohttp" in kind else request_stream)
        except (ssl.SSLCertVerificationError, aiohttp.ClientConnectorCertificateError) as err:
            refusal = str(err)
    assert served.result() == (not refusal), refusal
    return refusal


class Peers:
    """A CA, and the contexts of peers with certificates that it has issued."""

    def __init__(self, directory: Path, version: ssl.TLSVersion) -> None:
        self.directory = directory
        self.version = version
        self.chains = {"good": Chain(""), "forged": Chain("")}
        self.chains |= {trait: Chain(trait, trait) for trait in UNTRUSTED[1:]}
        self.ca = directory / "ca.crt"
        self.ca.write_bytes(b"".join(chain.bundle for name, chain in self.chains.items() if name != "forged"))
        self.pair = self.chains["good"].write(directory / "good.pem")

    def plain(self, name: str, protocol: int) -> ssl.SSLContext:
        """The context of a peer that is not knarr. It verifies nothing."""
        context = self.chains[name].context(protocol, self.directory)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.maximum_version = self.version
        return context

    def server(self, **options: bool) -> ssl.SSLContext:
        return TLS(self.pair, self.pair, self.ca, **{"go_rules": True, **options}).server_credentials()

    def connect(self, kind: str, server: ssl.SSLContext, name: str) -> object:
        return exchange_with_server(kind, server, partial(request_blocking, self.plain(name, ssl.PROTOCOL_TLS_CLIENT)))


@contextmanager
def logged_causes() -> Iterator[list[str]]:
    causes: list[str] = []
    with mock.patch.object(client_certificates.log, "error", lambda _, extra: causes.append(extra["cause"])):
        yield causes


@contextmanager
def callback(state: str) -> Iterator[None]:
    """Make the servers that are created meanwhile behave as if Python's private message callback had changed."""
    original = vars(ssl.SSLContext)["_msg_callback"]

    def without_certificates(context: ssl.SSLContext, function: Callable) -> None:
        original.__set__(context, lambda *args: args[4] == client_certificates.CERTIFICATE or function(*args))

    if state == "missing":
        changed = None  # an assignment then only creates an attribute, as it would without the property
    else:
        changed = property(fset=without_certificates if state == "misses certificates" else lambda *_: None)
    with mock.patch.object(ssl.SSLContext, "_msg_callback", changed):
        yield


def check_server_refuses_untrusted_clients(peers: Peers, kind: str) -> None:
    for server in (peers.server(), peers.server(tokens=True)):
        with logged_causes() as causes:
            assert peers.connect(kind, server, "good")
            assert [name for name in UNTRUSTED if peers.connect(kind, server, name)] == []
        assert causes == []
    server = peers.server(go_rules=False)
    assert peers.connect(kind, server, "good")
    assert not peers.connect(kind, server, "forged")


def check_server_refuses_all_clients_without_the_callback(peers: Peers, kind: str) -> None:
    for state, tokens in product(("missing", "never called", "misses certificates"), (False, True)):
        with callback(state):
            server = peers.server(tokens=tokens)
        for name in ("good", "forged", "leaf: negative serial"):
            with logged_causes() as causes:
                assert not peers.connect(kind, server, name), (state, name)
            assert len(causes) == 1 and causes[0].endswith(ADVICE), (state, name, causes)


def check_server_resumes_sessions_only_with_the_callback(peers: Peers, kind: str) -> None:
    server = peers.server()
    client = peers.plain("good", ssl.PROTOCOL_TLS_CLIENT)
    session, _ = exchange_with_server(kind, server, partial(request_blocking, client))
    resume = partial(request_blocking, client, session=session)
    assert exchange_with_server(kind, server, resume)[1]
    server._msg_callback = None
    with logged_causes() as causes:
        assert not exchange_with_server(kind, server, resume)
    assert len(causes) == 1


def check_client_refuses_untrusted_servers(peers: Peers, kind: str) -> None:
    client = default_context(cafile=peers.ca)
    assert not refusal_by_client(kind, client, peers.plain("good", ssl.PROTOCOL_TLS_SERVER))
    for name in UNTRUSTED:
        assert refusal_by_client(kind, client, peers.plain(name, ssl.PROTOCOL_TLS_SERVER)), name


def check_client_refuses_all_servers_without_the_chain(peers: Peers, kind: str) -> None:
    client = default_context(cafile=peers.ca)
    for changed in ({"side_effect": AttributeError}, {"return_value": []}, {"return_value": [b"another format"]}):
        with (
            mock.patch.object(ssl.SSLObject, "get_unverified_chain", create=True, **changed),
            mock.patch.object(ssl.SSLSocket, "get_unverified_chain", create=True, **changed),
        ):
            assert ADVICE in refusal_by_client(kind, client, peers.plain("good", ssl.PROTOCOL_TLS_SERVER))


def check_lite_client_refuses_untrusted_servers(peers: Peers) -> None:
    client = lite_tls.Files(str(peers.pair), str(peers.pair), str(peers.ca)).client_context()
    assert not refusal_by_client("lite", client, peers.plain("good", ssl.PROTOCOL_TLS_SERVER))
    for name in UNTRUSTED[:-1]:  # it has OpenSSL's rules
        assert refusal_by_client("lite", client, peers.plain(name, ssl.PROTOCOL_TLS_SERVER)), name


def check_client_verifies_resumed_sessions(peers: Peers) -> None:
    """OpenSSL stores a session even if knarr then refuses the server."""
    server = peers.plain("forged", ssl.PROTOCOL_TLS_SERVER)
    client = default_context(cafile=peers.ca)
    client.verify_mode = ssl.CERT_NONE
    session, _ = exchange_with_server("blocking", server, partial(request_blocking, client))
    resume = partial(request_blocking, client, session=session)
    assert exchange_with_server("blocking", server, resume)[1]
    client.verify_mode = ssl.CERT_REQUIRED
    assert not exchange_with_server("blocking", server, resume)


CHECKS_OF_EACH_KIND = (
    check_server_refuses_untrusted_clients,
    check_server_refuses_all_clients_without_the_callback,
    check_server_resumes_sessions_only_with_the_callback,
    check_client_refuses_untrusted_servers,
    check_client_refuses_all_servers_without_the_chain,
)
OTHER_CHECKS = (check_lite_client_refuses_untrusted_servers, check_client_verifies_resumed_sessions)


def main() -> None:
    logging.disable()
    with tempfile.TemporaryDirectory() as directory:
        for version in VERSIONS:
            peers = Peers(Path(directory), version)
            for check, kind in product(CHECKS_OF_EACH_KIND, KINDS):
                print(check.__name__, kind, version.name, file=sys.stderr)
                check(peers, kind)
            for check in OTHER_CHECKS:
                check(peers)
    print(f"untrusted peers are refused with {' '.join(ssl.OPENSSL_VERSION.split()[:2])}")


if __name__ == "__main__":
    main()
