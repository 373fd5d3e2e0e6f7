"""The gRPC server that all services share, including its lazily loaded reflection service."""

import asyncio
import socket
import ssl
import subprocess
import sys
from contextlib import aclosing, closing, suppress
from pathlib import Path

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc
from support.waiting import until_async

from knarr.installation.release import release
from knarr.rpc.http2 import connection
from knarr.rpc.serving import AddressInUse, new_server, open_channel, running
from knarr.rpc.tls import TLS


@pytest.mark.slow
async def test_reflection_lists_the_services(tmp_path: Path) -> None:
    address = f"unix://{tmp_path}/s"
    async with running(new_server(), [address], services=["x.Y"]), open_channel(address) as channel:
        call = reflection_pb2_grpc.ServerReflectionStub(channel).ServerReflectionInfo()
        await call.write(reflection_pb2.ServerReflectionRequest(list_services=""))
        async with aclosing(aiter(call)) as responses:
            names = {service.name for service in (await anext(responses)).list_services_response.service}
    assert {"x.Y", "grpc.health.v1.Health", "grpc.reflection.v1alpha.ServerReflection"} <= names


def test_a_client_loads_neither_health_nor_reflection() -> None:
    program = "import sys, knarr.rpc.serving; print([name for name in sys.modules if name.startswith('grpc_')])"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert "grpc_health.v1" not in loaded
    assert "grpc_reflection.v1alpha" not in loaded


async def test_a_stale_socket_is_taken_over_and_a_live_one_is_not(tmp_path: Path) -> None:
    address = f"unix://{tmp_path}/s"
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(tmp_path / "s"))
    async with running(new_server(), [address]):
        with pytest.raises(AddressInUse, match=f"cannot listen on {address}"):
            async with running(new_server(), [address]):
                pass
        async with open_channel(address) as channel:
            await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())
    assert not (tmp_path / "s").exists()


async def test_a_file_that_is_not_a_socket_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "s").write_text("mine")
    with pytest.raises(AddressInUse):
        async with running(new_server(), [f"unix://{tmp_path}/s"]):
            pass
    assert (tmp_path / "s").read_text() == "mine"


LONG_BACKOFF = [("grpc.initial_reconnect_backoff_ms", 600_000), ("grpc.max_reconnect_backoff_ms", 600_000)]


async def test_without_backoff_a_call_reaches_a_server_that_has_just_started(tmp_path: Path) -> None:
    address = f"unix://{tmp_path}/s"
    request = health_pb2.HealthCheckRequest()
    async with (
        open_channel(address, options=LONG_BACKOFF) as with_backoff,
        open_channel(address, options=LONG_BACKOFF, backoff=False) as without_backoff,
    ):
        stale, current = (health_pb2_grpc.HealthStub(channel).Check for channel in (with_backoff, without_backoff))
        for check in (stale, *[current] * 20):
            with pytest.raises(grpc.RpcError, match="failed to connect"):
                await check(request)
        assert len(without_backoff._calls) == 1  # the replaced channels are not kept
        async with running(new_server(), [address]):
            assert (await current(request)).status == health_pb2.HealthCheckResponse.SERVING
            with pytest.raises(grpc.RpcError, match="failed to connect"):
                await stale(request)


async def test_a_call_survives_the_replacement_of_its_channel(tmp_path: Path) -> None:
    address = f"unix://{tmp_path}/s"
    request = health_pb2.HealthCheckRequest()
    async with open_channel(address, backoff=False) as channel:
        check = health_pb2_grpc.HealthStub(channel).Check
        waiting = check(request, wait_for_ready=True)
        for _ in range(3):
            with pytest.raises(grpc.RpcError):
                await check(request)
        async with running(new_server(), [address]):
            assert (await waiting).status == health_pb2.HealthCheckResponse.SERVING


async def test_a_slow_server_is_waited_for(tmp_path: Path) -> None:
    connected = asyncio.Event()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Accept the connection but delay serving it, as on a busy host."""
        await asyncio.sleep(0.5)
        server_reader, server_writer = await asyncio.open_unix_connection(str(tmp_path / "s"))
        connected.set()
        with suppress(OSError), closing(server_writer):
            await asyncio.gather(relay(reader, server_writer), relay(server_reader, writer))

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
        writer.close()

    # Since Python 3.12, "async with" on a server also waits for its connections to close.
    with closing(await asyncio.start_unix_server(accept, str(tmp_path / "slow"))):
        async with (
            running(new_server(), [f"unix://{tmp_path}/s"], services=["x.Y"]),
            open_channel(f"unix://{tmp_path}/slow") as channel,
        ):
            check = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())
            assert (await check).status == health_pb2.HealthCheckResponse.SERVING
    assert connected.is_set()


@pytest.mark.slow
@pytest.mark.parametrize(
    "module", ["raftstore", "cri_runtime", "knarr.cri_runtime.registry", "control apiserver", "proxy"]
)
def test_every_service_reports_its_version(module: str) -> None:
    result = subprocess.run([sys.executable, "-m", *module.split(), "--version"], capture_output=True, text=True)
    assert (result.returncode, result.stdout) == (0, f"knarr {release()}\n")


def test_a_server_on_a_unix_socket_is_pinged_at_most_every_five_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Go servers close the connection after the third ping that arrives sooner."""
    monkeypatch.setattr("grpc.aio.insecure_channel", lambda target, options: dict(options))
    assert open_channel("unix:///run/runtime.sock")["grpc.keepalive_time_ms"] > 300_000


async def test_a_stopping_server_does_not_wait_for_an_idle_tls_client(tmp_path: Path) -> None:
    """An idle grpcio client does not respond to close_notify."""
    recipe = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a.test -keyout a.key -out a.crt"
    await asyncio.to_thread(subprocess.run, recipe.split(), cwd=tmp_path, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_cert_chain(tmp_path / "a.crt", tmp_path / "a.key")
    client_context.check_hostname = False
    client_context.verify_mode = ssl.CERT_NONE
    server = new_server()
    port = server.add_secure_port("127.0.0.1:0", context)
    await server.start()
    with await asyncio.to_thread(client_context.wrap_socket, socket.create_connection(("127.0.0.1", port))):
        await until_async(lambda: server.connections)
        async with asyncio.timeout(connection.CLOSE_TIMEOUT_S - 2):
            await server.stop(60)


async def test_a_call_on_a_closed_channel_does_not_reach_grpcio(monkeypatch: pytest.MonkeyPatch) -> None:
    """grpcio would look up the method in freed memory, which only sometimes crashes."""
    async with open_channel("unix:///nonexistent", backoff=False) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
    monkeypatch.setattr(channel._channel, "unary_unary", lambda *_, **__: pytest.fail("the closed channel was used"))
    with pytest.raises(grpc.aio.UsageError, match="closed"):
        stub.Check(health_pb2.HealthCheckRequest())


@pytest.mark.parametrize(("tokens", "mode"), [(False, ssl.CERT_REQUIRED), (True, ssl.CERT_OPTIONAL)])
def test_a_client_needs_a_certificate_unless_the_server_accepts_tokens(tmp_path: Path, tokens: bool, mode) -> None:
    recipe = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a.test -keyout a.key -out a.crt"
    subprocess.run(recipe.split(), cwd=tmp_path, check=True, capture_output=True)
    tls = TLS(tmp_path / "a.crt", tmp_path / "a.key", tmp_path / "a.crt", tokens=tokens)
    assert tls.server_credentials().verify_mode == mode
