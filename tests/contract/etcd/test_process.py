"""The store process: flags, TLS and a broken environment. Each startup error is one line and exit code 1."""

import asyncio
import os
import socket
import ssl
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from support import preloaded

from knarr.protos.etcd import rpc_pb2, rpc_pb2_grpc
from knarr.raftstore.client import Client, errors
from knarr.rpc.serving import TLS


def startup_error(directory: Path, *flags: str) -> str:
    """Run with flags that cannot work, and return the one-line error."""
    own = ["--data-dir", str(directory / "d"), "--listen-peer-urls", "http://127.0.0.1:0", "--log-level", "error"]
    result = preloaded.run(["knarr.raftstore", *own, *flags])
    assert result.returncode == 1
    lines = [line for line in result.stderr.splitlines() if line.startswith("error: ")]
    assert "Traceback" not in result.stderr
    assert len(lines) == 1
    return lines[0]


def test_sigterm_exits_0_and_releases_the_lock(start_knarr: Any) -> None:
    server = start_knarr()
    assert server.terminate() == 0
    server.start()
    assert server.terminate() == 0


def test_a_data_directory_in_use_is_refused(start_knarr: Any, tmp_path: Path) -> None:
    start_knarr()
    message = startup_error(
        tmp_path, "--data-dir", str(tmp_path / "data"), "--listen-client-urls", "http://127.0.0.1:0"
    )
    assert "is in use by another process" in message


def test_a_port_in_use_is_refused(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        message = startup_error(tmp_path, "--listen-client-urls", f"http://127.0.0.1:{taken.getsockname()[1]}")
    assert "cannot listen on" in message
    assert not (tmp_path / "d").exists()


def test_an_unusable_data_directory_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    message = startup_error(
        tmp_path, "--data-dir", str(tmp_path / "file"), "--listen-client-urls", "http://127.0.0.1:0"
    )
    assert "cannot use --data-dir" in message


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--listen-client-urls", "127.0.0.1:1"], "--listen-client-urls"),
        (["--listen-client-urls", "https://127.0.0.1:0"], "--cert-file"),
        (["--cert-file", "/nope"], "must be set together"),
        (["--cert-file", "/nope", "--key-file", "/nope", "--client-cert-auth"], "--trusted-ca-file"),
        (["--peer-cert-file", "/nope", "--peer-key-file", "/nope"], "--peer-trusted-ca-file"),
        (["--cert-file", "/nope", "--key-file", "/nope", "--trusted-ca-file", "/nope"], "/nope"),
        (["--initial-cluster", "other=http://127.0.0.1:1"], "does not list this member"),
        (["--initial-cluster", "default"], "is not NAME=URL"),
        (["--initial-cluster", "default=http://a b:1"], "is not http://HOST:PORT"),
        (["--election-timeout", "200"], "--election-timeout"),
    ],
)
def test_invalid_flags_are_named(flags: list[str], message: str, tmp_path: Path) -> None:
    assert message in startup_error(tmp_path, *flags)
    assert not (tmp_path / "d").exists()


def test_kubeadms_command_line_is_understood(authority: Any, start_port: Callable[[], int], tmp_path: Path) -> None:
    """As in a control plane's manifest. The variables that ``etcdctl member add`` prints may be in the environment."""
    files = authority(tmp_path).issue("server")
    client, peer, metrics = (f"127.0.0.1:{start_port()}" for _ in range(3))
    flags = [
        f"--advertise-client-urls=https://{client}",
        f"--cert-file={files.cert}",
        "--client-cert-auth=true",
        f"--data-dir={tmp_path / 'data'}",
        "--experimental-initial-corrupt-check=true",
        "--experimental-watch-progress-notify-interval=5s",
        f"--initial-advertise-peer-urls=https://{peer}",
        f"--key-file={files.key}",
        f"--listen-client-urls=https://{client}",
        f"--listen-metrics-urls=http://{metrics}",
        f"--listen-peer-urls=https://{peer}",
        f"--peer-cert-file={files.cert}",
        "--peer-client-cert-auth=true",
        f"--peer-key-file={files.key}",
        f"--peer-trusted-ca-file={files.ca}",
        "--snapshot-count=10000",
        f"--trusted-ca-file={files.ca}",
    ]
    environment = {
        **os.environ,
        "ETCD_NAME": "master",
        "ETCD_INITIAL_CLUSTER": f"master=https://{peer}",
        "ETCD_DATA_DIR": "/dev/null",  # the command line wins
        "ETCD_VERSION": "3.6.0",  # some images set this variable, and it is not a setting
    }
    with subprocess.Popen([sys.executable, "-m", "knarr.raftstore", *flags], env=environment) as process:
        with grpc.secure_channel(client, files.channel_credentials()) as channel:
            members = rpc_pb2_grpc.ClusterStub(channel).MemberList(
                rpc_pb2.MemberListRequest(), wait_for_ready=True, timeout=60
            )
        process.terminate()
    assert [member.name for member in members.members] == ["master"]


