"""Each kind of server stops trusting a client certificate on open connections and resumed sessions.

tests/contract/envtest/test_certificate_chains.py compares the API server with kube-apiserver.
"""

import asyncio
import os
import socket
import ssl
import time
from contextlib import AsyncExitStack, aclosing, closing
from http.client import HTTPConnection
from types import SimpleNamespace

import grpc
import pytest
from aiohttp import web
from grpc_health.v1.health_pb2 import DESCRIPTOR, HealthCheckRequest
from grpc_health.v1.health_pb2_grpc import HealthStub
from support.certificate_chains import Chain
from support.reservations import free_port
from support.waiting import until_async

from knarr.control.apiserver.rest.connections import serving
from knarr.control.client.http.async_transport import AsyncTransport
from knarr.control.client.http.login import Login
from knarr.control.client.http.messages import Call, Unreachable
from knarr.cri_runtime.engine.tls import Connection
from knarr.rpc import blocking_client, client_trust, server_context
from knarr.rpc.client_trust import ClientChain
from knarr.rpc.http2.call import authenticated_once
from knarr.rpc.http2.channel import Channel
from knarr.rpc.serving import TLS, open_channel, running, shared_server

DAY_S = 86400
LASTING = {role: f"{role}: valid for a century" for role in ("leaf", "ca", "root")}


def expiring(role):
    """A chain in which only this certificate expires tomorrow."""
    return Chain("client", *(trait for other, trait in LASTING.items() if other != role))


async def respond(request):
    return web.Response()


class Site:
    """The files of a server and a client, and the clock of the server's checks."""

    def __init__(self, directory, go_rules):
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.offset_s = 0
        self.writes = 0
        served = Chain("server")
        pair = served.write(directory / "server.pem")
        self.server = TLS(pair, pair, directory / "clients.crt", go_rules=go_rules)
        self.client = TLS(directory / "client.pem", directory / "client.pem", directory / "servers.crt")
        self.client.ca.write_bytes(served.bundle)

    def install(self, chain, bundle):
        chain.write(self.client.cert)
        self.server.ca.write_bytes(bundle)
        self.writes += 1
        for file in (self.client.cert, self.server.ca):
            os.utime(file, (self.writes, self.writes))

    async def serve(self, kind, stack):
        if kind == "shared port":
            server = shared_server(lambda: lambda: web.Server(respond))
            await stack.enter_async_context(running(server, [self.address], self.server))
        elif kind == "HTTP API":
            app = web.Application()
            app.router.add_get("/", respond)
            await stack.enter_async_context(serving(app, self.address, self.server.server_credentials()))
        else:
            context = self.server.server_credentials()
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            http = web.Server(respond)
            stack.push_async_callback(http.shutdown)

            def accept(*streams):
                tasks.create_task(Connection(context, *streams).serve(http))

            await stack.enter_async_context(await asyncio.start_server(accept, "127.0.0.1", self.port))

    def connect(self, context, session=None):
        connection = HTTPConnection(self.address)
        plain = socket.create_connection(("127.0.0.1", self.port), 30)
        connection.sock = context.wrap_socket(plain, server_hostname="127.0.0.1", session=session)
        assert connection.sock.session_reused == bool(session)
        return closing(connection)


@pytest.fixture(params=[False, True], ids=["OpenSSL", "Go"])
def site(request, tmp_path, monkeypatch):
    site = Site(tmp_path, request.param)
    monkeypatch.setattr(client_trust, "time", SimpleNamespace(time=lambda: time.time() + site.offset_s))
    monkeypatch.setattr(server_context, "CHECK_INTERVAL_S", 0)
    return site


def status_of(connection):
    try:
        connection.request("GET", "/")
        with connection.getresponse() as response:
            assert response.will_close == (response.status == 401)
            return response.status
    except ConnectionError, ssl.SSLError:
        return None


@pytest.mark.parametrize("role", LASTING)
def test_a_verdict_holds_only_for_its_cas_and_while_the_whole_chain_is_valid(role):
    chain = expiring(role)
    client = ClientChain(chain.presented)
    other = Chain("client").bundle
    now = time.time()
    assert not client.rejection(chain.bundle, now)
    assert "expired" in client.rejection(chain.bundle, now + 2 * DAY_S)
    assert "not yet valid" in client.rejection(chain.bundle, now - 2 * DAY_S)
    assert "unknown authority" in client.rejection(other, now)
    assert not client.rejection(other + chain.bundle, now)


