"""The clients that a cluster's sockets reject, and the revocation of certificates."""

import asyncio
import http.client
import os
import shutil
import ssl
import stat
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest

from knarr.control.api.security.jointokens import TYPE as TOKEN_TYPE
from knarr.ctl.local.state.layout import STORE_CLIENT
from knarr.ctl.local.state.settings_file import read_settings
from knarr.rpc.serving import TLS, open_channel

REST = True
HEALTH = "/grpc.health.v1.Health/Check"


@pytest.fixture(scope="module")
def viewer(cluster: Any) -> TLS:
    cluster.ctl("config", "add-user", "viewer")
    cluster.ctl("create", "rolebinding", "viewer", "--clusterrole=view", "--user=viewer")
    return cluster.layout.tls("user-viewer")


def address(cluster: Any, listener: str) -> str:
    return read_settings(cluster.layout).address(listener)


def status(endpoint: str, tls: TLS, path: str, body: str | None = None) -> int | None:
    """The status of an HTTPS request; None if the server refuses the certificate."""
    with closing(http.client.HTTPSConnection(endpoint, context=tls.client_context(["http/1.1"]))) as connection:
        try:
            connection.request("POST" if body else "GET", path, body)
            return connection.getresponse().status
        except OSError:
            return None


async def code(endpoint: str, tls: TLS, method: str) -> grpc.StatusCode:
    async with open_channel(endpoint, tls) as channel:
        call = channel.unary_unary(method)(b"", timeout=30)
        return await call.code()


def test_the_store_rejects_certificates_of_the_cluster_ca(cluster: Any, viewer: TLS) -> None:
    own = cluster.layout.tls(STORE_CLIENT)
    store = address(cluster, "store")
    peers = address(cluster, "store-peer")
    read = ("/v3/kv/range", '{"key": "YQ=="}')
    assert status(store, own, *read) == 200
    assert {asyncio.run(code(endpoint, own, HEALTH)) for endpoint in (store, peers)} == {grpc.StatusCode.OK}
    for identity in (viewer, *map(cluster.layout.tls, ("kubelet", "admin", "apiserver-client"))):
        tls = replace(identity, ca=own.ca)
        assert status(store, tls, *read) is None
        assert {asyncio.run(code(endpoint, tls, HEALTH)) for endpoint in (store, peers)} == {
            grpc.StatusCode.UNAVAILABLE
        }
    assert status(address(cluster, "rest"), replace(own, ca=viewer.ca), "/api") is None
    assert "/registry/namespaces/default" in cluster.ctl(
        "store", "get", "/registry/namespaces/", "--prefix", "--keys-only"
    )
    assert cluster.ctl("--endpoints", f"https://{store}", "store", "status")


def test_the_kubelet_denies_viewers_and_nodes(cluster: Any, viewer: TLS) -> None:
    kubelet = address(cluster, "kubelet")
    stats = "/knarr.node.v1.Node/Stats"
    assert asyncio.run(code(kubelet, cluster.layout.admin_tls(), stats)) is grpc.StatusCode.OK
    for tls in (viewer, cluster.layout.tls("proxy"), cluster.layout.tls("kubelet")):
        assert asyncio.run(code(kubelet, tls, stats)) is grpc.StatusCode.PERMISSION_DENIED
    assert {status(kubelet, viewer, path) for path in ("/pods", "/metrics", "/logs/", "/configz")} == {403}


def test_api_server_metrics_require_authorization_on_both_ports(cluster: Any, viewer: TLS) -> None:
    for endpoint in (address(cluster, "apiserver"), address(cluster, "rest")):
        assert [status(endpoint, tls, "/metrics") for tls in (cluster.layout.admin_tls(), viewer)] == [200, 403]


def test_only_root_opens_the_unix_sockets_and_pushes_images(cluster: Any) -> None:
    for path in (cluster.layout.runtime_socket, cluster.layout.supervisor_socket):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
    with closing(http.client.HTTPConnection(address(cluster, "registry"))) as connection:
        connection.connect()
        os.fchown(connection.sock.fileno(), 65534, -1)  # as if that user had opened it
        connection.request("POST", "/v2/web/blobs/uploads/")
        assert connection.getresponse().status == 403


def test_the_last_ten_backups_are_kept_for_root_alone(cluster: Any) -> None:
    directory = cluster.layout.backups
    cluster.ctl("backup", "create")
    [first] = directory.iterdir()
    assert [stat.S_IMODE(path.stat().st_mode) for path in (directory, first)] == [0o700, 0o600]
    older = [directory / f"auto-200001{day}-000000Z.tar" for day in range(10, 20)]
    for path in (*older, directory / "mine.tar"):
        path.touch()
    first.unlink()
    cluster.ctl("backup", "create")
    assert [path.exists() for path in older] == [False] + [True] * 9 and len([*directory.iterdir()]) == 11


def copy_credentials(tls: TLS, directory: Path) -> TLS:
    return replace(tls, cert=Path(shutil.copy(tls.cert, directory)), key=Path(shutil.copy(tls.key, directory)))


def test_a_revoked_certificate_is_rejected_and_the_user_can_get_another(
    cluster: Any, viewer: TLS, tmp_path: Path
) -> None:
    lost = copy_credentials(viewer, tmp_path)
    pods = "/api/v1/namespaces/default/pods"
    assert status(address(cluster, "rest"), lost, pods) == 200
    cluster.ctl("certificate", "revoke", "viewer")
    cluster.ctl("config", "add-user", "viewer")
    assert [status(address(cluster, "rest"), tls, pods) for tls in (lost, viewer)] == [401, 200]
    for name in ("kubernetes-admin", f"node/{read_settings(cluster.layout).node_name}"):
        assert "ctl recover --new-keys" in cluster.run("certificate", "revoke", name).stderr


def test_new_keys_invalidate_the_admin_certificate_and_all_tokens(cluster: Any, tmp_path: Path) -> None:
    layout = cluster.layout
    token = cluster.ctl("create", "token", "default").strip()
    leaked = copy_credentials(layout.admin_tls(), tmp_path)
    leaked_store = copy_credentials(layout.tls(STORE_CLIENT), tmp_path)
    cluster.ctl("create", "configmap", "kept")
    cluster.ctl("create", "secret", "generic", "bootstrap-token-abcdef", "-n", "kube-system", "--type", TOKEN_TYPE)
    assert "needs no other control plane" in cluster.run("recover").stderr
    assert "recovered with new keys" in cluster.ctl("recover", "--new-keys")
    for listener, tls in (("rest", leaked), ("kubelet", leaked), ("store", leaked_store)):
        assert status(address(cluster, listener), tls, "/version") is None
    assert status(address(cluster, "rest"), layout.admin_tls(), "/api/v1/namespaces/default/configmaps/kept") == 200
    assert "bootstrap-token" not in cluster.ctl("get", "secrets", "-n", "kube-system")
    trusting = ssl.create_default_context(cafile=leaked.ca)
    with closing(http.client.HTTPSConnection(address(cluster, "rest"), context=trusting)) as connection:
        connection.request("GET", "/api", headers={"Authorization": f"Bearer {token}"})
        assert connection.getresponse().status == 401
