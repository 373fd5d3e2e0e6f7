"""knarr's store against etcd: puts, linearizable reads and watches, with one and three members and the same client."""

import random
import struct
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from subprocess import Popen
from typing import NamedTuple

import grpc
from bench.grpcload import CallFailed, fan_out, load
from bench.processes import PYTHON, folder, is_listening, need, process, pss_mib, version, wait_until
from bench.report import MEDIAN, P99, Row, Section, Skip, quantile
from support.reservations import free_port

from knarr.protos.etcd import rpc_pb2, rpc_pb2_grpc

NAME = "store"
CLIENTS = (1, 64)
WATCHERS = (1, 1000)
MEMBERS = (1, 3)
VALUE_BYTES = range(100, 4001, 100)
"""From a lease to a pod."""
VALUES = [random.Random(size).randbytes(size) for size in VALUE_BYTES]
KEYS = 10_000
MEMORY_KEYS = 100_000
PROGRAMS = {"ours": [PYTHON, "-m", "knarr.raftstore"], "peer": ["etcd", "--log-level=error", "--snapshot-count=10000"]}

PUT = "/etcdserverpb.KV/Put"
READ = "/etcdserverpb.KV/Range"


class Metric(NamedTuple):
    """The parts of a row's label: who puts load on the store, what is counted, and what is timed."""

    load: str
    counted: str
    timed: str


Samples = dict[tuple[Metric, str, str], list[float]]
"""Keyed by metric, program, and ``rate``, ``p50`` or ``p99``."""


@dataclass
class Cluster:
    """A running cluster: its members' processes, and the address of its leader, which serves the load."""

    members: list[Popen[bytes]]
    leader: tuple[str, int]


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need("etcd")
    section = Section(
        NAME,
        "Store",
        facts=(
            "knarr's key-value store does the job of etcd. Each write is a put, and each read is linearizable. "
            "The watchers all watch one key, which is written again as soon as every watcher has the event. "
            f"Clients connect over loopback without TLS, and use random values of {VALUE_BYTES[0]} to "
            f"{VALUE_BYTES[-1]:,} bytes under {KEYS:,} keys. All members store their data on the same disk, "
            "and a put is acknowledged only after a majority has synced it. With three members, all "
            "requests go to the leader. Both stores use their default settings, which include no rate "
            "limit. The exception is that etcd runs with `--snapshot-count=10000`, because version 3.5 "
            "would otherwise keep 100,000 log entries in memory."
        ),
    )
    for size in MEMBERS:
        section.rows += _measure_size(size, rounds, seconds)
    section.rows += _memory_rows()
    return section


@cache
def _peer() -> str:
    return f"etcd {version('etcd', '--version')}"


def _members(size: int) -> str:
    return "1 member" if size == 1 else f"{size} members"


# -- clusters ----------------------------------------------------------------------------------------------------


def _start(stack: ExitStack, path: Path, who: str, size: int) -> Cluster:
    """Start a cluster of ``size`` members, and wait until it serves requests. Raises Skip."""
    clients = [free_port() for _ in range(size)]
    peers = [free_port() for _ in range(size)]
    initial_cluster = ",".join(f"m{at}=http://127.0.0.1:{port}" for at, port in enumerate(peers))
    members = []
    logs = []
    for at in range(size):
        client = f"http://127.0.0.1:{clients[at]}"
        peer = f"http://127.0.0.1:{peers[at]}"
        flags = [
            "--name",
            f"m{at}",
            "--data-dir",
            str(path / f"{who}-{size}-{at}"),
            "--initial-cluster",
            initial_cluster,
        ]
        flags += ["--listen-client-urls", client, "--advertise-client-urls", client]
        flags += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        logs.append(path / f"{who}-{size}-{at}.log")
        members.append(stack.enter_context(process([*PROGRAMS[who], *flags], logs[-1])))
    addresses = [("127.0.0.1", port) for port in clients]
    for address, child, log in zip(addresses, members, logs, strict=True):
        wait_until(lambda address=address: is_listening(address[1]), " ".join(PROGRAMS[who]), child, log)
    leaders: list[tuple[str, int]] = []
    wait_until(lambda: _find_leader(addresses, leaders), f"a leader of {_members(size)} of {who}", members[0], logs[0])
    return Cluster(members, leaders[0])


def _find_leader(addresses: list[tuple[str, int]], leaders: list[tuple[str, int]]) -> bool:
    """Store the leader's address in ``leaders``, and return whether there is a leader that accepts writes."""
    for host, port in addresses:
        with grpc.insecure_channel(f"{host}:{port}") as channel:
            try:
                status = rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=2)
                if status.leader and status.leader == status.header.member_id:
                    put = rpc_pb2.PutRequest(key=b"bench/ready")
                    rpc_pb2_grpc.KVStub(channel).Put(put, timeout=5)
                    leaders[:] = [(host, port)]
                    return True
            except grpc.RpcError:
                continue
    return False


