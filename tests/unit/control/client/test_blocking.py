"""The blocking client handles the same situations as the asynchronous client, and reports the same errors."""

import asyncio
import select
import socket
import ssl
import struct
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from knarr.concurrency.tasks import both
from knarr.control.api.errors import not_found
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.rpc.grpc_errors import abort
from knarr.control.client import Client, errors
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.protos.knarr.cluster_pb2_grpc import ClusterServicer, add_ClusterServicer_to_server
from knarr.rpc.blocking_client import CallFailed, Service, methods_of, run_blocking
from knarr.rpc.blocking_connection import Connection
from knarr.rpc.lite_tls import Files
from knarr.rpc.serving import TLS, new_server

LARGE_BYTES = 5 << 20


class Cluster(ClusterServicer):
    """A fake API server that has no pods."""

    async def Version(self, request: pb.VersionRequest, context: Any) -> pb.VersionResponse:
        """Return the client's address, which identifies its connection."""
        return pb.VersionResponse(version=context.peer())

    async def Resources(self, request: pb.ResourcesRequest, context: Any) -> pb.ResourcesResponse:
        """Return a message larger than gRPC's default limit."""
        return pb.ResourcesResponse(resources=[pb.Resource(plural="x" * LARGE_BYTES)])

    async def Get(self, request: pb.GetRequest, context: Any) -> None:
        """Fail with NotFound, or never respond."""
        if request.name == "late":
            await asyncio.Event().wait()
        await abort(context, not_found(by_name("pods"), request.name))


class Server:
    """A server that can be restarted at the same address."""

    def __init__(self, tls: TLS) -> None:
        self._tls = tls
        self.address = "127.0.0.1:0"

    async def start(self) -> None:
        self._server = new_server()
        add_ClusterServicer_to_server(Cluster(), self._server)  # type: ignore[no-untyped-call]
        port = self._server.add_secure_port(self.address, self._tls.server_credentials())
        self.address = f"127.0.0.1:{port}"
        await self._server.start()

    async def stop(self) -> None:
        await self._server.stop(None)


@pytest.fixture
async def server(authority: Any) -> AsyncIterator[Server]:
    instance = Server(authority.issue("kube-apiserver"))
    await instance.start()
    yield instance
    await instance.stop()


