"""Private network namespaces, with a proxy process and sockets in them.

A test gets a namespace of its own, unless it uses ``serve``, which shares one with the other tests of its file.
"""

import asyncio
import contextlib
import ctypes
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio
import yaml
from grpc_health.v1 import health_pb2, health_pb2_grpc
from support.abilities import require_root
from support.pod_servers import VIP
from support.waiting import until_async

from knarr.protos.knarr import proxy_pb2, proxy_pb2_grpc
from knarr.rpc.serving import open_channel

CLONE_NEWNET = 0x40000000
PODS = "10.244.0.0/24"
BACKLOG = 1024
"""With asyncio's default of 100, a burst of connections loses SYNs, and the proxy may give up on a backend."""


class Namespace:
    """A new network namespace, entered by one thread.

    Sockets and processes that the thread creates belong to the namespace, and keep it alive.
    """

    def __init__(self) -> None:
        require_root()
        self._thread = ThreadPoolExecutor(1, initializer=self._enter)
        self.run("ip", "link", "set", "lo", "up")
        self.run("ip", "route", "add", "local", PODS, "dev", "lo")

    @staticmethod
    def _enter() -> None:
        libc = ctypes.CDLL(None, use_errno=True)
        if libc.unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "unshare")

    def call(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call in the namespace."""
        return self._thread.submit(function, *args, **kwargs).result()

    def run(self, *command: str) -> str:
        """Run a program in the namespace and return its output."""
        result = self.call(subprocess.run, command, check=True, capture_output=True, text=True)
        return str(result.stdout)

    def connect_to(self, other: Namespace, device: str, address: str) -> None:
        """Connect ``device`` by a veth pair to ``eth0`` of ``other``, which gets ``address`` and hosts no pods."""
        netns = f"/proc/{os.getpid()}/task/{other.call(threading.get_native_id)}/ns/net"
        self.run("ip", "link", "add", device, "up", "type", "veth", "peer", "name", "eth0", "netns", netns)
        other.run("ip", "route", "flush", "table", "local", PODS)
        other.run("ip", "address", "add", address, "dev", "eth0")
        other.run("ip", "link", "set", "eth0", "up")

    def new_socket(self) -> socket.socket:
        """A non-blocking TCP socket of the namespace."""
        sock = self.call(socket.socket)
        sock.setblocking(False)
        return sock

    def datagram_socket(self, address: str = "", port: int = 0) -> socket.socket:
        """A UDP socket of the namespace, bound when an address is given; operations time out after 10 s."""
        sock: socket.socket = self.call(socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
        sock.settimeout(10)
        if address:
            sock.bind((address, port))
        return sock

    def listen(self, address: str, port: int) -> socket.socket:
        """A listening TCP socket of the namespace."""
        sock = self.new_socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((address, port))
        sock.listen(BACKLOG)
        return sock

    async def connect(
        self, address: str, port: int, source: str = ""
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """A connected stream."""
        sock = self.new_socket()
        if source:
            sock.bind((source, 0))
        try:
            await asyncio.get_running_loop().sock_connect(sock, (address, port))
        except BaseException:
            sock.close()
            raise
        return await asyncio.open_connection(sock=sock, limit=1 << 20)

    async def ask(self, address: str, port: int, request: bytes = b"", source: str = "") -> bytes:
        """Send ``request``, half-close the connection, and return the whole response."""
        reader, writer = await self.connect(address, port, source)
        try:
            writer.write(request)
            try:
                writer.write_eof()
            except OSError as err:  # ENOTCONN: the connection was reset before the first write
                raise ConnectionResetError("reset") from err
            return await reader.read()
        finally:
            writer.close()

    def close(self) -> None:
        """Stop the thread."""
        self._thread.shutdown()


@pytest.fixture
def ns(request: pytest.FixtureRequest) -> Iterator[Namespace]:
    """A network namespace with lo up, and every address of 10.244.0.0/24 local, for pods."""
    if "shared_proxy" in request.fixturenames:
        yield request.getfixturevalue("shared_proxy").ns
        return
    with contextlib.closing(Namespace()) as namespace:
        yield namespace


@pytest.fixture
async def pods(ns: Namespace) -> AsyncIterator[Callable[..., Awaitable[asyncio.Server]]]:
    """Start a backend: ``await pods("10.244.0.2", handler)``; the handler gets a reader and a writer."""
    servers = []

    async def start(address: str, handler: Callable[..., Awaitable[None]], port: int = 8080) -> asyncio.Server:
        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.suppress(ConnectionError):
                await handler(reader, writer)
            writer.close()

        server = await asyncio.start_server(handle, sock=ns.listen(address, port), limit=1 << 20, backlog=BACKLOG)
        servers.append(server)
        return server

    yield start
    for server in servers:
        server.close()


class ProxyProcess:
    """``python -m knarr.proxy`` in a namespace: with ``--services FILE`` unless the flags name a ``--server``."""

    def __init__(self, ns: Namespace, directory: Path, *flags: str) -> None:
        self.ns = ns
        self.directory = directory
        self.file = directory / "services.yaml"
        self.window = f"unix://{directory}/proxy.sock"
        source = () if "--server" in flags else ("--services", str(self.file))
        command = (sys.executable, "-m", "knarr.proxy", *source, "--listen", self.window, *flags)
        self.log = (directory / "log").open("ab")
        self.process: subprocess.Popen[bytes] = ns.call(subprocess.Popen, command, stderr=self.log)

    async def ready(self) -> None:
        """Wait for health."""
        try:
            async with open_channel(self.window) as channel:
                stub = health_pb2_grpc.HealthStub(channel)
                watch = stub.Watch(health_pb2.HealthCheckRequest(), wait_for_ready=True, timeout=60)
                async for response in watch:
                    if response.status == health_pb2.HealthCheckResponse.SERVING:
                        watch.cancel()
                        return
        except grpc.aio.AioRpcError as err:
            raise AssertionError(f"the proxy is not ready: {err.details()}; its output: {self.output()}") from err

    async def listeners(self) -> list[proxy_pb2.Listener]:
        """ListListeners."""
        async with open_channel(self.window) as channel:
            stub = proxy_pb2_grpc.ProxyStub(channel)
            return list((await stub.ListListeners(proxy_pb2.ListListenersRequest(), timeout=10)).listeners)

    def rewrite(self, *objects: dict[str, Any]) -> None:
        """Replace the file as an editor does."""
        new = self.directory / "new.yaml"
        new.write_text(yaml.safe_dump_all(objects))
        new.replace(self.file)

    def terminate(self) -> None:
        """SIGTERM."""
        self.process.send_signal(signal.SIGTERM)

    async def wait(self) -> int:
        """Its exit code."""
        return await asyncio.to_thread(self.process.wait, 30)

    def output(self) -> str:
        """Its log."""
        return (self.directory / "log").read_text()

    async def aclose(self) -> None:
        """Stop it, if it still runs."""
        if self.process.poll() is None:
            self.process.terminate()
            await self.wait()
        self.log.close()


@pytest.fixture
async def start_proxy(ns: Namespace) -> AsyncIterator[Callable[..., Awaitable[ProxyProcess]]]:
    """Start a proxy on these objects: ``await start_proxy(service(...), slices(...), flags=[...])``."""
    with tempfile.TemporaryDirectory(prefix="knarr-proxy-") as directory, contextlib.ExitStack():
        started: list[ProxyProcess] = []

        async def start(*objects: dict[str, Any], flags: tuple[str, ...] = (), wait: bool = True) -> ProxyProcess:
            proxy_dir = Path(directory) / str(len(started))
            proxy_dir.mkdir()
            (proxy_dir / "services.yaml").write_text(yaml.safe_dump_all(objects))
            proxy = ProxyProcess(ns, proxy_dir, "--drain-seconds", "1", *flags)
            started.append(proxy)
            if wait:
                await proxy.ready()
            return proxy

        yield start
        for proxy in started:
            await proxy.aclose()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_proxy() -> AsyncIterator[ProxyProcess]:
    """A proxy without services, in its own namespace."""
    with tempfile.TemporaryDirectory(prefix="knarr-proxy-") as directory, contextlib.closing(Namespace()) as ns:
        Path(directory, "services.yaml").touch()
        async with contextlib.aclosing(ProxyProcess(ns, Path(directory), "--drain-seconds", "1")) as proxy:
            await proxy.ready()
            yield proxy


@pytest.fixture
async def serve(shared_proxy: ProxyProcess) -> AsyncIterator[Callable[..., Awaitable[ProxyProcess]]]:
    """Like ``start_proxy``, but with the proxy that the file's tests share. Its listeners are new in each test.

    Earlier load may have started more worker processes, so it does not suit a test of how connections are spread.
    """

    async def apply(*objects: dict[str, Any]) -> ProxyProcess:
        names = {obj["metadata"]["name"] for obj in objects if obj["kind"] == "Service"}

        async def is_applied() -> bool:
            return {listener.service for listener in await shared_proxy.listeners()} == names

        shared_proxy.rewrite(*objects)
        await until_async(is_applied)
        return shared_proxy

    yield apply
    await apply()


def make_service(name: str = "web", **spec: Any) -> dict[str, Any]:
    """A Service manifest on VIP:80 to port 8080."""
    defaults = {"clusterIP": VIP, "ports": [{"port": 80, "targetPort": 8080}]}
    annotations = spec.pop("annotations", {})
    status = spec.pop("status", {})
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "annotations": annotations},
        "spec": {**defaults, **spec},
        "status": status,
    }


def make_slice(*addresses: str, name: str = "web", port: int = 8080, **conditions: bool) -> dict[str, Any]:
    """The EndpointSlice of ``addresses``."""
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [address], "conditions": conditions} for address in addresses],
        "ports": [{"port": port}],
    }


@pytest.fixture
def service() -> Callable[..., dict[str, Any]]:
    """See make_service."""
    return make_service


@pytest.fixture
def slices() -> Callable[..., dict[str, Any]]:
    """See make_slice."""
    return make_slice
