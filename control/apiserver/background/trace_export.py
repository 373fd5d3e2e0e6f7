"""Send the trace of each pod that has become ready to an OpenTelemetry collector, if one is configured."""

import asyncio
import logging
from contextlib import aclosing

lazy import aiohttp

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import errors, meta
from knarr.control.apiserver.identity import LOCAL
from knarr.control.apiserver.objects.pods import PODS
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import Registry
from knarr.protos.knarr import insight_pb2 as pb
from knarr.rpc.tls import default_context
lazy from knarr.control.apiserver.diagnostics.trace import trace_pod
lazy from knarr.control.insight.otlp import PATH, request_of
lazy from knarr.network.http_client import create_session

log = logging.getLogger(__name__)

SETTLE_S = 3.0
"""The seconds to wait before tracing a ready pod, so that its latest writes have been recorded."""

POST_S = 5.0
WAITING_MAX = 200
"""The maximum number of pods queued for tracing.

Further pods are dropped, so that a slow collector cannot affect the API server.
"""


async def run_export(registry: Registry, endpoint: str) -> None:
    """Trace pods until canceled. Each trace is sent once, and not retried if the collector does not respond."""
    waiting: asyncio.Queue[tuple[float, pb.ObjectRef]] = asyncio.Queue(WAITING_MAX)
    async with TaskGroup() as tasks:
        tasks.create_task(_send(registry, endpoint, waiting), name="export-traces")
        while True:
            try:
                await _listen(registry, waiting)
            except errors.Expired:
                log.warning("some traces are missing: pods changed faster than they could be followed")
            except errors.Unavailable:  # the server is stopping
                return


async def _listen(registry: Registry, waiting: asyncio.Queue[tuple[float, pb.ObjectRef]]) -> None:
    """Queue each pod that becomes ready. Raises Expired."""
    await registry.feed.ready.wait()
    events = registry.watch(select(PODS, "", "", ""), str(registry.feed.revision), False, False)
    async with aclosing(events) as stream:
        async for event in stream:
            change = event.change
            if change is None or change.now is None or change.before is None:
                continue
            if meta.pod_is_ready(change.now) and not meta.pod_is_ready(change.before) and not waiting.full():
                ref = pb.ObjectRef(namespace=change.now.metadata.namespace, name=change.now.metadata.name)
                waiting.put_nowait((asyncio.get_running_loop().time() + SETTLE_S, ref))


async def _send(registry: Registry, endpoint: str, waiting: asyncio.Queue[tuple[float, pb.ObjectRef]]) -> None:
    connector = aiohttp.TCPConnector(ssl=default_context())  # even an http:// collector may redirect to HTTPS
    async with create_session(connector=connector, timeout=aiohttp.ClientTimeout(POST_S)) as session:
        while True:
            due, ref = await waiting.get()
            await asyncio.sleep(due - asyncio.get_running_loop().time())
            try:
                body = request_of(await trace_pod(registry, LOCAL, ref))
                async with session.post(f"{endpoint.rstrip('/')}{PATH}", json=body) as response:
                    if response.status >= 400:
                        log.warning("the collector rejected a trace", extra={"status": response.status})
            except (errors.ApiError, aiohttp.ClientError, TimeoutError) as err:
                log.warning("cannot send a trace", extra={"pod": ref.name, "cause": str(err)})
