"""The clients of a soak test, and the record of what was acknowledged to them."""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from knarr.control.client import Client, errors
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

NAMESPACE = "default"
IMAGE = "soak.invalid/busybox:host"
REPLICAS = 3
COMPLETIONS = 2
KEPT = 200
"""The approximate number of config maps at any time. Older ones are deleted, and must then stay deleted."""
LOST_S = 1
"""How long a pod stays on an unreachable node."""

SERVER = """
trap 'busybox sleep 3; exit' TERM
busybox mkdir /w; echo $HOSTNAME >/w/index.html
busybox httpd -f -p 80 -h /w & wait
"""
"""After SIGTERM, the server keeps running briefly, until it no longer receives requests."""

Times = deque[tuple[float, bool]]
"""The time of each attempt, and whether it succeeded."""


@dataclass
class Ledger:
    """The writes that the API server has acknowledged, and the outcome of each call."""

    there: dict[str, None] = field(default_factory=dict)
    gone: set[str] = field(default_factory=set)
    writes: Times = field(default_factory=deque)
    requests: Times = field(default_factory=deque)
    jobs: int = 0
    rollouts: int = 0
    wrong: list[str] = field(default_factory=list)


async def repeat(work: Callable[[], Awaitable[None]], every_s: float, end: asyncio.Event) -> None:
    """Call ``work`` repeatedly. An API error aborts only the current call."""
    while not end.is_set():
        try:
            await work()
        except errors.ApiError, TimeoutError:
            pass
        await asyncio.sleep(every_s)


def write(client: Client, ledger: Ledger) -> Callable[[], Awaitable[None]]:
    """Create a config map, and delete the oldest one."""
    number = 0

    async def once() -> None:
        nonlocal number
        number += 1
        name = f"soak-{number}"
        try:
            await client.create(core.ConfigMap(metadata=_meta(name, "writer"), data={"number": str(number)}))
            ledger.there[name] = None
            if len(ledger.there) > KEPT:
                oldest = next(iter(ledger.there))
                del ledger.there[oldest]  # before the call: if it fails, the object may or may not exist
                await client.delete(core.ConfigMap, oldest, NAMESPACE)
                ledger.gone.add(oldest)
        except BaseException:
            ledger.writes.append((time.monotonic(), False))
            raise
        ledger.writes.append((time.monotonic(), True))

    return once


def run_jobs(client: Client, ledger: Ledger) -> Callable[[], Awaitable[None]]:
    """Create a job, and delete those that are complete."""
    number = 0

    async def once() -> None:
        nonlocal number
        for job in (await client.list(batch.Job, NAMESPACE, label_selector="soak=job")).items:
            if any(condition.type == "Complete" and condition.status == "True" for condition in job.status.conditions):
                await client.delete(batch.Job, job.metadata.name, NAMESPACE, propagation="Background")
                ledger.jobs += 1
        number += 1
        job = batch.Job(metadata=_meta(f"job-{number}", "job"))
        job.spec.completions = job.spec.parallelism = COMPLETIONS
        job.spec.backoffLimit = 100
        _fill(job.spec.template, "job", "busybox sleep 1")
        job.spec.template.spec.restartPolicy = "Never"
        await client.create(job)

    return once


def roll(client: Client, ledger: Ledger) -> Callable[[], Awaitable[None]]:
    """Begin a rollout when the last one is complete."""

    async def once() -> None:
        deployment = await client.get(apps.Deployment, "web", NAMESPACE)
        status = deployment.status
        counts = {status.replicas, status.updatedReplicas, status.availableReplicas}
        if status.observedGeneration == deployment.metadata.generation and counts == {REPLICAS}:
            stamp = {"soak/at": str(time.time())}
            patch = {"spec": {"template": {"metadata": {"annotations": stamp}}}}
            await client.patch(apps.Deployment, "web", patch, NAMESPACE)
            ledger.rollouts += 1

    return once


def ask(host: str, ledger: Ledger) -> Callable[[], Awaitable[None]]:
    """Send a request to the service, as a client on the machines' network."""

    async def once() -> None:
        succeeded = False
        start = time.monotonic()
        try:
            async with asyncio.timeout(2):
                reader, writer = await asyncio.open_connection(host, 80)
                try:
                    writer.write(f"GET / HTTP/1.0\r\nHost: {host}\r\n\r\n".encode())
                    succeeded = b" 200 " in await reader.readline()
                finally:
                    writer.close()
        except OSError, TimeoutError:
            pass
        ledger.requests.append((start, succeeded))

    return once


async def deploy(client: Client) -> str:
    """Create the deployment and its service, and return the service's address."""
    web = apps.Deployment(metadata=_meta("web", "web"))
    web.spec.replicas = REPLICAS
    web.spec.selector.matchLabels["soak"] = "web"
    _fill(
        web.spec.template,
        "web",
        SERVER,
    )
    container = web.spec.template.spec.containers[0]
    container.readinessProbe.handler.tcpSocket.port.intVal = 80
    container.readinessProbe.periodSeconds = 1
    spread = web.spec.template.spec.topologySpreadConstraints.add()
    spread.maxSkew = 1
    spread.topologyKey = "kubernetes.io/hostname"
    spread.whenUnsatisfiable = "ScheduleAnyway"
    spread.labelSelector.matchLabels["soak"] = "web"
    await client.create(web)
    service = core.Service(metadata=_meta("web", "web"))
    service.spec.type = "LoadBalancer"
    service.spec.selector["soak"] = "web"
    service.spec.ports.add(port=80)
    await client.create(service)
    async with asyncio.timeout(120):
        while True:
            deployment = await client.get(apps.Deployment, "web", NAMESPACE)
            ingress = (await client.get(core.Service, "web", NAMESPACE)).status.loadBalancer.ingress
            if deployment.status.availableReplicas == REPLICAS and ingress:
                return str(ingress[0].ip)
            await asyncio.sleep(0.5)


def _meta(name: str, label: str) -> Any:
    from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta

    return ObjectMeta(name=name, namespace=NAMESPACE, labels={"soak": label})


def _fill(template: Any, label: str, script: str) -> None:
    template.metadata.labels["soak"] = label
    template.spec.containers.add(
        name="main", image=IMAGE, imagePullPolicy="IfNotPresent", command=["busybox", "sh", "-c", script]
    )
    for taint in ("unreachable", "not-ready"):
        template.spec.tolerations.add(
            key=f"node.kubernetes.io/{taint}", operator="Exists", effect="NoExecute", tolerationSeconds=LOST_S
        )
