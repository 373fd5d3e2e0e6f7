"""Run a member with its servers: the etcd services on the client URLs, and the Raft service on the peer URLs."""

import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any
from urllib.parse import urlsplit

from knarr.concurrency.tasks import TaskGroup
from knarr.protos.etcd import election_pb2_grpc, lock_pb2_grpc, rpc_pb2_grpc
from knarr.protos.knarr import raft_pb2_grpc
from knarr.raftstore.config import Config
from knarr.raftstore.limits import (
    KEEPALIVE_INTERVAL_S,
    KEEPALIVE_TIMEOUT_S,
    PEER_PING_INTERVAL_S,
    PEER_PING_TIMEOUT_S,
    PEER_RECEIVE_BYTES_MAX,
    RECEIVE_OVERHEAD_BYTES,
)
from knarr.raftstore.member import Member, open_member
from knarr.raftstore.server.auth import Auth
from knarr.raftstore.server.cluster import Cluster
from knarr.raftstore.server.compaction import compact_repeatedly
from knarr.raftstore.server.corruption_check import check_at_start, compare_repeatedly
from knarr.raftstore.server.election import Election
from knarr.raftstore.server.kv import KV
from knarr.raftstore.server.lease import Lease
from knarr.raftstore.server.lock import Lock
from knarr.raftstore.server.maintenance import Maintenance
from knarr.raftstore.server.peer import Raft
from knarr.raftstore.server.watch import add_watch
from knarr.rpc import http2
from knarr.rpc.serving import AddressInUse, running
from knarr.rpc.shared_port import SharedServer
lazy from knarr.raftstore.server.gateway import http_server
lazy from knarr.raftstore.server.http import serving_http

SERVICES = [
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3electionpb.Election",
    "v3lockpb.Lock",
]


async def serve(config: Config) -> None:
    """Run a member and its client endpoints until canceled.

    Raises ValueError for invalid settings, StorageError for unusable files, and AddressInUse.
    """
    config.check()
    for url in (*config.listen_client_urls, *config.listen_peer_urls, *config.listen_metrics_urls):
        _check_free(url)
    async with AsyncExitStack() as stack:
        member = await stack.enter_async_context(open_member(config))
        if config.initial_corrupt_check:
            await check_at_start(member)
        await stack.enter_async_context(serving_peers(member))
        await member.ready()
        server = client_server(member)
        for url in config.listen_metrics_urls:
            await stack.enter_async_context(serving_http(member, url, server))
        secure = [url for url in config.listen_client_urls if url.startswith("https:")]
        plain = [url for url in config.listen_client_urls if not url.startswith("https:")]
        await stack.enter_async_context(running(server, secure, config.tls, SERVICES, insecure=plain))
        stack.callback(member.drain)
        stack.push_async_callback(member.hand_over)  # runs first, so that clients need not wait for an election
        async with TaskGroup() as tasks:
            tasks.create_task(compact_repeatedly(member), name="compaction")
            tasks.create_task(compare_repeatedly(member, config.compare_interval_s), name="comparison")


@asynccontextmanager
async def serving_peers(member: Member) -> AsyncIterator[None]:
    """Serve other members for the duration of the block."""
    config = member.config
    server = http2.Server(PEER_RECEIVE_BYTES_MAX, PEER_PING_INTERVAL_S, PEER_PING_TIMEOUT_S)
    raft_pb2_grpc.add_RaftServicer_to_server(Raft(member), server)
    secure = [url for url in config.listen_peer_urls if url.startswith("https:")]
    plain = [url for url in config.listen_peer_urls if not url.startswith("https:")]
    async with running(server, secure, config.peer_tls, ["knarr.raft.v1.Raft"], insecure=plain):
        try:
            yield
        finally:
            await server.stop(0)  # the streams of other members do not end by themselves


def _check_free(url: str) -> None:
    """Raise AddressInUse if the address is taken, before the data directory is touched."""
    parts = urlsplit(url)
    family = socket.AF_INET6 if ":" in (parts.hostname or "") else socket.AF_INET
    with socket.socket(family) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((parts.hostname or "", parts.port or 0))
        except OSError as err:
            raise AddressInUse(
                f"cannot listen on {url}: {err.strerror}; stop the process that uses it or choose another address"
            ) from err


def client_server(member: Member) -> Any:
    """Create a gRPC server with all of the member's etcd services. It is not yet listening."""
    server = _front_end(member)
    rpc_pb2_grpc.add_KVServicer_to_server(KV(member), server)
    add_watch(member, server)
    rpc_pb2_grpc.add_LeaseServicer_to_server(Lease(member), server)
    rpc_pb2_grpc.add_ClusterServicer_to_server(Cluster(member), server)
    rpc_pb2_grpc.add_MaintenanceServicer_to_server(Maintenance(member), server)
    rpc_pb2_grpc.add_AuthServicer_to_server(Auth(member), server)
    election_pb2_grpc.add_ElectionServicer_to_server(Election(member), server)
    lock_pb2_grpc.add_LockServicer_to_server(Lock(member), server)
    return server


def _front_end(member: Member) -> SharedServer:
    def load_gateway() -> Callable[[], Any]:
        return lambda: http_server(member, server)

    receive_bytes_max = member.config.max_request_bytes + RECEIVE_OVERHEAD_BYTES
    server = SharedServer(load_gateway, receive_bytes_max, KEEPALIVE_INTERVAL_S, KEEPALIVE_TIMEOUT_S)
    return server