# -- puts, reads, watches ----------------------------------------------------------------------------------------


def _measure_size(size: int, rounds: int, seconds: float) -> list[Row]:
    samples: Samples = {}
    with folder() as path, ExitStack() as stack:
        clusters = {who: _start(stack, path, who, size) for who in PROGRAMS}
        for cluster in clusters.values():
            load(cluster.leader, PUT, _put, 16, 0.5)
        for number in range(rounds):
            for who in ("ours", "peer") if number % 2 == 0 else ("peer", "ours"):
                for clients in CLIENTS:
                    _measure(samples, who, clusters[who].leader, clients, seconds)
                if size == 1:
                    _measure_watches(samples, who, clusters[who].leader, seconds)
    return _rows(samples, size)


def _measure(samples: Samples, who: str, address: tuple[str, int], clients: int, seconds: float) -> None:
    for noun, method, request in (("write", PUT, _put), ("read", READ, _range)):
        metric = Metric(f"{clients} client{'s' if clients > 1 else ''}", f"{noun}s", f"time for a {noun}")
        try:
            result = load(address, method, request, clients, seconds)
        except CallFailed as err:
            raise Skip(f"{who}: {metric.counted}, {metric.load}: {err}") from err
        _record(samples, who, metric, result.calls, result.seconds, result.latencies)


def _measure_watches(samples: Samples, who: str, address: tuple[str, int], seconds: float) -> None:
    watch = rpc_pb2.WatchCreateRequest(key=b"bench/watched")
    request = rpc_pb2.WatchRequest(create_request=watch).SerializeToString()
    put = rpc_pb2.PutRequest(key=b"bench/watched", value=VALUES[len(VALUES) // 2]).SerializeToString()
    for watchers in WATCHERS:
        audience = f"{watchers:,} watcher{'s' if watchers > 1 else ''}"
        recipients = "all watchers" if watchers > 1 else "the watcher"
        metric = Metric(audience, "watch events delivered", f"time until a write reaches {recipients}")
        try:
            result = fan_out(address, request, lambda _: put, watchers, seconds)
        except CallFailed as err:
            raise Skip(f"{who}: {metric.counted}, {metric.load}: {err}") from err
        _record(samples, who, metric, result.calls, result.seconds, result.latencies)


def _record(samples: Samples, who: str, metric: Metric, calls: int, seconds: float, latencies: list[float]) -> None:
    if not calls:
        raise Skip(f"{who}: {metric.counted}, {metric.load}: no response in {seconds:g} s")
    samples.setdefault((metric, who, "rate"), []).append(calls / seconds)
    samples.setdefault((metric, who, "p50"), []).append(quantile(latencies, 0.5) * 1e3)
    samples.setdefault((metric, who, "p99"), []).append(quantile(latencies, 0.99) * 1e3)


def _rows(samples: Samples, size: int) -> list[Row]:
    rows = []
    for metric in dict.fromkeys(metric for metric, _, _ in samples):
        for kind, label, unit in (
            ("rate", f"{metric.counted} per second", "/s"),
            ("p50", f"{metric.timed} ({MEDIAN})", "ms"),
            ("p99", f"{metric.timed} ({P99})", "ms"),
        ):
            ours, peer = (samples[metric, who, kind] for who in ("ours", "peer"))
            rows.append(Row(f"{_members(size)}, {metric.load}: {label}", unit, ours, peer, _peer(), kind == "rate"))
    return rows


def _key(number: int) -> bytes:
    return b"bench/" + struct.pack(">I", number * 2_654_435_761 % KEYS).hex().encode()


def _put(number: int) -> bytes:
    return rpc_pb2.PutRequest(key=_key(number), value=VALUES[number % len(VALUES)]).SerializeToString()


def _range(number: int) -> bytes:
    return rpc_pb2.RangeRequest(key=_key(number)).SerializeToString()


# -- memory ------------------------------------------------------------------------------------------------------


def _memory_rows() -> list[Row]:
    """The memory of a fresh member after each of MEMORY_KEYS keys was written once."""
    memory = {}
    for who in PROGRAMS:
        with folder() as path, ExitStack() as stack:
            cluster = _start(stack, path, who, 1)
            written = 0
            while written < MEMORY_KEYS:
                first = written
                written += load(cluster.leader, PUT, lambda number, first=first: _nth(first + number), 64, 0.5).calls
            memory[who] = pss_mib(cluster.members[0].pid)
    label = f"{_members(1)}: memory used with {MEMORY_KEYS:,} keys"
    return [Row(label, "MiB", [memory["ours"]], [memory["peer"]], _peer(), False)]


def _nth(number: int) -> bytes:
    return rpc_pb2.PutRequest(
        key=b"bench/%08d" % (number % MEMORY_KEYS), value=VALUES[number % len(VALUES)]
    ).SerializeToString()
