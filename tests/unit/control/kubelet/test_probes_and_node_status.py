"""Probes, images, streams, stats and node status: their pure parts, and probes against real sockets."""

import asyncio
import base64
import json
from dataclasses import replace
from typing import Any

import aiohttp
import pytest
from aiohttp import web as http
from support.reservations import free_port
from support.waiting import until_async

from knarr.control.api.codec import from_json
from knarr.control.client.events import MESSAGE_MAX
from knarr.control.kubelet.api.stats import Sample, rate_nano_cores
from knarr.control.kubelet.cri.images import credentials, pull_policy
from knarr.control.kubelet.node.machine import Machine
from knarr.control.kubelet.node.nodestatus import (
    Identity,
    RuntimeHealth,
    equal_ignoring_heartbeat,
    health_of,
    node_status,
)
from knarr.control.kubelet.probing.hooks import HookFailed, run_hook
from knarr.control.kubelet.probing.http import Http
from knarr.control.kubelet.probing.probes import Prober, Streak, _grpc_health, port_number
from knarr.control.relay import exit_of
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.rpc.serving import new_server
from knarr.rpc.serving import running as serving

MACHINE = Machine(2, 8 << 30, 100 << 30, "host", "mid", "bid", "6.18", "Debian", "amd64")


def test_a_probe_result_changes_only_after_reaching_its_threshold() -> None:
    streak = Streak(True)
    results = []
    for ok in (False, False, True, False, False, False, True, True):
        streak = streak.after(ok, success_threshold=2, failure_threshold=3)
        results.append(streak.result)
    assert results == [True, True, True, True, True, False, False, True]


def test_probe_ports_by_name_and_number() -> None:
    spec = core.Container(name="c")
    spec.ports.add(name="web", containerPort=8080)
    action = core.HTTPGetAction()
    action.port.type = 1
    action.port.strVal = "web"
    assert port_number(spec, action.port) == 8080
    action.port.type = 0
    action.port.intVal = 99
    assert port_number(spec, action.port) == 99


async def test_http_probe_follows_a_real_server(pod: Any, container: Any) -> None:
    healthy = True

    async def handle(request: http.Request) -> http.Response:
        return http.Response(status=200 if healthy else 503)

    app = http.Application()
    app.router.add_get("/ok", handle)
    runner = http.AppRunner(app)
    await runner.setup()
    site = http.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    port = site._server.sockets[0].getsockname()[1]  # type: ignore[union-attr]
    probe = {"httpGet": {"path": "/ok", "port": port}, "periodSeconds": 1, "failureThreshold": 1, "timeoutSeconds": 30}
    spec = {"name": "main", "image": "i", "readinessProbe": probe, "livenessProbe": probe}
    changed = asyncio.Event()
    messages: list[str] = []
    async with aiohttp.ClientSession() as session:
        prober = Prober(None, session, changed.set, lambda s, kind, message: messages.append(message))  # type: ignore[arg-type]
        follow = prober._follow
        ended = list[str]()

        async def note_end(spec: Any, container: Any, ip: str, kind: str, probe: Any) -> None:
            await follow(spec, container, ip, kind, probe)
            ended.append(kind)

        prober._follow = note_end
        running = {"main": container("main", "running")}
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            prober.sync(pod(spec), running, "127.0.0.1", tasks)
            assert not prober.results["main-0"].ready
            await changed.wait()
            assert prober.results["main-0"].ready
            changed.clear()
            healthy = False
            prober.sync(pod(spec, deleting=30), running, "127.0.0.1", tasks)  # services may still route to it
            await changed.wait()
            await until_async(lambda: "Liveness" in ended, "the liveness probe to end")
            assert not prober.results["main-0"].ready and not prober.results["main-0"].failed
            prober.sync(pod(spec), {}, "127.0.0.1", tasks)
            assert prober.results == {}
    assert messages[0] == "failed: HTTP probe failed with statuscode: 503"
    await runner.cleanup()


