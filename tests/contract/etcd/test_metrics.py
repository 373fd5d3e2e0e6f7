"""The metrics that etcd's Grafana dashboard and alerts use are in /metrics, as a real etcd has it after the same
calls."""

import os
import re
import subprocess
import urllib.request
from collections.abc import Callable
from itertools import groupby
from pathlib import Path

import pytest
from conftest import ServerProcess
from etcd_members import eventually

pytestmark = pytest.mark.timeout(180)

ASKED_FOR = {
    "etcd_cluster_version",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
}
"""By contrib/mixin of etcd's repository, of a lone member."""

PREFIX_BYTES = 5
"""The prefix of every gRPC message, which etcd leaves out."""

WATCH = 'grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}'


def series_of(server: ServerProcess) -> dict[str, float]:
    """Values by name and labels, of all that is asked for."""
    with urllib.request.urlopen(f"{server.url}/metrics", timeout=20) as answer:
        lines = [line for line in answer.read().decode().splitlines() if not line.startswith("#")]
    names = [name for name, _ in groupby(re.split("(_bucket|_sum|_count)?[{ ]", line)[0] for line in lines)]
    assert len(names) == len(set(names)), "the lines of a metric belong together"
    pairs = (line.rsplit(" ", 1) for line in lines if re.split("[{ ]", line)[0] in ASKED_FOR)
    return {re.sub(r'(version)="[^"]*"', r"\1", series): float(value) for series, value in pairs}


def calls_of(server: ServerProcess) -> dict[str, float]:
    return {series: value for series, value in series_of(server).items() if series.startswith("grpc_") and value}


@pytest.fixture
def use(any_etcdctl: str, ctl: Callable[..., str], tmp_path: Path) -> Callable[[ServerProcess], None]:
    """Have etcdctl call a server: what succeeds, fails, streams, and is still under way when the client dies."""

    def call(server: ServerProcess) -> None:
        ctl(server.address, "put", "a", "1")
        ctl(server.address, "get", "a")
        ctl(server.address, "lease", "revoke", "1234", ok=False)
        ctl(server.address, "snapshot", "save", str(tmp_path / f"copy-{server.address}"))
        command = [any_etcdctl, "--endpoints", server.address, "watch", "a"]
        watch = subprocess.Popen(command, env={**os.environ, "ETCDCTL_API": "3"})
        try:
            eventually(lambda: f"grpc_server_started_total{{{WATCH}" in calls_of(server), "it watches")
            assert not [series for series in calls_of(server) if "handled" in series and WATCH in series]
        finally:
            watch.kill()
            watch.wait()
        eventually(lambda: f'grpc_server_handled_total{{grpc_code="Canceled",{WATCH}' in calls_of(server), "it ended")

    return call


def test_calls_are_counted_as_etcd_does(
    start_knarr: Callable[..., ServerProcess], etcd_beside: ServerProcess, use: Callable[[ServerProcess], None]
) -> None:
    ours = start_knarr()
    use(ours)
    use(etcd_beside)
    assert calls_of(ours) == calls_of(etcd_beside)
    mine, theirs = series_of(ours), series_of(etcd_beside)
    assert {re.split("[{ ]", series)[0] for series in theirs} == ASKED_FOR and theirs.keys() <= mine.keys()
    received = "etcd_network_client_grpc_received_bytes_total"
    assert mine[received] == theirs[received] + PREFIX_BYTES * sum("started" in series for series in calls_of(ours))
