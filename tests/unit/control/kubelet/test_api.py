"""The kubelet's HTTP API: authorization and response formats."""

import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import aiohttp
import grpc
import pytest

from knarr.control.api.cluster.nodes import runs_knarr_kubelet
from knarr.control.apiserver.kubelets import log_query, stats_of
from knarr.control.client import Client
from knarr.control.kubelet.api import logfiles, metrics, summary
from knarr.control.kubelet.api.access import Access, caller_of, subresources
from knarr.control.kubelet.api.server import http_server, log_request
from knarr.control.kubelet.api.stats import Sample
from knarr.control.kubelet.api.targets import _leftover_log
from knarr.control.kubelet.api.volumestats import VolumeStats
from knarr.control.kubelet.storage.mounts import mount_tmpfs
from knarr.linux import procfs
from knarr.linux.unmounting import unmount
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import rbac_v1_pb2 as rbac
from knarr.protos.k8s.authentication_v1_pb2 import TokenRequest
from knarr.protos.knarr import stream_pb2 as stream
from knarr.rpc.serving import running, shared_server
from knarr.rpc.tls import TLS


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/containerLogs/default/web/c", ["proxy"]),
        ("/metrics", ["metrics"]),
        ("/metrics/cadvisor", ["metrics"]),
        ("/metricsx", ["proxy"]),
        ("/stats/summary", ["stats"]),
        ("/logs/", ["log"]),
        ("/pods", ["pods", "proxy"]),
        ("/runningpods/", ["pods", "proxy"]),
        ("/healthz", ["healthz", "proxy"]),
    ],
)
def test_each_path_requires_permission_on_a_node_subresource(path: str, expected: list[str]) -> None:
    assert subresources(path) == expected


def test_a_certificate_names_user_and_groups() -> None:
    subject = ((("organizationName", "a"),), (("organizationName", "b"),), (("commonName", "joe"),))
    assert caller_of({"subject": subject}).name == "joe"
    assert caller_of({"subject": subject}).groups == ("a", "b", "system:authenticated")


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def admin(store: Any, authority: Any, make_server: Any) -> AsyncIterator[Client]:
    """The client of an administrator, for an apiserver that issues tokens."""
    tls = authority.issue("kube-apiserver", "system:masters")
    server = make_server(store.url, tls, signing_key=tls.key)
    await server.start()
    async with Client(server.address, tls) as client:
        client.where = server.address  # type: ignore[attr-defined]
        yield client
    await server.stop()


async def test_clients_need_a_certificate_or_a_token_and_a_permission(
    admin: Any, authority: Any, free_port: int
) -> None:
    await admin.create(core.ServiceAccount(metadata={"name": "prometheus", "namespace": "default"}))
    rule = {"apiGroups": [""], "resources": ["nodes/metrics"], "verbs": ["get"]}
    await admin.create(rbac.ClusterRole(metadata={"name": "scraper"}, rules=[rule]))
    subject = {"kind": "ServiceAccount", "name": "prometheus", "namespace": "default"}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "scraper"}
    await admin.create(rbac.ClusterRoleBinding(metadata={"name": "scraper"}, subjects=[subject], roleRef=role))
    await admin.list(rbac.ClusterRoleBinding)
    token = (await admin.create_token("default", "prometheus", TokenRequest())).status.token
    own = authority.issue("system:node:n1", "system:nodes")
    kubelet: Any = SimpleNamespace(
        workers={}, services=SimpleNamespace(runtime=None, node=SimpleNamespace(name="n1")), pods=None
    )
    address = f"127.0.0.1:{free_port}"
    trusting = ssl.create_default_context(cafile=authority.ca)
    async with Client(admin.where, own) as client:
        server = shared_server(lambda: lambda: http_server(kubelet, Access(client, "n1"), {"port": free_port}))
        async with (
            running(server, [address], TLS(own.cert, own.key, own.ca, tokens=True)),
            aiohttp.ClientSession(f"https://{address}") as http,
        ):

            async def get(path: str, token: str = "", tls: ssl.SSLContext = trusting) -> tuple[int, str]:
                headers = {"Authorization": f"Bearer {token}"} if token else {}
                async with http.get(path, headers=headers, ssl=tls) as response:
                    return response.status, await response.text()

            assert (await get("/metrics"))[0] == (await get("/metrics", token[:-4]))[0] == 401
            code, text = await get("/metrics", token)
            assert code == 200 and 'kubelet_node_name{node="n1"} 1' in text
            who = "user=system:serviceaccount:default:prometheus, verb=get, resource=nodes"
            assert await get("/configz", token) == (403, f"Forbidden ({who}, subresource(s)=[configz proxy])\n")
            masters = authority.issue("apiserver", "system:masters").client_context(["http/1.1"])
            assert (await get("/configz", tls=masters))[0] == 200
            others = authority.issue("system:node:n2", "system:nodes").client_context(["http/1.1"])
            assert (await get("/configz", tls=others))[0] == 403

            unknown = grpc.ssl_channel_credentials(own.ca.read_bytes())
            async with grpc.aio.secure_channel(address, unknown) as channel:
                with pytest.raises(grpc.aio.AioRpcError) as caught:
                    await channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=5)
            assert caught.value.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


