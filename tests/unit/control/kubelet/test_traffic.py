"""The kubelet reads listening sockets from the kernel's tables, and reports traffic only to the API server."""

import os
import socket
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from knarr.control.kubelet.api.rpc import NodeService
from knarr.control.kubelet.api.traffic import sockets
from knarr.protos.knarr import node_pb2, node_pb2_grpc, stream_pb2


def test_sockets_that_listen_are_found_and_connections_are_not() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        socket.socket(type=socket.SOCK_DGRAM) as datagrams,
        socket.socket(socket.AF_INET6) as mapped,
    ):
        datagrams.bind(("127.0.0.2", 0))
        mapped.bind(("::ffff:127.0.0.3", 0))
        mapped.listen()
        listening = {(entry.protocol, entry.address, entry.port) for entry in sockets({"pid": os.getpid()})}
        assert ("TCP", *server.getsockname()) in listening
        assert ("UDP", *datagrams.getsockname()) in listening
        assert ("TCP", "127.0.0.3", mapped.getsockname()[1]) in listening
        assert ("TCP", *client.getsockname()) not in listening


async def test_a_client_without_the_api_servers_certificate_is_denied() -> None:
    without_pods: Any = SimpleNamespace(services=SimpleNamespace(runtime=None))
    server = grpc.aio.server()
    node_pb2_grpc.add_NodeServicer_to_server(NodeService(without_pods, without_pods, secure=True), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        stub = node_pb2_grpc.NodeStub(channel)
        for rpc, request in (
            (stub.Sockets, stream_pb2.ContainerRef()),
            (stub.Callers, node_pb2.CallersRequest()),
            (stub.Probe, node_pb2.ProbeRequest()),
            (stub.Inspect, node_pb2.InspectRequest()),
        ):
            with pytest.raises(grpc.aio.AioRpcError) as refusal:
                await rpc(request)
            assert refusal.value.code() is grpc.StatusCode.PERMISSION_DENIED
    await server.stop(None)
