"""Third-party Python clients against both our store and real etcd. Each scenario is in a ``drive_*.py``."""

import importlib.util
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import grpc
import pytest

from knarr.protos.etcd import auth_pb2, rpc_pb2, rpc_pb2_grpc

pytestmark = pytest.mark.timeout(180)


def drive(client: str, *words: str) -> list[str]:
    """Return the steps that the client completed. Fail with the client's output unless it completed all of them."""
    if importlib.util.find_spec(client) is None:
        pytest.skip(f"PyPI's {client} is not installed")
    # etcd3's generated code is from before protobuf 4, which only the pure Python implementation reads.
    environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    command = [sys.executable, str(Path(__file__).with_name(f"drive_{client}.py")), *words]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=150)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.split()


def clear(address: str) -> None:
    with grpc.insecure_channel(address) as channel:
        rpc_pb2_grpc.KVStub(channel).DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0"), timeout=30)


@pytest.mark.parametrize("client", ["etcd3", "aetcd"])
def test_the_client_finds_what_it_expects(client: str, any_server: Any) -> None:
    clear(any_server.address)
    parts = drive(client, any_server.address.split(":")[1])
    assert parts == ["kv", "transactions", "watches", "leases_and_locks", "cluster", "compaction"]


def test_etcd3gw_finds_what_it_expects_over_http(any_server: Any) -> None:
    clear(any_server.address)
    parts = drive("etcd3gw", any_server.address.split(":")[1])
    assert parts == ["kv", "watches", "leases_and_locks", "cluster"]


def enable_auth(channel: grpc.Channel) -> None:
    """A user ``user`` whose role has the keys ``mine/``."""
    auth = rpc_pb2_grpc.AuthStub(channel)
    for user in ("root", "user"):
        auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=user, password="secret"))
        auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name=user))
        auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user=user, role=user))
    permission = auth_pb2.Permission(key=b"mine/", range_end=b"mine0", permType=auth_pb2.Permission.READWRITE)
    auth.RoleGrantPermission(rpc_pb2.AuthRoleGrantPermissionRequest(name="user", perm=permission))
    auth.AuthEnable(rpc_pb2.AuthEnableRequest())


def test_aetcd_logs_in(start_knarr: Any) -> None:
    server = start_knarr()
    with grpc.insecure_channel(server.address) as channel:
        enable_auth(channel)
    assert drive("aetcd", server.address.split(":")[1], "user", "secret") == ["permissions"]


def test_etcd3_logs_in(start_knarr_tls: Any) -> None:
    authority, url = start_knarr_tls()
    address = url.removeprefix("https://")
    credentials = grpc.ssl_channel_credentials(authority.file.read_bytes())
    with grpc.secure_channel(address, credentials) as channel:
        enable_auth(channel)
    assert drive("etcd3", address.split(":")[1], "user", "secret", str(authority.file)) == ["permissions"]
