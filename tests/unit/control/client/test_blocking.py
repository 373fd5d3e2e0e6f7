"""The client without an event loop goes through what the other one goes through, and tells the same."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Coroutine
from pathlib import Path
from typing import Any, TypeVar

import pytest

from control.api.errors import not_found
from control.api.kinds import by_name
from control.apiserver.rpc.grpc_errors import abort
from control.client import Client, errors
from knarr.rpc.blocking_client import CallFailed, Service, methods_of, run_blocking
from knarr.rpc.lite_tls import Files
from knarr.rpc.serving import TLS, new_server
from protos.k8s.core_v1_pb2 import Pod
from protos.knarr import cluster_pb2 as pb
from protos.knarr.cluster_pb2_grpc import ClusterServicer, add_ClusterServicer_to_server

T = TypeVar("T")

LARGE_BYTES = 5 << 20


class Cluster(ClusterServicer):
    """Knows who is connected, and no pods."""

    async def Version(self, request: pb.VersionRequest, context: Any) -> pb.VersionResponse:
        """The client's address, which is its connection's."""
        return pb.VersionResponse(version=context.peer())

    async def Resources(self, request: pb.ResourcesRequest, context: Any) -> pb.ResourcesResponse:
        """More than gRPC usually allows in a message."""
        return pb.ResourcesResponse(resources=[pb.Resource(plural="x" * LARGE_BYTES)])

    async def Get(self, request: pb.GetRequest, context: Any) -> None:
        """Nothing: refused in Kubernetes' words, or too late."""
        if request.name == "late":
            await asyncio.Event().wait()
        await abort(context, not_found(by_name("pods"), request.name))


class Server:
    """Serves at one address, again and again."""

    def __init__(self, tls: TLS) -> None:
        self._tls, self.address = tls, "127.0.0.1:0"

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


def wait_for(blocking: bool, call: Coroutine[Any, Any, T]) -> Awaitable[T]:
    """The outcome of a client's call; a blocking one must not stop the server, which is in our loop."""
    return asyncio.to_thread(run_blocking, call) if blocking else call


async def test_calls_share_a_connection_until_the_server_starts_again(
    server: Server, authority: Any, blocking: bool
) -> None:
    client, seen = Client(server.address, authority.issue("admin"), blocking=blocking), []
    for _ in range(2):
        for _ in range(2):
            seen.append((await wait_for(blocking, client.version())).version)
        await server.stop()
        await server.start()
    await client.aclose()
    assert seen[0] == seen[1] != seen[2] == seen[3]


async def test_answers_may_be_large_negative_and_late(server: Server, authority: Any, blocking: bool) -> None:
    client = Client(server.address, authority.issue("admin"), timeout_s=5, blocking=blocking)
    [resource] = await wait_for(blocking, client.resources())
    assert len(resource.plural) == LARGE_BYTES
    with pytest.raises(errors.NotFound, match='pods "a" not found') as refused:
        await wait_for(blocking, client.get(Pod, "a"))
    assert refused.value.details.name == "a"
    await client.aclose()
    client = Client(server.address, authority.issue("admin"), timeout_s=0.1, blocking=blocking)
    with pytest.raises(errors.Timeout, match="did not respond in time"):
        await wait_for(blocking, client.get(Pod, "late"))
    await client.aclose()


async def test_a_connection_fails_unless_both_sides_trust_each_other(
    server: Server, authority: Any, tmp_path: Path, blocking: bool
) -> None:
    ours, other = authority.issue("admin"), type(authority)(tmp_path).issue("mallory")
    messages = {
        TLS(ours.cert, ours.key, other.ca): "SSL",
        TLS(other.cert, other.key, ours.ca): "rejected the client certificate" if blocking else "cannot be reached",
    }
    for tls, why in messages.items():
        client = Client(server.address, tls, blocking=blocking)
        with pytest.raises(errors.Unavailable, match=why):
            await wait_for(blocking, client.version())
        await client.aclose()


def test_a_certificate_that_cannot_be_used_is_named(authority: Any, tmp_path: Path) -> None:
    ours, garbage = authority.issue("admin"), tmp_path / "garbage"
    garbage.write_text("no certificate")
    for tls in (
        TLS(garbage, ours.key, ours.ca),
        TLS(ours.cert, ours.key, garbage),
        TLS(ours.cert, tmp_path / "no", ours.ca),
    ):
        with pytest.raises(OSError, match=str(tmp_path)):
            Client("127.0.0.1:1", tls, blocking=True)


async def test_tls_without_the_module_ssl_trusts_no_more(server: Server, authority: Any, tmp_path: Path) -> None:
    ours, other = authority.issue("admin"), type(authority)(tmp_path).issue("mallory")
    elsewhere = Server(authority.issue("stranger", host="elsewhere"))
    await elsewhere.start()

    async def ask(address: str, cert: Path, key: Path, ca: Path) -> int:
        methods = methods_of(pb.DESCRIPTOR.services_by_name["Cluster"])
        service = Service(address, methods, Files(str(cert), str(key), str(ca)))
        [resource] = (await service.Resources(pb.ResourcesRequest(), timeout=5)).resources
        service.close()
        return len(resource.plural)

    def asked(*how: Any) -> Awaitable[int]:
        return asyncio.to_thread(run_blocking, ask(*how))

    assert await asked(server.address, ours.cert, ours.key, ours.ca) == LARGE_BYTES
    assert await asked(server.address.replace("127.0.0.1", "localhost"), ours.cert, ours.key, ours.ca) == LARGE_BYTES
    with pytest.raises(CallFailed, match="certificate verify failed"):
        await asked(server.address, ours.cert, ours.key, other.ca)
    with pytest.raises(CallFailed, match="ostname mismatch"):
        await asked(elsewhere.address.replace("127.0.0.1", "localhost"), ours.cert, ours.key, ours.ca)
    with pytest.raises(CallFailed):
        await asked(server.address, other.cert, other.key, ours.ca)
    await elsewhere.stop()
