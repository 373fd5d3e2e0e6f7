"""Our kubelet's HTTP API with Kubernetes clients, and our API server with Kubernetes kubelets."""

import asyncio
import json
import re
from typing import Any

import aiohttp
import grpc
import pytest
from support.kubelet_pods import FOREVER, Manifest, log_is, log_of, run_in

from knarr.control.api.cluster import nodes
from knarr.control.client import errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.metrics_v1beta1_pb2 import PodMetrics
from knarr.protos.knarr import stream_pb2

# One worker runs all these tests: they share a control plane per runtime, and need exclusive use of the pod CIDRs.
pytestmark = [pytest.mark.root, pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("kubelet")]


async def test_kubernetes_programs_use_the_http_api_of_the_kubelet(plane: Any, manifest: Manifest) -> None:
    """The requests of Kubernetes' apiserver, metrics-server and Prometheus."""
    probe = {"readinessProbe": {"exec": {"command": ["ls"]}, "periodSeconds": 1}}
    script = "echo one; until [ -e /tmp/go ]; do sleep 0.05; done; echo two >&2; exec sleep 1000"
    await plane.client.create(manifest("asked", ["sh", "-c", script], probe))
    pod = await plane.until(lambda: plane.running("asked"))
    await plane.until(lambda: log_is(plane, "asked", "one\n"))  # runtimes do not keep the order between streams
    await run_in(plane, "asked", ["touch", "/tmp/go"])
    port = (await plane.client.get(core.Node, pod.spec.nodeName)).status.daemonEndpoints.kubeletEndpoint.Port
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as http:

        async def get(path: str, method: str = "GET", code: int = 200) -> str:
            async with http.request(method, path) as response:
                text = await response.text()
                assert response.status == code, text
                return text

        await plane.until(lambda: log_is(plane, "asked", "one\ntwo\n"))
        log = "/containerLogs/default/asked/main"
        assert await get(f"{log}?tailLines=1") == "two\n"
        assert await get(f"{log}?stream=Stdout&timestamps=true") != "one\n" == await get(f"{log}?stream=Stdout")
        assert await get(f"{log}?limitBytes=2&sinceSeconds=1000") == "on"
        assert "not found" in await get(f"{log}?previous=true", code=400)
        assert "whole number" in await get(f"{log}?tailLines=x", code=400)
        assert 'container "other" not found' in await get("/containerLogs/default/asked/other", code=404)
        assert await get("/run/default/asked/main?cmd=id%20-u", "POST") == "0\n"
        assert "Upgrade request required" in await get("/exec/default/asked/main?command=ls&output=1", code=400)
        query = "command=sh&command=-c&command=read+x;echo+$x;exit+3&input=1&output=1"
        url = f"/exec/default/asked/{pod.metadata.uid}/main?{query}"
        async with http.ws_connect(url, protocols=("v4.channel.k8s.io",)) as socket:
            await socket.send_bytes(b"\0hello\n")
            received = [message.data async for message in socket if len(message.data) > 1]
        assert received[0] == b"\1hello\n" and b'"NonZeroExitCode"' in received[-1]
        assert [item["metadata"]["name"] for item in json.loads(await get("/pods"))["items"]] == ["asked"]
        (live,) = json.loads(await get("/runningpods/"))["items"]
        assert live["metadata"]["uid"] == pod.metadata.uid and live["spec"]["containers"][0]["name"] == "main"
        summary = json.loads(await get("/stats/summary"))
        assert summary["node"]["nodeName"] == pod.spec.nodeName and summary["node"]["memory"]["workingSetBytes"] > 0
        assert summary["node"]["memory"]["rssBytes"] > 0  # clients in Go dereference it
        assert summary["pods"][0]["containers"][0]["memory"]["workingSetBytes"] > 0
        resource = await get("/metrics/resource")
        labels = 'container="main",namespace="default",pod="asked"'
        assert re.search(rf"^container_cpu_usage_seconds_total{{{labels}}} [\d.]+ \d{{13}}$", resource, re.MULTILINE)
        assert f"container_start_time_seconds{{{labels}}}" in resource and "node_memory_working_set_bytes" in resource
        assert "kubelet_running_pods 1" in await get("/metrics")
        assert 'probe_type="Readiness",result="successful"' in await get("/metrics/probes")
        if plane.runtime.name != "containerd":  # Debian's containerd has no pod metrics
            assert re.search(r'container_memory_rss{container="main".*pod="asked"', await get("/metrics/cadvisor"))
            assert re.search(r'container_start_seconds_count{runtime="knarr"} [1-9]', await get("/metrics/runtime"))
        assert json.loads(await get("/configz"))["kubeletconfig"]["port"] == port
        assert await get("/healthz") == "ok"
        assert "<a href=" in await get("/logs/")
        await get("/nothing", code=404)
        await get("/run/default/asked/main", code=405)


async def test_the_apiserver_reaches_the_kubelets_of_kubernetes(
    plane: Any, manifest: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It uses their HTTP API. Our kubelet serves that too, and stands in for one of them here."""
    monkeypatch.setattr(nodes, "VERSION_SUFFIX", "-other")
    await plane.client.create(manifest("far", FOREVER, hostNetwork=True))
    pod = await plane.until(lambda: plane.running("far"))
    await plane.until(lambda: log_is(plane, "far", "started\n"))
    assert await run_in(plane, "far", ["sh", "-c", "echo out; echo err >&2; exit 3"]) == ("out\n", "err\n", 3)
    assert await run_in(plane, "far", ["cat"], stdin=b"hello" * 20_000) == ("hello" * 20_000, "", 0)
    with pytest.raises(errors.BadRequest, match="far on node test-node: previous terminated container"):
        await log_of(plane, "far", previous=True)

    async def reverse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((await reader.readexactly(3))[::-1])
        writer.close()

    server = await asyncio.start_server(reverse, "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        assert await _forward(plane, "far", port, b"abc") == b"cba"
    if plane.runtime.name != "containerd":  # it does not report a refused connection
        with pytest.raises(errors.InternalError, match=f"port {port}.*failed"):
            await _forward(plane, "far", port, b"abc")
    used = await plane.client.get(PodMetrics, "far", namespace="default")
    assert used.containers[0].usage["memory"].string not in ("", "0")
    await plane.client.delete(core.Pod, pod.metadata.name, namespace="default")


async def test_port_forward_propagates_the_clients_eof(plane: Any, manifest: Manifest) -> None:
    received: asyncio.Queue[bytes] = asyncio.Queue()

    async def read_all(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.put_nowait(await reader.read())
        writer.close()

    await plane.client.create(manifest("listener", FOREVER, hostNetwork=True))
    await plane.until(lambda: plane.running("listener"))
    async with await asyncio.start_server(read_all, "127.0.0.1", 0) as server:
        for data in (b"", b"abc"):
            await _forward(plane, "listener", server.sockets[0].getsockname()[1], data)
            assert await asyncio.wait_for(received.get(), 60) == data


async def _forward(plane: Any, name: str, port: int, data: bytes) -> bytes:
    call = plane.client.port_forward()
    start = stream_pb2.PortForwardStart(namespace="default", pod=name, port=port)
    for request in ({"start": start}, {"data": data}, {"closed": True}):
        await call.write(stream_pb2.PortForwardRequest(**request))
    try:
        async with asyncio.timeout(60):
            return b"".join([message.data async for message in call])
    except grpc.aio.AioRpcError as err:
        raise plane.client.api_error(err) from err
