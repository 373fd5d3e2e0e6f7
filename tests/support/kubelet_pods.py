"""Pod queries and conditions for kubelet tests."""

import asyncio
from collections.abc import Callable
from typing import Any

from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2

FOREVER = ["sh", "-c", "echo started; trap 'exit 0' TERM; while :; do sleep 0.1; done"]
Manifest = Callable[..., core.Pod]
CALM = ("--eviction-hard=", "--image-gc-high-threshold=100")
"""Flags that prevent a full disk on the host from evicting pods."""


async def pods_in_runtime(plane: Any) -> list[str]:
    from knarr.control.kubelet.cri.runtime import Runtime

    runtime = Runtime(plane.runtime.endpoint)
    try:
        return sorted(pod.name for pod in (await runtime.pods()).values())
    finally:
        await runtime.aclose()


async def is_alone(plane: Any, name: str) -> bool:
    return await pods_in_runtime(plane) == [name]


async def pod_in_phase(plane: Any, name: str, phase: str) -> core.Pod | None:
    pod = await plane.pod(name)
    return pod if pod.status.phase == phase else None


async def waiting_pod(plane: Any, name: str, reason: str) -> core.Pod | None:
    pod = await plane.pod(name)
    reasons = [status.state.waiting.reason for status in pod.status.containerStatuses]
    return pod if reason in reasons else None


async def log_of(plane: Any, name: str, previous: bool = False) -> str:
    target = stream_pb2.ContainerRef(namespace="default", pod=name)
    request = stream_pb2.LogRequest(target=target, previous=previous)
    return b"".join([chunk.data async for chunk in plane.client.log(request)]).decode()


async def log_is(plane: Any, name: str, text: str) -> bool:
    return await log_of(plane, name) == text


async def run_in(plane: Any, name: str, command: list[str], stdin: bytes = b"") -> tuple[str, str, int]:
    target = stream_pb2.ContainerRef(namespace="default", pod=name)
    start = stream_pb2.ExecStart(target=target, command=command, stdin=bool(stdin), stdout=True, stderr=True)
    call = plane.client.exec()
    await call.write(stream_pb2.ExecRequest(start=start))
    if stdin:
        await call.write(stream_pb2.ExecRequest(stdin=stdin))
        await call.write(stream_pb2.ExecRequest(stdin_closed=True))
    out = b""
    err = b""
    code = -1
    async with asyncio.timeout(60):
        async for message in call:
            out, err = out + message.stdout, err + message.stderr
            if message.HasField("exit"):
                code = message.exit.code
    return out.decode(), err.decode(), code