def test_a_damaged_log_is_refused(start_knarr: Any, tmp_path: Path) -> None:
    server = start_knarr()

    async def fill() -> None:
        async with Client([server.url]) as client:
            for _ in range(10):
                await client.put(b"a", bytes(100))

    asyncio.run(fill())
    server.kill()
    segment = next((tmp_path / "data/member/wal").iterdir())
    data = bytearray(segment.read_bytes())
    data[400] ^= 1
    segment.write_bytes(data)
    message = startup_error(
        tmp_path, "--data-dir", str(tmp_path / "data"), "--listen-client-urls", "http://127.0.0.1:0"
    )
    assert "is damaged at byte" in message


def test_a_database_without_its_log_is_refused(start_knarr: Any, tmp_path: Path) -> None:
    server = start_knarr()

    async def fill() -> None:
        async with Client([server.url]) as client:
            revision = (await client.put(b"a", b"1")).header.revision
            await client.compact(revision, physical=True)

    asyncio.run(fill())
    server.kill()
    next((tmp_path / "data/member/wal").iterdir()).unlink()
    message = startup_error(
        tmp_path, "--data-dir", str(tmp_path / "data"), "--listen-client-urls", "http://127.0.0.1:0"
    )
    assert "restore both from the same backup" in message


async def test_each_service_reports_serving(knarr_server: Any) -> None:
    async with grpc.aio.insecure_channel(knarr_server.address) as channel:
        health = health_pb2_grpc.HealthStub(channel)
        for name in ("", "etcdserverpb.KV", "etcdserverpb.Watch"):
            response = await health.Check(health_pb2.HealthCheckRequest(service=name))
            assert response.status == health_pb2.HealthCheckResponse.SERVING
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await health.Check(health_pb2.HealthCheckRequest(service="other"))
        assert caught.value.code() is grpc.StatusCode.NOT_FOUND


async def test_mutual_tls_admits_only_clients_of_its_ca(start_knarr_tls: Any, tmp_path: Path) -> None:
    authority, url = start_knarr_tls(mutual=True)
    async with Client([url], authority.issue("client")) as client:
        await client.put(b"a", b"1")
    (tmp_path / "other").mkdir()
    stranger = type(authority)(tmp_path / "other").issue("stranger")
    half = TLS(stranger.cert, stranger.key, authority.file)
    async with Client([url], half, timeout_s=1) as client:
        with pytest.raises(errors.Unavailable):
            await client.put(b"a", b"1")


async def test_without_a_trusted_ca_only_the_server_presents_a_certificate(start_knarr_tls: Any) -> None:
    authority, url = start_knarr_tls()
    credentials = grpc.ssl_channel_credentials(authority.file.read_bytes())
    async with grpc.aio.secure_channel(url.removeprefix("https://"), credentials) as channel:
        await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())


def served_certificate(url: str, files: TLS) -> bytes:
    """Return the certificate that the server currently presents."""
    context = ssl.create_default_context(cafile=str(files.ca))
    context.load_cert_chain(files.cert, files.key)
    host, port = url.removeprefix("https://").split(":")
    with (
        socket.create_connection((host, int(port)), 10) as plain,
        context.wrap_socket(plain, server_hostname=host) as tls,
    ):
        peer_certificate = tls.getpeercert(binary_form=True)
    assert peer_certificate is not None
    return peer_certificate


async def test_renewed_certificates_are_served_without_a_restart(start_knarr_tls: Any) -> None:
    authority, url = start_knarr_tls(mutual=True)
    client = authority.issue("client")
    before = served_certificate(url, client)
    assert served_certificate(url, client) == before
    key = authority.issue("server").key
    after = served_certificate(url, client)
    assert after != before
    async with Client([url], client) as store:  # over the same port, with the negotiated protocol
        await store.put(b"a", b"1")
    key.write_text("half writt")
    assert served_certificate(url, client) == after
