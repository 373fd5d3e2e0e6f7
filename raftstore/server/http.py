"""Metrics, health and version over HTTP, on the client port and on separate ports (``--listen-metrics-urls``)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

from aiohttp import web
from grpc_health.v1 import health_pb2

from knarr.processes.metrics import Text
from knarr.protos.etcd import election_pb2, lock_pb2
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore.errors import EtcdError
from knarr.raftstore.member import Member
from knarr.raftstore.server.maintenance import ETCD_VERSION
from knarr.rpc import http2
from knarr.rpc.malformed_http import reject_malformed
from knarr.rpc.metrics_server import add_call_metrics, methods_of

_CLUSTER_VERSION = ETCD_VERSION.rpartition(".")[0]


@asynccontextmanager
async def serving_http(member: Member, url: str, clients: http2.Server) -> AsyncIterator[None]:
    """Serve the metrics, health and version endpoints on ``url`` for the duration of the block."""
    runner = web.ServerRunner(web.Server(Pages(member, clients).handle_request, access_log=None))
    await runner.setup()
    reject_malformed(runner.server)
    try:
        parts = urlsplit(url)
        await web.TCPSite(runner, parts.hostname, parts.port).start()
        yield
    finally:
        await runner.cleanup()


class Pages:
    """The HTTP handlers for /metrics, /health, /livez, /readyz and /version.

    ``clients`` is the gRPC server whose calls are reported in the metrics.
    """

    def __init__(self, member: Member, clients: http2.Server) -> None:
        self._member = member
        self._clients = clients
        self._pages = {
            "/metrics": self.metrics,
            "/health": self.health,
            "/livez": self.livez,
            "/readyz": self.readyz,
            "/version": self.version,
        }

    async def handle_request(self, request: web.BaseRequest) -> web.Response:
        """Return the page for the request's path."""
        page = self._pages.get(request.path)
        if page is None:
            return web.Response(status=404, text="404 page not found\n")
        if request.method not in ("GET", "HEAD"):
            return web.Response(status=405, text="Method Not Allowed\n", headers={"Allow": "GET"})
        return await page(request)

    async def health(self, request: web.BaseRequest) -> web.Response:
        """Report health as etcd does.

        ``?exclude=NOSPACE`` ignores that alarm, and ``?serializable=true`` skips the check for a leader.
        """
        reason = self._alarm(request.query.getall("exclude", [])) or self._member.disk_full_retrier.disk_full_message
        if not reason:
            reason = await self._unready_reason(request.query.get("serializable") == "true")
        return web.json_response({"health": "false" if reason else "true", "reason": reason}, status=_status(reason))

    async def livez(self, request: web.BaseRequest) -> web.Response:
        """Respond with "ok" to show that the process is alive."""
        return web.Response(text="ok\n")

    async def readyz(self, request: web.BaseRequest) -> web.Response:
        """Whether this member can serve linearizable reads now."""
        reason = await self._unready_reason(False)
        return web.Response(text=f"{reason or 'ok'}\n", status=_status(reason))

    async def version(self, request: web.BaseRequest) -> web.Response:
        """Report the etcd version that the store is compatible with."""
        minor = f"{_CLUSTER_VERSION}.0"
        return web.json_response({"etcdserver": ETCD_VERSION, "etcdcluster": minor, "storage": minor})

    async def metrics(self, request: web.BaseRequest) -> web.Response:
        """The metrics in Prometheus' text format."""
        return web.Response(
            text=render(self._member, self._clients), headers={"Content-Type": "text/plain; version=0.0.4"}
        )

    def _alarm(self, excluded: list[str]) -> str:
        for alarm in self._member.state_machine.alarm_members():
            name = pb.AlarmType.Name(alarm.alarm)
            if name not in excluded:
                return f"ALARM {name}"
        return ""

    async def _unready_reason(self, serializable: bool) -> str:
        if serializable:
            return ""
        if not self._member.node.leader:
            return "RAFT NO LEADER"
        try:
            await self._member.linearize()
        except EtcdError as err:
            return f"RANGE ERROR:{err}"
        return ""


def _status(reason: str) -> int:
    return 503 if reason else 200


def render(member: Member, clients: http2.Server) -> str:
    """Build the metrics page."""
    text = Text()
    state_machine = member.state_machine
    store = member.store
    node = member.node
    size, used = member.backend.size_bytes()
    id = f"{member.id:x}"
    text.gauge("etcd_server_id", "ID of this member; always 1.", 1, server_id=id)
    text.gauge(
        "etcd_server_version",
        "The etcd version that this server is compatible with; always 1.",
        1,
        server_version=ETCD_VERSION,
    )
    text.gauge(
        "etcd_cluster_version", "The version that all members support; always 1.", 1, cluster_version=_CLUSTER_VERSION
    )
    text.gauge("etcd_server_has_leader", "Whether a leader exists: 1 or 0.", int(bool(node.leader)))
    text.gauge("etcd_server_is_leader", "Whether this member is the leader: 1 or 0.", int(member.leads))
    text.gauge("etcd_server_is_learner", "Whether this member is a learner: 1 or 0.", int(member.is_learner))
    text.counter("etcd_server_leader_changes_seen_total", "Number of leader changes seen.", member.leader_changes)
    for peer, traffic in member.peers.all_traffic():
        to = f"{peer:x}"
        text.counter("etcd_network_peer_sent_bytes_total", "Bytes sent to peers.", traffic.sent_bytes, To=to)
        text.counter(
            "etcd_network_peer_received_bytes_total", "Bytes received from peers.", traffic.received_bytes, From=to
        )
        connected = int(member.peers.connected(peer))
        text.gauge("etcd_network_active_peers", "Number of active peer connections.", connected, Local=id, Remote=to)
    text.gauge("etcd_server_proposals_committed_total", "Number of consensus proposals committed.", node.log.committed)
    text.gauge(
        "etcd_server_proposals_applied_total", "Number of consensus proposals applied.", state_machine.applied_index
    )
    text.gauge("etcd_server_proposals_pending", "Number of pending proposals.", member.pending_proposals)
    text.counter("etcd_server_proposals_failed_total", "Number of failed proposals.", member.failed_proposals)
    text.gauge("etcd_server_quota_backend_bytes", "Storage quota in bytes.", member.config.quota_backend_bytes)
    text.gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the database file in bytes.", size)
    text.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of the database file that are in use.", used)
    text.gauge(
        "etcd_debugging_mvcc_keys_total",
        "Number of keys, including deleted ones until compaction.",
        store.index.count(),
    )
    text.gauge("etcd_debugging_mvcc_current_revision", "Current revision of the store.", store.revision)
    text.gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", store.compact_revision)
    text.gauge("etcd_debugging_mvcc_watcher_total", "Number of active watchers.", member.watches.count())
    text.gauge("etcd_debugging_lease_total", "Number of active leases.", len(state_machine.lessor.leases))
    text.gauge("etcd_debugging_auth_revision", "Current revision of the auth store.", state_machine.auth.revision)
    text.histogram(
        "etcd_disk_wal_fsync_duration_seconds", "Latency of fsync calls of the write-ahead log.", member.log_durations
    )
    text.histogram(
        "etcd_disk_backend_commit_duration_seconds", "Latency of database commits.", member.backend.commit_durations
    )
    _add_client_metrics(text, clients)
    text.process()
    return text.render()


def _add_client_metrics(text: Text, server: http2.Server) -> None:
    received, sent = server.traffic()
    text.counter("etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients.", received)
    text.counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients.", sent)
    add_call_metrics(text, server, _METHODS)


_METHODS = methods_of(pb, lock_pb2, election_pb2, health_pb2)