@pytest.fixture(params=[True, False], ids=["blocking", "in a loop"])
def blocking(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


def complete[T](blocking: bool, call: Coroutine[Any, Any, T]) -> Awaitable[T]:
    """Await a client call. A blocking call runs in a thread, because the server shares this event loop."""
    return asyncio.to_thread(run_blocking, call) if blocking else call


async def test_calls_share_a_connection_until_the_server_restarts(
    server: Server, authority: Any, blocking: bool
) -> None:
    client = Client(server.address, authority.issue("admin"), blocking=blocking)
    seen = []
    for _ in range(2):
        for _ in range(2):
            seen.append((await complete(blocking, client.version())).version)
        await server.stop()
        await server.start()
    await client.aclose()
    assert seen[0] == seen[1] != seen[2] == seen[3]


async def test_large_responses_errors_and_timeouts_are_handled(server: Server, authority: Any, blocking: bool) -> None:
    client = Client(server.address, authority.issue("admin"), timeout_s=60, blocking=blocking)
    [resource] = await complete(blocking, client.resources())
    assert len(resource.plural) == LARGE_BYTES
    with pytest.raises(errors.NotFound, match='pods "a" not found') as caught:
        await complete(blocking, client.get(Pod, "a"))
    assert caught.value.details.name == "a"
    await client.aclose()
    client = Client(server.address, authority.issue("admin"), timeout_s=0.1, blocking=blocking)
    with pytest.raises(errors.Timeout, match="did not respond in time"):
        await complete(blocking, client.get(Pod, "late"))
    await client.aclose()


async def test_a_connection_fails_unless_both_sides_trust_each_other(
    server: Server, authority: Any, tmp_path: Path, blocking: bool
) -> None:
    trusted = authority.issue("admin")
    other = type(authority)(tmp_path).issue("mallory")
    messages = {
        TLS(trusted.cert, trusted.key, other.ca): "SSL",
        TLS(other.cert, other.key, trusted.ca): "rejected the client certificate" if blocking else "cannot be reached",
    }
    for tls, message in messages.items():
        client = Client(server.address, tls, blocking=blocking)
        with pytest.raises(errors.Unavailable, match=message):
            await complete(blocking, client.version())
        await client.aclose()


@pytest.mark.parametrize("is_lite", [True, False], ids=["without ssl", "with ssl"])
@pytest.mark.parametrize("is_reset", [True, False], ids=["reset", "alert"])
async def test_a_rejected_certificate_is_reported_if_the_server_closes_before_the_first_request(
    authority: Any, tmp_path: Path, is_lite: bool, is_reset: bool
) -> None:
    served = authority.issue("kube-apiserver")
    other = type(authority)(tmp_path).issue("mallory")
    files = (Files if is_lite else TLS)(other.cert, other.key, served.ca)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served._configure_server(context)
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def reject() -> socket.socket:
            plain, _ = listener.accept()
            with pytest.raises(ssl.SSLCertVerificationError):
                context.wrap_socket(plain.dup(), server_side=True)
            return plain

        address = f"127.0.0.1:{listener.getsockname()[1]}"
        plain, connection = await both(
            asyncio.to_thread(reject), asyncio.to_thread(Connection, address, files.client_context())
        )
    with plain, closing(connection):
        if is_reset:
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            plain.close()
            poller = select.poll()
            poller.register(connection._socket, select.POLLHUP)
            assert poller.poll(30_000)
        with pytest.raises(ConnectionError, match="rejected the client certificate"):
            list(connection.run("/a/b", [b""], (), 30))


def test_an_unusable_certificate_is_reported_with_its_path(authority: Any, tmp_path: Path) -> None:
    trusted = authority.issue("admin")
    garbage = tmp_path / "garbage"
    garbage.write_text("no certificate")
    for tls in (
        TLS(garbage, trusted.key, trusted.ca),
        TLS(trusted.cert, trusted.key, garbage),
        TLS(trusted.cert, tmp_path / "no", trusted.ca),
    ):
        with pytest.raises(OSError, match=str(tmp_path)):
            Client("127.0.0.1:1", tls, blocking=True)


async def test_tls_without_the_ssl_module_still_verifies_certificates(
    server: Server, authority: Any, tmp_path: Path
) -> None:
    trusted = authority.issue("admin")
    other = type(authority)(tmp_path).issue("mallory")
    wrong_host = Server(authority.issue("stranger", host="elsewhere"))
    await wrong_host.start()

    async def fetch(address: str, cert: Path, key: Path, ca: Path) -> int:
        methods = methods_of(pb.DESCRIPTOR.services_by_name["Cluster"])
        service = Service(address, methods, Files(str(cert), str(key), str(ca)))
        [resource] = (await service.Resources(pb.ResourcesRequest(), timeout=60)).resources
        service.close()
        return len(resource.plural)

    def fetch_in_thread(*args: Any) -> Awaitable[int]:
        return asyncio.to_thread(run_blocking, fetch(*args))

    assert await fetch_in_thread(server.address, trusted.cert, trusted.key, trusted.ca) == LARGE_BYTES
    assert (
        await fetch_in_thread(server.address.replace("127.0.0.1", "localhost"), trusted.cert, trusted.key, trusted.ca)
        == LARGE_BYTES
    )
    with pytest.raises(CallFailed, match="certificate verify failed"):
        await fetch_in_thread(server.address, trusted.cert, trusted.key, other.ca)
    with pytest.raises(CallFailed, match="ostname mismatch"):
        await fetch_in_thread(
            wrong_host.address.replace("127.0.0.1", "localhost"), trusted.cert, trusted.key, trusted.ca
        )
    with pytest.raises(CallFailed):
        await fetch_in_thread(server.address, other.cert, other.key, trusted.ca)
    await wrong_host.stop()


def test_a_blocking_client_does_not_load_ssl(authority: Any) -> None:
    tls = authority.issue("admin")
    program = (
        "import sys; from pathlib import Path; from knarr.control.client import Client; from knarr.rpc.tls import TLS;"
        "Client('127.0.0.1:1', TLS(*map(Path, sys.argv[1:])), blocking=True); sys.exit('ssl' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program, tls.cert, tls.key, tls.ca], timeout=60, check=True)


async def test_the_connect_timeout_covers_the_tls_handshake(authority: Any) -> None:
    """The kernel accepts connections for a paused server, which then never responds."""
    tls = authority.issue("admin")
    files = Files(str(tls.cert), str(tls.key), str(tls.ca))
    methods = methods_of(pb.DESCRIPTOR.services_by_name["Cluster"])

    async def fetch(port: int) -> None:
        with Service(f"127.0.0.1:{port}", methods, files, connect_timeout_s=0.1) as service:
            await service.Resources(pb.ResourcesRequest())

    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(CallFailed, match="timed out") as caught:
        await asyncio.wait_for(asyncio.to_thread(run_blocking, fetch(silent.getsockname()[1])), 20)
    assert caught.value.is_unsent
