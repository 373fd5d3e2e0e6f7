"""A load for any Kubernetes API: register nodes without kubelets, create pods, and wait until all are bound."""

import asyncio
import json
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import aiohttp
from bench import workloads
from bench.kube import Endpoint
from bench.report import Skip
from support.waiting import until_async

CONNECTIONS = 32
PROBE_PAUSE_S = 0.1
RENEW_S = 15
SETTLE_S = 0.5
NAMESPACE = "/api/v1/namespaces/bench"
PODS = f"{NAMESPACE}/pods"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
CAPACITY = {"cpu": "32", "memory": "128Gi", "pods": "110", "ephemeral-storage": "100Gi"}


@dataclass
class Result:
    """Rates in pods per second, latencies in ms by request, and CPU time in seconds by component."""

    created: float = 0.0
    bound: float = 0.0
    latencies: dict[str, list[float]] = field(default_factory=dict)
    cpu_s: Counter[str] = field(default_factory=Counter)


class Client:
    """JSON requests over a pool of HTTP/1.1 connections."""

    def __init__(self, endpoint: Endpoint, connections: int) -> None:
        connector = aiohttp.TCPConnector(ssl=endpoint.tls(), limit=connections)
        self.session = aiohttp.ClientSession(endpoint.url, connector=connector)

    async def call(self, method: str, path: str, body: Any = None) -> Any:
        """Return the decoded response. Raises Skip if the request fails."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else json.dumps(body)
        async with self.session.request(method, path, data=data, headers={"Content-Type": content_type}) as response:
            text = await response.read()
        if response.status >= 300:
            raise Skip(f"{method} {path}: {response.status} {text[:300]!r}")
        return json.loads(text)


async def bind_pods(endpoint: Endpoint, nodes: int, pods: int, cpu_s: Callable[[], Counter[str]]) -> Result:
    """Run the load. ``cpu_s`` returns the CPU time that each component has used so far. Raises Skip."""
    client = Client(endpoint, CONNECTIONS)
    prober = Client(endpoint, 1)
    result = Result()
    async with client.session, prober.session:
        await client.call("POST", "/api/v1/namespaces", {"metadata": {"name": "bench"}})
        await until_async(lambda: client.call("GET", f"{NAMESPACE}/serviceaccounts/default"), retry_on=Skip)
        await _for_each(nodes, lambda number: _register(client, number))
        background = [asyncio.create_task(_renew_leases(client, nodes))]
        try:
            await _wait_for_node_controllers(client)
            # The first pod is not timed: it shows that the scheduler has started.
            await _create_pod(client, pods)
            await until_async(lambda: _are_bound(client), "the first binding")
            before = cpu_s()
            start = time.monotonic()
            background.append(asyncio.create_task(_probe(prober, f"{PODS}/p{pods:05}", result)))
            await _for_each(pods, lambda number: _create_pod(client, number))
            result.created = pods / (time.monotonic() - start)
            await until_async(lambda: _are_bound(client), "all bindings", 600)
            result.bound = pods / (time.monotonic() - start)
            result.cpu_s = cpu_s() - before
        finally:
            failures = [task.exception() for task in background if not task.cancel()]
            await asyncio.wait(background)
    if failures:
        raise Skip(f"a background request failed: {failures[0]}")
    return result


async def _for_each(count: int, work: Callable[[int], Awaitable[Any]], at_once: int = CONNECTIONS) -> None:
    numbers = iter(range(count))

    async def worker() -> None:
        for number in numbers:
            await work(number)

    await asyncio.gather(*(worker() for _ in range(at_once)))


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


async def _register(client: Client, number: int) -> None:
    name = f"node-{number:05}"
    now = _now()[:19] + "Z"
    labels = {"type": "bench", "kubernetes.io/hostname": name, "zone": f"z{number % 3}"}
    await client.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}})
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": now, "lastTransitionTime": now}
    status = {"capacity": CAPACITY, "allocatable": CAPACITY, "conditions": [ready]}
    await client.call("PATCH", f"/api/v1/nodes/{name}/status", {"status": status})
    lease = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": _now()}
    await client.call("POST", LEASES, {"metadata": {"name": name}, "spec": lease})


async def _renew_leases(client: Client, nodes: int) -> None:
    async def renew(number: int) -> None:
        await client.call("PATCH", f"{LEASES}/node-{number:05}", {"spec": {"renewTime": _now()}})

    while True:
        await asyncio.sleep(RENEW_S)
        await _for_each(nodes, renew, at_once=4)


async def _create_pod(client: Client, number: int) -> None:
    await client.call("POST", PODS, workloads.pod(f"p{number:05}", number, nodeSelector={"type": "bench"}))


async def _wait_for_node_controllers(client: Client) -> None:
    """Wait until no node has a taint, and none has changed for SETTLE_S."""
    first_seen: dict[int, float] = {}

    async def are_settled() -> bool:
        nodes = (await client.call("GET", "/api/v1/nodes?labelSelector=type%3Dbench"))["items"]
        newest = max(int(node["metadata"]["resourceVersion"]) for node in nodes)
        unchanged_s = time.monotonic() - first_seen.setdefault(newest, time.monotonic())
        return unchanged_s > SETTLE_S and not any(node.get("spec", {}).get("taints") for node in nodes)

    await until_async(are_settled, "the node controllers", 120)


async def _are_bound(client: Client) -> bool:
    return not (await client.call("GET", f"{PODS}?fieldSelector=spec.nodeName%3D&limit=1"))["items"]


async def _probe(client: Client, pod: str, result: Result) -> None:
    """Record the latency that another user of the cluster sees, until canceled."""
    while True:
        for name, *request in (
            ("get a pod", "GET", pod),
            ("patch a namespace", "PATCH", NAMESPACE, {"metadata": {"annotations": {"at": _now()}}}),
            ("list 500 pods", "GET", f"{PODS}?limit=500"),
        ):
            start = time.monotonic()
            await client.call(*request)
            result.latencies.setdefault(name, []).append((time.monotonic() - start) * 1e3)
        await asyncio.sleep(PROBE_PAUSE_S)