def test_log_options_survive_the_round_trip_to_a_kubelet() -> None:
    target = stream.ContainerRef(namespace="n", pod="p", container="c")
    request = stream.LogRequest(target=target, follow=True, tail_lines=0, since_time_ns=1_000_000_005, limit_bytes=7)
    assert log_query(request)["sinceTime"] == "1970-01-01T00:00:01.000000005Z"
    assert log_request(log_query(request), target) == request
    for query in ({"stream": "stdout"}, {"tailLines": "-1"}, {"sinceTime": "yesterday"}):
        with pytest.raises(ValueError, match=r"stdout|whole number|yesterday"):
            log_request(query, target)


def test_a_knarr_kubelet_is_recognized_by_its_version() -> None:
    versions = {"": True, "v1.36.0-knarr": True, "v1.36.2": False, "v1.33.1+k3s1": False}
    for version, expected in versions.items():
        assert runs_knarr_kubelet(core.Node(status={"nodeInfo": {"kubeletVersion": version}})) is expected


def test_usage_is_summed_and_read_back() -> None:
    device = procfs.Device("eth0: 1 0 2 0 0 0 0 0 3 0 4 0 0 0 0 0")
    machine = summary.HostUsage("n1", 5.0, 9 * 10**9, 4 * 10**9, (60, 100), (90, 100), None, (device,))
    labels = {"io.kubernetes.pod.uid": "u", "io.kubernetes.pod.name": "p", "io.kubernetes.pod.namespace": "n"}
    stats = []
    for number, name in enumerate(("b", "a")):
        entry = cri.ContainerStats(attributes={"id": name, "labels": {**labels, "io.kubernetes.container.name": name}})
        entry.attributes.metadata.name = name
        entry.cpu.timestamp = entry.memory.timestamp = 8 * 10**9
        entry.cpu.usage_core_nano_seconds.value = 10**9
        entry.memory.working_set_bytes.value = 10 + number
        stats.append(entry)
    measured = summary.Measurements(machine, stats, started={"a": 3.5})
    assert summary.samples_of(measured)["a"] == Sample(10**9, 8 * 10**9)
    built = summary.build(measured, {"a": 5, "b": 7, summary.NODE: 11})
    (pod,) = built["pods"]
    assert [container["name"] for container in pod["containers"]] == ["a", "b"]
    assert (pod["cpu"]["usageNanoCores"], pod["memory"]["workingSetBytes"]) == (12, 21)
    assert built["node"]["network"]["name"] == "eth0" and built["node"]["memory"]["workingSetBytes"] == 40
    usage = stats_of(built)
    assert (usage.node.cpu_nano_cores, usage.pods[0].containers[1].usage.cpu_nano_cores) == (11, 7)
    assert usage.pods[0].usage.timestamp_ns == 8 * 10**9
    text = metrics.resources(built)
    assert 'container_start_time_seconds{container="a",namespace="n",pod="p"} 3.5' in text
    assert 'container="b",namespace="n",pod="p"} 1.0 8000' in text and "node_cpu_usage_seconds_total 4.0 9000" in text


@pytest.mark.root
async def test_a_full_volume_has_zero_bytes_available(tmp_path: Path, pod: Any) -> None:
    web = pod(volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "full"}}])
    subject = SimpleNamespace(pod=web, runtime=None, volume_paths={"data": str(tmp_path)})
    workers: Any = [SimpleNamespace(uid="u1", is_active=True, subject=subject)] * 2
    mount_tmpfs(tmp_path, 1 << 16)
    try:
        (tmp_path / "file").write_bytes(bytes(1 << 16))
        page = metrics.kubelet_metrics("n1", workers, await VolumeStats().read(workers))
    finally:
        unmount(tmp_path)
    labels = '{namespace="default",persistentvolumeclaim="full"}'
    assert page.count(f"kubelet_volume_stats_available_bytes{labels} 0\n") == 1
    assert f"kubelet_volume_stats_used_bytes{labels} 65536\n" in page


def test_symlinks_cannot_escape_the_log_directory(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("secret")
    root = tmp_path / "log"
    (root / "a&b").mkdir(parents=True)
    (root / "a&b" / "own").write_text("own")
    (root / "out").symlink_to(tmp_path / "secret")
    (root / "in").symlink_to("a&b/own")
    assert logfiles.open_log("", root) == (
        '<pre>\n<a href="a%26b/">a&amp;b/</a>\n<a href="in">in</a>\n<a href="out">out</a>\n</pre>\n'
    )
    opened = logfiles.open_log("in", root)
    assert not isinstance(opened, str)
    with opened:
        assert opened.read() == b"own"
    for path in ("out", "../secret", "/../secret"):
        with pytest.raises(FileNotFoundError):
            logfiles.open_log(path, root)


def test_the_previous_log_outlives_a_restart_of_the_node(pod: Any, tmp_path: Path) -> None:
    web = pod()
    web.status.containerStatuses.add(name="main", restartCount=3, state={"running": {}})
    worker = SimpleNamespace(
        subject=SimpleNamespace(pod=web), services=SimpleNamespace(node=SimpleNamespace(log_root=tmp_path))
    )
    assert _leftover_log(worker, "main", True) is None
    (log := tmp_path / "default_web_u1/main/2.log").parent.mkdir(parents=True)
    log.touch()
    assert (_leftover_log(worker, "main", True), _leftover_log(worker, "main", False)) == (log, None)
