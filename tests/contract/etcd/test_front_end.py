"""Both front ends with third-party clients (etcdctl with grpc-go, grpcio, h2load), with and without TLS."""

import shutil
import subprocess
import threading
from collections.abc import Callable
from typing import Any

import grpc
import pytest
from etcd_members import PATIENT

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc

FRONT_ENDS = pytest.mark.usefixtures("front_end")


@pytest.fixture(params=["native", "grpcio"])
def front_end(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KNARR_FRONT_END", request.param)


@FRONT_ENDS
def test_etcdctl_reads_writes_watches_and_keeps_leases(start_knarr: Any, any_etcdctl: str) -> None:
    server = start_knarr()

    def etcdctl(*words: str, **more: Any) -> str:
        command = [any_etcdctl, "--endpoints", server.address, *PATIENT, *words]
        environment = {"ETCDCTL_API": "3", "PATH": "/usr/bin:/bin"}
        return subprocess.run(
            command, env=environment, check=True, capture_output=True, text=True, timeout=30, **more
        ).stdout

    watching = subprocess.Popen(
        [any_etcdctl, "--endpoints", server.address, *PATIENT, "watch", "--rev", "1", "a", "-w", "simple"],
        env={"ETCDCTL_API": "3"},
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert etcdctl("put", "a", "x" * 100_000) == "OK\n"
        assert len(etcdctl("get", "a", "--print-value-only")) == 100_001
        assert etcdctl("txn", input='value("a") = "no"\n\nput b yes\n\nput b no\n\n').startswith("FAILURE")
        lease = etcdctl("lease", "grant", "60").split()[1]
        assert "keepalived with TTL(60)" in etcdctl("lease", "keep-alive", "--once", lease)
        etcdctl("endpoint", "health")
        assert watching.stdout is not None
        assert [watching.stdout.readline().strip()[:4] for _ in range(3)] == ["PUT", "a", "xxxx"]
    finally:
        watching.kill()
        watching.communicate()


@FRONT_ENDS
def test_mutual_tls_admits_only_clients_with_a_certificate(start_knarr_tls: Any) -> None:
    authority, url = start_knarr_tls(mutual=True)
    files = authority.issue("client")
    target = url.removeprefix("https://")
    ca = files.ca.read_bytes()
    known = grpc.ssl_channel_credentials(ca, files.key.read_bytes(), files.cert.read_bytes())
    with grpc.secure_channel(target, known) as channel:
        kv = rpc.KVStub(channel)
        kv.Put(pb.PutRequest(key=b"a", value=b"1" * 200_000), timeout=20)
        assert len(kv.Range(pb.RangeRequest(key=b"a"), timeout=20).kvs[0].value) == 200_000
    with grpc.secure_channel(target, grpc.ssl_channel_credentials(ca)) as channel:
        with pytest.raises(grpc.RpcError) as refused:
            rpc.KVStub(channel).Range(pb.RangeRequest(key=b"a"), timeout=5)
        assert refused.value.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


@FRONT_ENDS
def test_a_deadline_a_rejection_and_a_missing_method_have_their_status_codes(start_knarr: Any) -> None:
    server = start_knarr()
    with grpc.insecure_channel(server.address) as channel:
        with pytest.raises(grpc.RpcError) as refused:
            rpc.KVStub(channel).Put(pb.PutRequest())
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert refused.value.details() == "etcdserver: key is not provided"
        with pytest.raises(grpc.RpcError) as missing:
            channel.unary_unary("/etcdserverpb.KV/Nothing", bytes, bytes)(b"")
        assert missing.value.code() is grpc.StatusCode.UNIMPLEMENTED
        endless = channel.stream_stream("/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, bytes)
        with pytest.raises(grpc.RpcError) as late:
            list(endless(_forever(), timeout=0.3))
        assert late.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED


def _forever() -> Any:
    yield pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
    threading.Event().wait(3)


@FRONT_ENDS
def test_a_client_that_half_closes_still_watches(start_knarr: Any) -> None:
    """As with etcd: the client has no more requests, but still receives events."""
    with grpc.insecure_channel(start_knarr().address) as channel:
        watch = rpc.WatchStub(channel).Watch(iter([pb.WatchRequest(create_request={"key": b"a"})]), timeout=20)
        assert next(watch).created
        for value in (b"1", b"2"):
            rpc.KVStub(channel).Put(pb.PutRequest(key=b"a", value=value))
            assert next(watch).events[0].kv.value == value
        watch.cancel()


@FRONT_ENDS
def test_an_oversized_message_is_rejected_and_the_channel_stays_usable(start_knarr: Any) -> None:
    server = start_knarr()
    with grpc.insecure_channel(server.address) as channel:
        kv = rpc.KVStub(channel)
        with pytest.raises(grpc.RpcError) as refused:
            kv.Put(pb.PutRequest(key=b"a", value=b"x" * (4 << 20)), timeout=20)
        # The front end rejects sizes above the message limit; the store rejects those between that and the request
        # limit.
        assert refused.value.code() in (grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.INVALID_ARGUMENT)
        kv.Put(pb.PutRequest(key=b"a", value=b"x" * (1 << 20)), timeout=20)
        for _ in range(20):  # more than the connection and stream flow-control windows
            kv.Put(pb.PutRequest(key=b"a", value=b"x" * (1 << 20)), timeout=20)
        assert len(kv.Range(pb.RangeRequest(key=b"a"), timeout=20).kvs[0].value) == 1 << 20


def test_h2load_gets_every_response(start_knarr: Callable[..., Any], tmp_path: Any) -> None:
    h2load = shutil.which("h2load")
    if h2load is None:
        pytest.skip("h2load (Debian package nghttp2-client) is not installed")
    server = start_knarr()
    message = pb.PutRequest(key=b"a", value=b"x" * 100).SerializeToString()
    body = tmp_path / "put"
    body.write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
    command = [h2load, "-n", "2000", "-c", "10", "-m", "20", "-d", str(body)]
    command += ["-H", "content-type: application/grpc", "-H", "te: trailers", f"{server.url}/etcdserverpb.KV/Put"]
    output = subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout
    assert "2000 succeeded, 0 failed, 0 errored" in output
    with grpc.insecure_channel(server.address) as channel:
        assert rpc.KVStub(channel).Range(pb.RangeRequest(key=b"a")).kvs[0].version == 2000