async def test_a_grpc_probe_bypasses_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()
    monkeypatch.setenv("grpc_proxy", f"http://127.0.0.1:{free_port()}")
    for name in ("no_grpc_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    async with serving(new_server(), [f"127.0.0.1:{port}"]):
        assert (await _grpc_health("127.0.0.1", core.GRPCAction(port=port))).ok


@pytest.mark.parametrize(
    ("kind", "odd"),
    [
        ("tcpSocket", {"host": "a" * 64}),
        ("httpGet", {"host": "a" * 64}),
        ("httpGet", {"httpHeaders": [{"name": "X-Team", "value": "a\nb"}]}),
    ],
)
async def test_an_invalid_host_or_header_fails_the_probe_and_the_hook_not_the_kubelet(
    pod: Any, container: Any, kind: str, odd: dict[str, Any]
) -> None:
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    handler = {kind: {"port": server.sockets[0].getsockname()[1], **odd}}
    spec = {"name": "main", "livenessProbe": {**handler, "failureThreshold": 1}, "lifecycle": {"preStop": handler}}
    changed = asyncio.Event()
    async with server, Http() as client, asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        prober = Prober(None, client, changed.set, lambda *message: None)  # type: ignore[arg-type]
        prober.sync(pod(spec), {"main": container("main", "running")}, "127.0.0.1", tasks)
        await changed.wait()
        assert prober.results["main-0"].failed == "liveness"
        if kind == "httpGet":
            hook = pod(spec).spec.containers[0].lifecycle.preStop
            with pytest.raises(HookFailed):
                await run_hook(hook, core.Container(), "main-0", "127.0.0.1", None, client)  # type: ignore[arg-type]


async def test_the_end_of_a_long_output_of_a_probe_is_kept(pod: Any, container: Any) -> None:
    class Runtime:
        async def call(self, *_: Any) -> cri.ExecSyncResponse:
            return cri.ExecSyncResponse(stderr=b"  frame\n" * 2000 + b"Connection refused", exit_code=1)

    messages: asyncio.Queue[str] = asyncio.Queue()
    spec = {"name": "main", "livenessProbe": {"exec": {"command": ["check"]}, "failureThreshold": 1}}
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        prober = Prober(Runtime(), None, lambda: None, lambda *args: messages.put_nowait(args[2]))  # type: ignore[arg-type]
        prober.sync(pod(spec), {"main": container("main", "running")}, "127.0.0.1", tasks)
        message = await messages.get()
    assert message.endswith("Connection refused") and 10_000 < len(message) < MESSAGE_MAX


def test_pull_policies() -> None:
    def policy(image: str, given: str = "") -> str:
        return pull_policy(core.Container(image=image, imagePullPolicy=given))

    assert policy("web") == policy("web:latest") == policy("host:5000/web") == "Always"
    assert policy("web:1") == policy("host:5000/web@sha256:ab") == "IfNotPresent"
    assert policy("web", "Never") == "Never"


def test_pull_secrets() -> None:
    auths = {
        "registry.example": {"auth": base64.b64encode(b"u:p").decode()},
        "https://index.docker.io/v1/": {"username": "hub", "password": "x"},
    }
    secret = core.Secret(data={".dockerconfigjson": json.dumps({"auths": auths}).encode()})
    (login,) = credentials("registry.example/a/b:1", [secret])
    assert (login.username, login.password) == ("u", "p")
    assert [auth.username for auth in credentials("nginx", [secret])] == ["hub"]
    assert credentials("other.example/x", [secret]) == []


@pytest.mark.parametrize("auths", [None, {"r": 5}, {"r": {"auth": 5}}, {"r": {"username": 5}}, {"r": {"auth": "a"}}])
def test_a_malformed_pull_secret_yields_no_credentials(auths: Any) -> None:
    malformed = core.Secret(data={".dockerconfigjson": json.dumps({"auths": auths}).encode()})
    good = core.Secret(data={".dockercfg": b'{"r": {"username": "u"}}'})
    assert [auth.username for auth in credentials("r/web", [malformed, good])] == ["u"]


def test_exits() -> None:
    causes = {"causes": [{"reason": "ExitCode", "message": "7"}]}
    failed = {"status": "Failure", "reason": "NonZeroExitCode", "message": "m", "details": causes}
    assert exit_of(b'{"status":"Success"}').code == 0
    assert exit_of(json.dumps(failed).encode()).code == 7
    broken = exit_of(b'{"status":"Failure","reason":"InternalError","message":"no such file"}')
    assert (broken.code, broken.message) == (1, "no such file")
    assert exit_of(b"text").message == "text"


def test_rates() -> None:
    assert rate_nano_cores(Sample(0, 0), Sample(500_000_000, 1_000_000_000)) == 500_000_000
    assert rate_nano_cores(None, Sample(1, 1)) == 0
    assert rate_nano_cores(Sample(9, 0), Sample(1, 1)) == 0


def test_node_status() -> None:
    identity = Identity("n1", "192.0.2.1", 10250)
    health = RuntimeHealth("knarr://0.1.0")
    first = node_status(core.NodeStatus(), identity, MACHINE, (), health, 1000)
    assert {name: value.string for name, value in first.capacity.items()} == {
        "cpu": "2", "memory": "8Gi", "ephemeral-storage": "100Gi", "pods": "110",
    }  # fmt: skip
    assert [(c.type, c.status) for c in first.conditions] == [
        ("MemoryPressure", "False"), ("DiskPressure", "False"), ("PIDPressure", "False"), ("Ready", "True"),
    ]  # fmt: skip
    first.capacity["example.com/dongle"].string = "4"  # as users do
    first.capacity["cpu"].string = "64"
    first.CopyFrom(node_status(first, identity, MACHINE, (), health, 1000))
    assert first.allocatable["example.com/dongle"].string == "4"
    assert first.allocatable["cpu"].string == first.capacity["cpu"].string != "64"
    later = node_status(first, identity, MACHINE, (), health, 1010)
    assert equal_ignoring_heartbeat(first, later) and first != later
    down = node_status(first, identity, MACHINE, (), RuntimeHealth("", "runtime is down"), 1020)
    ready = down.conditions[3]
    assert (ready.status, ready.message, ready.lastTransitionTime.seconds) == ("False", "runtime is down", 1020)
    assert down.conditions[0].lastTransitionTime.seconds == 1000


def test_node_status_keeps_the_conditions_of_other_programs() -> None:
    old = core.NodeStatus(conditions=[{"type": "Ready", "status": "Unknown"}, {"type": "KernelDeadlock"}])
    status = node_status(old, Identity("n1", ""), MACHINE, (), RuntimeHealth(), 1000)
    types = [condition.type for condition in status.conditions]
    assert types == ["KernelDeadlock", "MemoryPressure", "DiskPressure", "PIDPressure", "Ready"]
    assert status.conditions[0] == old.conditions[1]


@pytest.mark.parametrize("is_confined", [False, True])
def test_node_status_says_whether_the_kubelet_is_in_a_user_namespace(is_confined: bool) -> None:
    machine = replace(MACHINE, in_user_namespace=is_confined)
    info = node_status(core.NodeStatus(), Identity("n1", ""), machine, (), RuntimeHealth(), 1000).nodeInfo
    assert info.HasField("runningInUserNamespace") and info.runningInUserNamespace is is_confined


def test_node_status_has_swap_and_runtime_features_only_if_there_are_any() -> None:
    health = health_of(cri.VersionResponse(), cri.StatusResponse())
    status = node_status(core.NodeStatus(), Identity("n1", ""), MACHINE, (), health, 1000)
    assert not status.HasField("features") and not status.nodeInfo.HasField("swap")
    health = health_of(cri.VersionResponse(), cri.StatusResponse(features={"supplemental_groups_policy": True}))
    status = node_status(status, Identity("n1", ""), replace(MACHINE, swap_bytes=4096), (), health, 1000)
    assert status.features.supplementalGroupsPolicy and status.nodeInfo.swap.capacity == 4096


def test_runtime_health() -> None:
    version = cri.VersionResponse(runtime_name="knarr", runtime_version="v0.1.0")
    status = cri.StatusResponse()
    status.status.conditions.add(type="RuntimeReady", status=True)
    status.status.conditions.add(type="NetworkReady", status=False, reason="NetworkPluginNotReady", message="no bridge")
    health = health_of(version, status)
    assert health.version == "knarr://0.1.0"
    assert health.problem == "NetworkReady=false reason:NetworkPluginNotReady message:no bridge"


def test_a_grpc_liveness_probe_is_decoded() -> None:
    """A manifest with a gRPC probe decodes into the fields that the prober reads."""
    probe = {"grpc": {"port": 1}, "timeoutSeconds": 2}
    obj = from_json(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "p"},
            "spec": {"containers": [{"name": "c", "image": "i", "livenessProbe": probe}]},
        }
    )
    assert obj.spec.containers[0].livenessProbe.handler.grpc.port == 1
