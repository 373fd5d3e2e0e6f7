"""Plans from manifests; knarr's HTTP server, nginx and Traefik on loopback; clients that send exact bytes."""

import asyncio
import contextlib
import json
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import hpack
import pytest

from knarr.control.api.gateway import names
from knarr.control.api.networking import ingress_annotations
from knarr.control.api.networking.ingress import CONTROLLER
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass
from knarr.proxy.ingress.client import ClientConnection
from knarr.proxy.ingress.gateways import add_gateways
from knarr.proxy.ingress.ingresses import add_ingresses
from knarr.proxy.ingress.plan import Planner
from knarr.proxy.ingress.state import Listener, ServerState
from knarr.rpc.http2 import frames
from support.gateway_api import Objects, service
from support.reservations import free_port
from support.waiting import until

SEARCH_PATH = f"{os.environ['PATH']}:/usr/sbin:{Path(__file__).parents[2] / '.venv/tools/bin'}"


def ingress(annotations: dict[str, str], path: str = "/private") -> Ingress:
    prefixed = {ingress_annotations.NGINX + key: value for key, value in annotations.items()}
    obj = Ingress(metadata={"name": path.strip("/") or "root", "namespace": "default", "annotations": prefixed})
    obj.metadata.generation = 1
    obj.spec.ingressClassName = "knarr"
    obj.spec.rules.add().ingressRuleValue.http.paths.add(path=path, pathType="Prefix").backend.service.name = "web"
    return obj


class Directory:
    silent = host_addresses = ()

    def service(self, key: str) -> Service | None:
        metadata = {"name": "ingress", "namespace": "kube-system"}
        return Service(metadata=metadata, spec={"ports": [{"port": 80}]}) if "ingress" in key else None


def ingress_plan(ingresses: list[Ingress], secrets: Any = None) -> Any:
    """The plan for Ingresses of the class ``knarr``."""
    planner = Planner(Directory())
    add_ingresses(planner, ingresses, {"knarr": IngressClass(spec={"controller": CONTROLLER})}, secrets or {})
    return planner.result()


class GatewayCluster(Objects):
    """Also a ``plan.Directory``. It has the Services a to e, and that of the first manifest, which is a Gateway."""

    silent = host_addresses = ()

    def __init__(self, *manifests: Any) -> None:
        super().__init__(*manifests, *(service(name) for name in ("web", *"abcde")))
        owner = {"uid": "uid-1", "controller": True}
        metadata = {"namespace": "default", "name": "main-knarr", "labels": {names.MANAGER_LABEL: names.MANAGER}}
        self.own = Service(metadata={**metadata, "ownerReferences": [owner]}, spec={"clusterIP": "127.0.0.1"})
        self.own.spec.ports.add(name="http", port=80)

    def service(self, key: str) -> Any:
        return self.own if key == "default/main-knarr" else self.get("services", key)

    def slices(self, key: str) -> list[Any]:
        return []

    def endpoints(self, key: str) -> None:
        return None

    def plan(self) -> Any:
        planner = Planner(self)
        add_gateways(planner, self)
        return planner.result()


@contextlib.asynccontextmanager
async def knarr_proxy(plan: Any, backend: int) -> AsyncIterator[int]:
    """Serve the first router of a plan, with the port ``backend`` as the endpoint of every target."""
    for target in plan["targets"].values():
        target["backends"] = [["127.0.0.1", backend]]
    state = ServerState()
    listener = Listener(next(iter(plan["routers"])))
    state.follow(plan)
    loop = asyncio.get_running_loop()
    async with await loop.create_server(lambda: ClientConnection(state, listener), "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]
        await state.drain(0)


@contextlib.contextmanager
def _run(program: str, port: int, *arguments: str) -> Iterator[int]:
    path = shutil.which(program, path=SEARCH_PATH) or pytest.skip(f"needs {program}")
    with subprocess.Popen([path, *arguments], stdout=subprocess.DEVNULL) as process:
        try:
            until(lambda: socket.create_connection(("127.0.0.1", port)), program, retry_on=OSError).close()
            yield port
        finally:
            process.kill()


@contextlib.contextmanager
def nginx(server: str) -> Iterator[int]:
    """Run nginx with these directives of a ``server`` block."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        temporary = "".join(f"{kind}_temp_path {directory};" for kind in kinds)
        config = Path(directory, "nginx.conf")
        config.write_text(
            f"daemon off; master_process off; user root; pid {directory}/pid; error_log /dev/null; events {{}}"
            f"http {{ access_log off; {temporary} server {{ listen 127.0.0.1:{port}; {server} }} }}"
        )
        with _run("nginx", port, "-e", "/dev/null", "-c", str(config)):
            yield port


@contextlib.contextmanager
def traefik(backend: int) -> Iterator[int]:
    """Run Traefik with one route to ``backend``. It responds with 404 until it has read that."""
    port = free_port()
    servers = [{"url": f"http://127.0.0.1:{backend}"}]
    routers = {"all": {"rule": "PathPrefix(`/`)", "service": "web"}}
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as config:
        json.dump({"http": {"routers": routers, "services": {"web": {"loadBalancer": {"servers": servers}}}}}, config)
        config.flush()
        flags = (f"--entrypoints.web.address=127.0.0.1:{port}", f"--providers.file.filename={config.name}")
        with _run("traefik", port, "--global.checkNewVersion=false", *flags):
            yield port


@contextlib.asynccontextmanager
async def raw_backend(response: bytes = b"", port: int = 0) -> AsyncIterator[int]:
    """A backend that sends ``response``, by default one with the head of the request as its body."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            head = await reader.readuntil(b"\r\n\r\n")
            echo = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b" % (len(head), head)
            writer.write(response or echo)
            writer.write_eof()
            await reader.read()  # closing with an unread body would reset the connection

    async with await asyncio.start_server(respond, "127.0.0.1", port) as server:
        yield server.sockets[0].getsockname()[1]


async def talk(port: int, request: bytes) -> bytes:
    """Send a request that ends its connection, and return the response."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(request)
        return await reader.read()


async def get_http1(port: int, target: bytes, host: bytes = b"a.test", headers: Any = ()) -> tuple[int, bytes]:
    """The status and the body of a response that is not chunked."""
    lines = b"".join(b"%b: %b\r\n" % pair for pair in [(b"Host", host), (b"Connection", b"close"), *headers])
    response = await talk(port, b"GET %b HTTP/1.1\r\n%b\r\n" % (target, lines))
    return int(response[9:12]), response.partition(b"\r\n\r\n")[2]


async def get_http2(port: int, target: bytes, host: bytes = b"a.test", headers: Any = ()) -> tuple[int, bytes]:
    """As ``get_http1``. A reset stream counts as status 400."""
    fields = [(b":method", b"GET"), (b":scheme", b"http"), (b":path", target), (b":authority", host)]
    block = hpack.Encoder().encode([*fields, *((name.lower(), value) for name, value in headers)], huffman=False)
    request = frames.frame(frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 1, block)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    status = 0
    body = b""
    with contextlib.closing(writer):
        writer.write(frames.PREFACE + frames.settings_frame({}) + request)
        while True:
            upper, lower, kind, flags, _ = frames.HEAD.unpack(await reader.readexactly(9))
            payload = await reader.readexactly(upper << 8 | lower)
            if kind == frames.RST_STREAM:
                return 400, b""
            status = int(hpack.Decoder().decode(payload, raw=True)[0][1]) if kind == frames.HEADERS else status
            body += payload if kind == frames.DATA else b""
            if kind in (frames.HEADERS, frames.DATA) and flags & frames.END_STREAM:
                return status, body
