"""Checks the health of components."""

import asyncio
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

from knarr.containers.engine_ping import ping
from knarr.ctl.local.host.clients import store_tls
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.rpc.blocking_connection import CLOSED_AFTER_HANDSHAKE
from knarr.rpc.health import HEALTH_PROBLEM, HEALTH_REFUSAL
from knarr.rpc.http2.frames import PREFACE, settings_frame
from knarr.rpc.serving import TLS, open_channel
from knarr.streams.transport import send_nowait
lazy from knarr.raftstore.client import Client

RETRY_S = 0.05
"""The pause after a failed health check."""

LISTEN_POLL_S, LISTEN_WAIT_S = 0.01, 2.0
"""How often, and for how long, to check whether a starting component listens."""

CHECK_TIMEOUT_S = 10.0
"""The timeout of a health check. A slow host needs seconds for a TLS connection."""

REFUSAL_POLL_S, REFUSALS_MAX = 2.0, 10
"""How often to check whether the API server rejects a starting component, and after how many rejections to fail.

Only rejections in a row count. A single one can be temporary, for example while the API server loads its RBAC roles.
"""

FAST_RECONNECT = [("grpc.max_reconnect_backoff_ms", 200)]
SERVING = health_pb2.HealthCheckResponse.SERVING


async def wait_until_healthy(component: Component, layout: Layout) -> None:
    """Return when ``component`` reports that it is serving. The caller sets the deadline."""
    if component.probe in (Probe.HTTP, Probe.HTTPS):
        while not await _http_ok(component, layout, CHECK_TIMEOUT_S):  # noqa: ASYNC110 - it is another process
            await asyncio.sleep(RETRY_S)
        return
    await _wait_while_refused(component.address)
    async with open_channel(component.address, _tls(component, layout), FAST_RECONNECT) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        while not await _watch_until_serving(stub):
            pass


async def _wait_while_refused(address: str) -> None:
    """Wait briefly for a listener at ``address``. After a refused connection, gRPC would pause for 100 ms or more."""
    host, _, port = address.rpartition(":")
    with suppress(OSError):  # including the timeout: gRPC keeps trying
        async with asyncio.timeout(LISTEN_WAIT_S):
            while True:
                with suppress(ConnectionRefusedError, FileNotFoundError):
                    if address.startswith("unix://"):
                        _, writer = await asyncio.open_unix_connection(address.removeprefix("unix://"))
                    else:
                        _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
                    writer.close()
                    return
                await asyncio.sleep(LISTEN_POLL_S)


async def _watch_until_serving(stub: health_pb2_grpc.HealthStub) -> bool:
    """Watch a component's health until it is serving. Returns False if the stream breaks first."""
    with suppress(grpc.RpcError):
        async for response in stub.Watch(health_pb2.HealthCheckRequest(), wait_for_ready=True):
            if response.status == SERVING:
                return True
    await asyncio.sleep(RETRY_S)
    return False


async def fail_if_refused(component: Component, layout: Layout) -> None:
    """Monitor a starting component until canceled. Raise LocalClusterError if it or a certificate stays rejected."""
    refusals = 0
    while refusals < REFUSALS_MAX:
        await asyncio.sleep(REFUSAL_POLL_S)
        problem = await _refusal(component, layout) or await _certificate_problem(component, layout)
        refusals = refusals + 1 if problem else 0
    raise LocalClusterError(f"{problem} The log is {layout.log(component.name)}")


async def _refusal(component: Component, layout: Layout) -> str:
    """If the API server rejects the component's requests, return the reason and a remedy."""
    if component.probe not in (Probe.HTTP, Probe.HTTPS):
        with suppress(grpc.aio.AioRpcError):
            _, trailers = await _call_check(component, layout, CHECK_TIMEOUT_S)
            if reason := trailers.get(HEALTH_REFUSAL):
                return (
                    f"the API server refuses {component.name}: {reason.decode(errors='replace')}\n"
                    "Correct the role, credentials or admission rule that causes this."
                )
    return ""


async def _certificate_problem(component: Component, layout: Layout) -> str:
    """If a certificate keeps the component from its API server, or ctl from the component, return why and a remedy."""
    flags = dict(word.split("=", 1) for word in component.argv if "=" in word)
    links = []
    if "--client-certificate" in flags:
        cert, key, ca = (
            Path(flags[f"--{name}"]) for name in ("client-certificate", "client-key", "certificate-authority")
        )
        links.append((component.name, "the API server", flags["--server"], TLS(cert, key, ca)))
    # A kubelet that rotates its certificates may still be waiting for a new serving certificate.
    if (own := _tls(component, layout)) and "--rotate-certificates" not in component.argv:
        links.append(("ctl", component.name, component.address, own))
    for client, server, address, tls in links:
        if cause := await _handshake_problem(address, tls):
            return (
                f"{client} cannot connect to {server} at {address} with {tls.cert}: {cause}\n"
                "Check the hosts' clocks, then run 'ctl down' and 'ctl up'. If this host has joined a cluster whose "
                "CA has changed since, run 'ctl join --again' with a new token."
            )
    return ""