@pytest.mark.slow
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("event", ["expiry", "new CA"])
@pytest.mark.parametrize(("kind", "rejected"), [("shared port", 401), ("HTTP API", 401), ("engine", None)])
async def test_open_connections_and_resumed_sessions_are_checked(site, kind, rejected, event, version):
    chain = expiring("ca")
    site.install(chain, chain.bundle)
    context = site.client.client_context(["http/1.1"])
    context.maximum_version = version

    def exchange():
        # The client does not resume the session of a connection that broke, so another one supplies the session.
        with site.connect(context) as earlier:
            assert status_of(earlier) == 200
            session = earlier.sock.session
        with site.connect(context, session) as resumed:
            assert status_of(resumed) == 200
        with site.connect(context) as first:
            assert status_of(first) == 200
            if event == "expiry":
                site.offset_s = 2 * DAY_S
            else:
                other = Chain("client").bundle
                site.install(chain, other + chain.bundle)
                assert status_of(first) == 200
                site.install(chain, other)
            assert status_of(first) == rejected
        with site.connect(context, session) as resumed:
            assert status_of(resumed) == rejected

    async with AsyncExitStack() as stack:
        await site.serve(kind, stack)
        await asyncio.to_thread(exchange)


async def open_client(kind, site, stack):
    """Return a function that makes one request, and raises an error if the request is rejected."""
    if kind == "HTTP":
        login = Login(f"https://{site.address}", ca=site.client.ca, cert=site.client.cert, key=site.client.key)
        transport = await stack.enter_async_context(aclosing(AsyncTransport(login)))

        async def get():
            assert (await transport.request(Call("GET", "/"), 30)).status == 200

        return get
    if kind == "blocking":
        methods = blocking_client.methods_of(DESCRIPTOR.services_by_name["Health"])
        stub = stack.enter_context(blocking_client.Service(site.address, methods, site.client))
        return lambda: asyncio.to_thread(list, stub.Check(HealthCheckRequest()).iter_messages())
    create = Channel if kind == "native" else open_channel
    channel = await stack.enter_async_context(create(site.address, site.client))
    return lambda: HealthStub(channel).Check(HealthCheckRequest(), timeout=30)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["native", "grpcio", "blocking", "HTTP"])
async def test_a_client_switches_to_its_renewed_certificate_without_a_failed_call(site, kind):
    old = expiring("leaf")
    renewed = Chain("client", *LASTING.values())
    site.install(old, old.bundle)
    async with AsyncExitStack() as stack:
        await site.serve("shared port", stack)
        # A refused client connects again, and asyncio cannot close a connection during its handshake.
        stack.push_async_callback(until_async, lambda: "_accept_connection" not in repr(asyncio.all_tasks()))
        call = await open_client(kind, site, stack)
        await call()
        site.install(renewed, renewed.bundle)
        await call()
        site.install(renewed, old.bundle)
        with pytest.raises((grpc.RpcError, blocking_client.CallFailed, Unreachable)):
            await call()


async def test_only_sessions_outlast_the_certificate_over_grpc(site):
    def echo(decorate):
        async def handle(requests, context):
            async for request in requests:
                yield request

        return grpc.stream_stream_rpc_method_handler(decorate(handle), bytes, bytes)

    async def exchange(call):
        await call.write(b"line")
        assert await call.read() == b"line"

    chain = expiring("leaf")
    site.install(chain, chain.bundle)
    server = shared_server(lambda: lambda: web.Server(respond))
    server.handlers_by_path |= {"/test/Exec": echo(authenticated_once), "/test/Watch": echo(lambda same: same)}
    async with running(server, [site.address], site.server), open_channel(site.address, site.client) as channel:
        session, watch = (channel.stream_stream(f"/test/{name}")(timeout=60) for name in ("Exec", "Watch"))
        await exchange(session)
        await exchange(watch)
        site.offset_s = 2 * DAY_S
        await exchange(session)
        assert await watch.code() == grpc.StatusCode.UNAVAILABLE
        assert await channel.stream_stream("/test/Exec")(timeout=60).code() == grpc.StatusCode.UNAVAILABLE
        await exchange(session)
        session.cancel()


@pytest.mark.parametrize(
    ("path", "status", "continues"),
    [
        ("/v1.47/exec/0a1/start", 101, True),
        ("/containers/web-1/attach?stdin=1", 101, True),
        ("/v1.47/exec/0a1/start", 404, False),
        ("/grpc", 101, False),
    ],
)
async def test_only_sessions_outlast_the_certificate_on_the_engines_port(site, path, status, continues):
    response = f"HTTP/1.1 {status} \r\n\r\n".encode()

    class Engine(asyncio.Protocol):
        def connection_made(self, transport):
            self.data_received = lambda _: transport.write(response)

    def exchange():
        with site.connect(site.client.client_context(["http/1.1"])) as client:
            client.sock.sendall(f"POST {path} HTTP/1.1\r\n\r\n".encode())
            assert client.sock.recv(99) == response
            site.offset_s = 2 * DAY_S
            client.sock.sendall(b"input")
            assert client.sock.recv(99) == (response if continues else b"")

    def accept(*streams):
        tasks.create_task(Connection(site.server.server_credentials(), *streams).serve(Engine))

    chain = expiring("leaf")
    site.install(chain, chain.bundle)
    async with asyncio.TaskGroup() as tasks, await asyncio.start_server(accept, "127.0.0.1", site.port):
        await asyncio.to_thread(exchange)
