"""/metrics has the metrics that etcd's Grafana dashboard and alerts use, as real etcd does after the same calls."""

import os
import re
import subprocess
import urllib.request
from collections.abc import Callable
from itertools import groupby
from pathlib import Path

import pytest
from support.waiting import until

pytestmark = pytest.mark.timeout(180)

REQUIRED_METRICS = {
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

RECEIVED = "etcd_network_client_grpc_received_bytes_total"
WATCH = 'grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}'


def fetch_series(server) -> dict[str, float]:
    """Return the values of all requested metrics, by name and labels."""
    with urllib.request.urlopen(f"{server.url}/metrics", timeout=20) as response:
        lines = [line for line in response.read().decode().splitlines() if not line.startswith("#")]
    names = [name for name, _ in groupby(re.split("(_bucket|_sum|_count)?[{ ]", line)[0] for line in lines)]
    assert len(names) == len(set(names)), "the lines of a metric belong together"
    pairs = (line.rsplit(" ", 1) for line in lines if re.split("[{ ]", line)[0] in REQUIRED_METRICS)
    return {re.sub(r'(version)="[^"]*"', r"\1", series): float(value) for series, value in pairs}


def count_calls(server) -> dict[str, float]:
    return {series: value for series, value in fetch_series(server).items() if series.startswith("grpc_") and value}


@pytest.fixture
def use(any_etcdctl: str, ctl: Callable[..., str], tmp_path: Path):
    """Call a server with etcdctl: calls that succeed, fail, stream, and are in flight when the client dies."""

    def call(server) -> None:
        ctl(server.address, "put", "a", "1")
        ctl(server.address, "get", "a")
        ctl(server.address, "lease", "revoke", "1234", ok=False)
        ctl(server.address, "snapshot", "save", str(tmp_path / f"copy-{server.address}"))
        command = [any_etcdctl, "--endpoints", server.address, "watch", "a"]
        received = fetch_series(server)[RECEIVED]
        watch = subprocess.Popen(command, env={**os.environ, "ETCDCTL_API": "3"})
        try:
            until(lambda: f"grpc_server_started_total{{{WATCH}" in count_calls(server), "it watches")
            until(lambda: fetch_series(server)[RECEIVED] > received, "the request that follows the headers")
            assert not [series for series in count_calls(server) if "handled" in series and WATCH in series]
        finally:
            watch.kill()
            watch.wait()
        until(lambda: f'grpc_server_handled_total{{grpc_code="Canceled",{WATCH}' in count_calls(server), "it ended")

    return call


def test_calls_are_counted_as_etcd_does(start_knarr, etcd_beside, use) -> None:
    knarr_store = start_knarr()
    use(knarr_store)
    use(etcd_beside)
    assert count_calls(knarr_store) == count_calls(etcd_beside)
    actual = fetch_series(knarr_store)
    reference = fetch_series(etcd_beside)
    assert {
        re.split("[{ ]", series)[0] for series in reference
    } == REQUIRED_METRICS and reference.keys() <= actual.keys()
    assert actual[RECEIVED] == reference[RECEIVED] + PREFIX_BYTES * sum(
        "started" in series for series in count_calls(knarr_store)
    )