async def _handshake_problem(address: str, tls: TLS) -> str:
    """Return why a TLS connection to a gRPC server is rejected, or an empty string if it works or nothing responds."""
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(CHECK_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host.strip("[]"), int(port), ssl=tls.client_context())
            try:
                with suppress(OSError):
                    # In TLS 1.3, only the server's first response shows that it has accepted the client's certificate.
                    send_nowait(writer, PREFACE + settings_frame({}))
                    if await reader.read(1):
                        return ""
                return CLOSED_AFTER_HANDSHAKE
            finally:
                writer.transport.abort()
    except ssl.SSLCertVerificationError as err:
        return f"the server's certificate is not trusted by {tls.ca}: {err.verify_message}"
    except OSError:  # including the timeout
        return ""


async def is_healthy(component: Component, layout: Layout, timeout_s: float = CHECK_TIMEOUT_S) -> bool:
    """Whether ``component`` is serving now."""
    is_serving, _ = await check(component, layout, timeout_s)
    return is_serving


async def check(component: Component, layout: Layout, timeout_s: float = CHECK_TIMEOUT_S) -> tuple[bool, str]:
    """Return whether ``component`` is serving now, and the reason why it is not, if that is known."""
    if component.probe in (Probe.HTTP, Probe.HTTPS):
        return await _http_ok(component, layout, timeout_s), ""
    try:
        is_serving, trailers = await _call_check(component, layout, timeout_s)
    except grpc.aio.AioRpcError as err:
        return False, _no_response(timeout_s) if err.code() is grpc.StatusCode.DEADLINE_EXCEEDED else ""
    return is_serving, trailers.get(HEALTH_PROBLEM, "")


async def _call_check(component: Component, layout: Layout, timeout_s: float) -> tuple[bool, dict[str, Any]]:
    """Return whether ``component`` is serving, and the trailing metadata of its response. Raises AioRpcError."""
    async with open_channel(component.address, _tls(component, layout)) as channel:
        call = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=timeout_s)
        response = await call
        return response.status == SERVING, dict(tuple(await call.trailing_metadata()))


async def engine_problem(path: str, timeout_s: float = CHECK_TIMEOUT_S) -> str:
    """Ping the container engine at the socket ``path``. Return what is wrong with it, or an empty string."""
    response = b""
    for _ in range(2):  # try twice, because an idle engine may exit just as the first ping arrives
        try:
            response = response or await asyncio.to_thread(ping, path, timeout_s)
        except TimeoutError:
            return _no_response(timeout_s)
        except OSError:
            continue
    return (
        "" if b" 200 " in response.partition(b"\n")[0] else "it fails to answer a ping; the runtime's log may say why"
    )


def _no_response(timeout_s: float) -> str:
    return f"it did not respond within {timeout_s:g} s"


async def disk_trouble(store: Component, layout: Layout) -> str:
    """Return the "disk full" error that the local store reports, or an empty string if there is none."""
    async with Client([f"https://{store.address}"], store_tls(layout)) as client:
        return await client.disk_trouble(CHECK_TIMEOUT_S)


def _tls(component: Component, layout: Layout) -> TLS | None:
    if component.name == "store":
        return store_tls(layout)
    return layout.admin_tls() if component.probe is Probe.GRPC_TLS else None


async def _http_ok(component: Component, layout: Layout, timeout_s: float) -> bool:
    host, _, port = component.address.rpartition(":")
    path = component.health_path if component.probe is Probe.HTTPS else "/v2/"
    with suppress(OSError):  # including the timeout
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(host, int(port))
            try:
                if component.probe is Probe.HTTPS:
                    context = layout.tls(component.health_client).client_context(["http/1.1"])
                    await writer.start_tls(context, server_hostname=host)
                head = f"GET {path} HTTP/1.1\r\nHost: {component.address}\r\nConnection: close\r\n\r\n"
                send_nowait(writer, head.encode())
                if b" 200 " not in await reader.readline():
                    return False
                return not component.health_text or component.health_text.encode() in await reader.read()
            finally:
                writer.transport.abort()  # closing TLS would wait for the peer, and could outlive the event loop
    return False
