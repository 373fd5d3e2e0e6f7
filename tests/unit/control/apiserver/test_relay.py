"""Logs, exec and port-forward, relayed in both directions to the pod's node over mutual TLS."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import grpc
import pytest
from support import reservations

from knarr.control.api.codec import from_json
from knarr.control.client import Client, errors
from knarr.control.client.http.login import Login
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.metrics_v1beta1_pb2 import NodeMetrics, PodMetrics
from knarr.protos.knarr import node_pb2, node_pb2_grpc
from knarr.protos.knarr import stream_pb2 as stream
from knarr.rpc.serving import new_server
from knarr.streams.spdy.codec import Data, Spdy
from knarr.streams.spdy.forwarding import TUNNEL

pytestmark = pytest.mark.slow


class Kubelet(node_pb2_grpc.NodeServicer):
    """A fake kubelet whose containers echo their input."""

    async def Log(self, request: stream.LogRequest, context: Any) -> AsyncIterator[stream.LogChunk]:
        if request.target.container == "quiet":
            await context.abort(grpc.StatusCode.NOT_FOUND, "no log of container quiet yet")
        for index in range(3):
            yield stream.LogChunk(data=f"{request.target.container} {index}\n".encode())
        if request.follow:
            await asyncio.Event().wait()

    async def Exec(self, requests: Any, context: Any) -> AsyncIterator[stream.StreamResponse]:
        async for request in requests:
            which = request.WhichOneof("message")
            if which == "start":
                yield stream.StreamResponse(stdout=" ".join(request.start.command).encode())
            elif which == "stdin":
                yield stream.StreamResponse(stdout=request.stdin.upper())
            elif which == "stdin_closed":
                yield stream.StreamResponse(exit=stream.Exit(code=3))
                return

    async def PortForward(self, requests: Any, context: Any) -> AsyncIterator[stream.PortForwardResponse]:
        async for request in requests:
            if request.start.port == 1:
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "connection refused")
            if request.WhichOneof("message") == "data":
                yield stream.PortForwardResponse(data=request.data[::-1])

    async def Stats(self, request: node_pb2.StatsRequest, context: Any) -> node_pb2.StatsResponse:
        used = node_pb2.Usage(cpu_nano_cores=250_000_000, memory_working_set_bytes=64 << 20, timestamp_ns=7 * 10**9)
        containers = [node_pb2.ContainerStats(name="c", usage=used)]
        pods = [node_pb2.PodStats(namespace="default", name="web", containers=containers)]
        return node_pb2.StatsResponse(node=used, pods=pods)


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
def cluster(served: tuple[Client, Any]) -> Client:
    """A cluster with a kubelet on node n1, and pod web on it."""
    return served[0]


@pytest.fixture
async def served(store: Any, authority: Any, make_server: Any, free_port: int) -> AsyncIterator[tuple[Client, Any]]:
    """The client of that cluster, and its apiserver."""
    kubelet = new_server()
    node_pb2_grpc.add_NodeServicer_to_server(Kubelet(), kubelet)
    tls = authority.issue("system:node:n1", "system:nodes")
    port = kubelet.add_secure_port("127.0.0.1:0", tls.server_credentials())
    await kubelet.start()
    admin = authority.issue("kube-apiserver", "system:masters")
    server = make_server(store.url, None, admin, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    async with Client(server.address) as client:
        node = core.Node()
        node.metadata.name = "n1"
        node.status.addresses.add(type="InternalIP", address="127.0.0.1")
        node.status.daemonEndpoints.kubeletEndpoint.Port = port
        await client.create(node)
        await client.update_status(node)
        for name in ("web", "pending"):
            await client.create(
                from_json(
                    {
                        "apiVersion": "v1",
                        "kind": "Pod",
                        "metadata": {"name": name, "namespace": "default"},
                        "spec": {"containers": [{"name": "c", "image": "i"}, {"name": "quiet", "image": "i"}]},
                    }
                )
            )
        await client.bind("default", "web", "n1")
        yield client, server
    await server.stop()
    await kubelet.stop(None)


def target(pod: str = "web", container: str = "") -> stream.ContainerRef:
    return stream.ContainerRef(namespace="default", pod=pod, container=container)


async def test_logs_of_the_first_container_stream_through(cluster: Client) -> None:
    chunks = [chunk.data async for chunk in cluster.log(stream.LogRequest(target=target()))]
    assert chunks == [b"c 0\n", b"c 1\n", b"c 2\n"]


async def test_usage_is_measured_when_it_is_read(cluster: Client, free_port: int) -> None:
    (pod,) = (await cluster.list(PodMetrics, "default")).items
    assert (pod.metadata.name, pod.containers[0].usage["cpu"].string) == ("web", "250m")
    assert (await cluster.get(NodeMetrics, "n1")).usage["memory"].string == "64Mi"
    with pytest.raises(errors.NotFound):
        await cluster.get(PodMetrics, "pending", "default")
    with pytest.raises(errors.MethodNotAllowed, match="support only get and list"):
        await cluster.create(pod)
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:
        async with http.get("/apis/metrics.k8s.io/v1beta1/pods?labelSelector=app%3Dother") as response:
            assert (await response.json())["items"] == []
        async with http.get("/apis/metrics.k8s.io/v1beta1/namespaces/default/pods/web") as response:
            assert (await response.json())["timestamp"] == "1970-01-01T00:00:07Z"


async def test_an_unreachable_target_is_reported(cluster: Client) -> None:
    async def fail(request: stream.LogRequest) -> None:
        async for _ in cluster.log(request):
            pass

    with pytest.raises(errors.BadRequest, match="container x is not valid for pod web: choose one of c, quiet"):
        await fail(stream.LogRequest(target=target(container="x")))
    with pytest.raises(errors.BadRequest, match="not on a node yet"):
        await fail(stream.LogRequest(target=target("pending")))
    with pytest.raises(errors.NotFound, match='pods "gone" not found'):
        await fail(stream.LogRequest(target=target("gone")))
    with pytest.raises(errors.NotFound, match="pod default/web on node n1: no log of container quiet yet"):
        await fail(stream.LogRequest(target=target(container="quiet")))
    node = await cluster.get(core.Node, "n1")
    node.status.daemonEndpoints.kubeletEndpoint.Port = 1
    await cluster.update_status(node)
    with pytest.raises(errors.Unavailable, match="the kubelet is not responding"):
        await fail(stream.LogRequest(target=target()))


async def test_exec_carries_both_directions_and_the_exit_code(cluster: Client) -> None:
    call = cluster.exec()
    await call.write(stream.ExecRequest(start=stream.ExecStart(target=target(), command=["echo", "hi"])))
    assert (await call.read()).stdout == b"echo hi"
    await call.write(stream.ExecRequest(stdin=b"abc"))
    assert (await call.read()).stdout == b"ABC"
    await call.write(stream.ExecRequest(stdin_closed=True))
    assert (await call.read()).exit.code == 3
    assert await call.read() is grpc.aio.EOF


async def test_a_stream_must_begin_with_a_start_message(cluster: Client) -> None:
    call = cluster.exec()
    await call.write(stream.ExecRequest(stdin=b"abc"))
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call.read()
        await call.read()
    assert isinstance(cluster.api_error(caught.value), errors.BadRequest)


async def test_a_stream_reports_that_its_server_is_shutting_down(served: tuple[Client, Any], free_port: int) -> None:
    client, server = served
    http = await asyncio.open_connection("127.0.0.1", free_port)
    http[1].write(b"GET /api/v1/namespaces/default/pods/web/log?follow=true HTTP/1.1\r\nHost: a\r\n\r\n")
    await http[0].readuntil(b"c 2\n")
    call = client.exec()
    await call.write(stream.ExecRequest(start=stream.ExecStart(target=target(), command=["echo", "hi"])))
    assert (await call.read()).stdout == b"echo hi"
    stopping = asyncio.create_task(server.stop())
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call.read()
    assert "is stopping: run the command again" in str(client.api_error(caught.value))
    assert errors.has_cause(client.api_error(caught.value), errors.RELAY_STOPPING)
    rest = await http[0].read()
    assert b"is stopping: run the command again" in rest and not rest.endswith(b"0\r\n\r\n"), rest
    http[1].close()
    await stopping


async def test_port_forward_carries_a_connection(cluster: Client) -> None:
    call = cluster.port_forward()
    start = stream.PortForwardStart(namespace="default", pod="web", port=80)
    await call.write(stream.PortForwardRequest(start=start))
    for data in (b"abc", b"def"):
        await call.write(stream.PortForwardRequest(data=data))
        assert (await call.read()).data == data[::-1]
    await call.done_writing()
    assert await call.read() is grpc.aio.EOF


async def test_the_client_has_the_same_streams_over_http(cluster: Client, free_port: int) -> None:
    """This also works if the first of two servers is unreachable."""
    servers = f"http://127.0.0.1:{reservations.free_port()},http://127.0.0.1:{free_port}"
    async with Client("", login=Login(servers)) as client:
        chunks = [chunk.data async for chunk in client.log(stream.LogRequest(target=target()))]
        assert b"".join(chunks) == b"c 0\nc 1\nc 2\n"
        with pytest.raises(errors.NotFound, match="no log of container quiet yet"):
            [chunk async for chunk in client.log(stream.LogRequest(target=target(container="quiet")))]
        call = client.exec()
        start = stream.ExecStart(target=target(), command=["echo", "a b"], stdin=True, stdout=True)
        await call.write(stream.ExecRequest(start=start))
        assert (await call.read()).stdout == b"echo a b"
        await call.write(stream.ExecRequest(stdin=b"abc"))
        assert (await call.read()).stdout == b"ABC"
        await call.write(stream.ExecRequest(stdin_closed=True))
        assert [response.exit.code async for response in call] == [3]
        assert await call.read() is grpc.aio.EOF
        call = client.port_forward()
        forward_start = stream.PortForwardStart(namespace="default", pod="web", port=80)
        await call.write(stream.PortForwardRequest(start=forward_start))
        for data in (b"abc", b"def"):
            await call.write(stream.PortForwardRequest(data=data))
            assert (await call.read()).data == data[::-1]
        call.cancel()
        call = client.attach()
        await call.write(stream.AttachRequest(start=stream.AttachStart(target=target("gone"), stdout=True)))
        with pytest.raises(errors.NotFound, match="the stream was refused: 404"):
            await call.read()


def status(message: bytes) -> dict[str, Any]:
    assert message[0] == 3
    document: dict[str, Any] = json.loads(message[1:])
    return document


async def test_exec_over_websocket_uses_the_kubernetes_channel_protocol(cluster: Client, free_port: int) -> None:
    path = "/api/v1/namespaces/default/pods/web/exec?command=echo&command=hi&stdin=true&stdout=true"
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:
        async with http.ws_connect(path, protocols=("v5.channel.k8s.io",)) as socket:
            assert socket.protocol == "v5.channel.k8s.io"
            assert await socket.receive_bytes() == b"\x01echo hi"
            await socket.send_bytes(b'\x04{"Width":80,"Height":24}')
            await socket.send_bytes(b"\x00abc")
            assert await socket.receive_bytes() == b"\x01ABC"
            await socket.send_bytes(b"\xff\x00")
            exit_status = status(await socket.receive_bytes())
            assert (exit_status["reason"], exit_status["details"]["causes"][0]["message"]) == ("NonZeroExitCode", "3")
            closed = await socket.receive()
            assert (closed.type, closed.data) == (aiohttp.WSMsgType.CLOSE, 1000)
        with pytest.raises(aiohttp.WSServerHandshakeError) as caught:
            await http.ws_connect(f"{path}&container=nope", protocols=("v5.channel.k8s.io",))
        assert caught.value.status == 400
        async with http.get(path) as response:
            assert response.status == 400 and "upgrade to a WebSocket" in (await response.json())["message"]


async def test_port_forward_over_websocket_carries_spdy_streams(cluster: Client, free_port: int) -> None:
    """Two connections at once, as kubectl opens them."""
    path = "/api/v1/namespaces/default/pods/{}/portforward"
    codec = Spdy()

    def connection(number: int) -> bytes:
        headers = {"port": "80", "requestid": str(number)}
        error = codec.open(4 * number + 1, {**headers, "streamtype": "error"}, fin=True)
        return error + codec.open(4 * number + 3, {**headers, "streamtype": "data"})

    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:
        async with http.ws_connect(path.format("web"), protocols=(TUNNEL,)) as socket:
            assert socket.protocol == TUNNEL
            await socket.send_bytes(connection(0) + connection(1))
            await socket.send_bytes(codec.data(3, b"abc") + codec.data(7, b"def") + codec.data(3, b"", fin=True))
            seen: dict[int, bytes] = {}
            closed_streams: set[int] = set()
            while closed_streams != {1, 3} or seen.get(7) != b"fed":
                for event in codec.feed(await socket.receive_bytes()):
                    if isinstance(event, Data):
                        seen[event.stream] = seen.get(event.stream, b"") + event.data
                        closed_streams |= {event.stream} if event.fin else set()
            assert seen == {1: b"", 3: b"cba", 7: b"fed"}
        for pod, protocol, code in (("gone", TUNNEL, 404), ("web", "v4.channel.k8s.io", 400), ("web", "other", 400)):
            with pytest.raises(aiohttp.WSServerHandshakeError) as caught:
                await http.ws_connect(path.format(pod), protocols=(protocol,))
            assert caught.value.status == code


async def test_legacy_subprotocols_and_text_frames_are_supported(cluster: Client, free_port: int) -> None:
    pod = "/api/v1/namespaces/default/pods/web"
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:
        path = f"{pod}/exec?command=echo&stdin=true&stdout=true"
        async with http.ws_connect(path, protocols=("channel.k8s.io",)) as socket:
            assert await socket.receive_bytes() == b"\x01echo"
            await socket.send_str("\x00gr\u00fcn")
            assert (await socket.receive_bytes())[1:] == "gr\u00fcn".encode().upper()
            await socket.send_bytes(b"\xff\x00")
            assert await socket.receive_bytes() == b"\x03command terminated with non-zero exit code: exit status 3"
        async with http.ws_connect(f"{pod}/log", protocols=("binary.k8s.io",)) as socket:
            assert [message.data async for message in socket] == [b"c 0\n", b"c 1\n", b"c 2\n"]
        async with http.ws_connect(f"{pod}/log", protocols=("base64.binary.k8s.io",)) as socket:
            assert [base64.b64decode(message.data) async for message in socket] == [b"c 0\n", b"c 1\n", b"c 2\n"]
        with pytest.raises(aiohttp.WSServerHandshakeError) as caught:
            await http.ws_connect(f"{pod}/log?container=quiet", protocols=("binary.k8s.io",))
        assert caught.value.status == 404


async def test_port_forward_channels(cluster: Client, free_port: int) -> None:
    path = "/api/v1/namespaces/default/pods/web/portforward"
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:
        async with http.ws_connect(f"{path}?ports=80,443", protocols=("v5.channel.k8s.io",)) as socket:
            greetings = [await socket.receive_bytes() for _ in range(4)]
            assert greetings == [b"\x00\x50\x00", b"\x01\x50\x00", b"\x02\xbb\x01", b"\x03\xbb\x01"]
            await socket.send_bytes(b"\x02abc")
            assert await socket.receive_bytes() == b"\x02cba"
            await socket.send_bytes(b"\xff\x00")
            await socket.send_bytes(b"\xff\x02")
            assert (await socket.receive()).type is aiohttp.WSMsgType.CLOSE
        async with http.ws_connect(f"{path}?ports=80") as socket:  # kr8s requests no subprotocol
            await socket.send_bytes(b"\x00abc")
            assert [await socket.receive_bytes() for _ in range(3)] == [b"\x00\x50\x00", b"\x01\x50\x00", b"\x00cba"]
        for query in ("", "?ports=0", "?ports=a"):
            with pytest.raises(aiohttp.WSServerHandshakeError) as caught:
                await http.ws_connect(f"{path}{query}", protocols=("v4.channel.k8s.io",))
            assert caught.value.status == 400


async def test_a_refused_connection_does_not_block_other_ports(cluster: Client, free_port: int) -> None:
    path = "/api/v1/namespaces/default/pods/web/portforward?ports=1,80"
    async with (
        asyncio.timeout(60),
        aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http,
        http.ws_connect(path, protocols=("v4.channel.k8s.io",)) as socket,
    ):
        for _ in range(4):
            await socket.receive_bytes()
        for _ in range(50):
            await socket.send_bytes(b"\x00lost")
        await socket.send_bytes(b"\x02abc")
        responses = sorted([await socket.receive_bytes() for _ in range(2)])
        assert responses[0].startswith(b"\x01error forwarding port 1 to pod") and responses[1] == b"\x02cba"


@pytest.mark.filterwarnings("ignore:unclosed <socket.socket:ResourceWarning")  # that client does not close its sockets
async def test_the_official_python_client_can_exec_and_port_forward(cluster: Client, free_port: int) -> None:
    import kubernetes
    from kubernetes.stream import portforward
    from kubernetes.stream import stream as streamed

    configuration = kubernetes.client.Configuration(host=f"http://127.0.0.1:{free_port}")

    def use() -> None:
        with kubernetes.client.ApiClient(configuration) as client:
            api = kubernetes.client.CoreV1Api(client)
            options = {"command": ["echo"], "stdin": True, "stdout": True, "_preload_content": False}
            shell = streamed(api.connect_get_namespaced_pod_exec, "web", "default", **options)
            shell.write_stdin("abc\n")
            assert [shell.readline_stdout(timeout=30)] == ["echoABC"]
            shell.close_channel(0)
            shell.run_forever(timeout=30)
            assert shell.returncode == 3
            forwarded = portforward(api.connect_get_namespaced_pod_portforward, "web", "default", ports="80,8080")
            for port in (80, 8080):
                connection = forwarded.socket(port)
                connection.settimeout(30)
                connection.sendall(b"hello")
                assert connection.recv(5) == b"olleh" and forwarded.error(port) is None
            forwarded.close()

    await asyncio.to_thread(use)
