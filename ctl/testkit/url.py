"""The program behind ``Namespace.url``: ``python -m knarr.ctl.testkit.url KUBECONFIG TARGET PORT TIMEOUT``.

It prints a URL when the pods behind it accept connections: a pod without a readiness probe is ready before its program
listens. If the URL is a forwarded port, it keeps running until its standard input is closed.
"""

import asyncio
import os
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial

import grpc

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet
from knarr.control.api import meta
from knarr.control.client import Client, errors
from knarr.ctl.client.command import run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.client.objects.forwarding import find_port
from knarr.ctl.client.objects.own_ports import for_owner
from knarr.ctl.client.objects.pods import pods_of
from knarr.ctl.client.objects.resources import one_object
from knarr.ctl.client.urls.lookup import object_urls
from knarr.ctl.client.urls.model import scheme_of
from knarr.ctl.kubectl.containers.port_forward import serve_connection
from knarr.ctl.kubectl.read.readiness import Progress, State, Verdict, check_pod
from knarr.ctl.lib.errors import CtlError, report
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2 as stream
from knarr.rpc.blocking_client import run_blocking

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

POLL_S = 0.1
SILENCE_S = 2.0
"""How long a test connection must stay open without an error to count as accepted."""


class NotListening(CtlError):
    """Raised when the pods do not accept connections yet. ``verdict`` is the reason."""

    def __init__(self, verdict: Verdict) -> None:
        super().__init__(verdict.reason)
        self.verdict = verdict


def main(context: Context, target: str, port: int | str, timeout_s: float) -> None:
    """Wait until ``target`` accepts connections, and print its URL. An empty ``port`` selects the first port."""
    if "/" not in target:
        raise CtlError(f"name the object with its type, such as service/{target}")
    with KindDiscovery(context):
        kind, _ = one_object([target])
    if kind.custom or kind.native == "Ingress":
        if port:
            raise CtlError(f"a port can be chosen only for a Service, a pod or a workload, not for {target}")
        url = run_blocking(object_urls(context, [target], False, timeout_s))[0]
        run_in_loop(context, partial(_wait_for_backends, url.target.backends, timeout_s))
        print(url, flush=True)
    else:
        run_in_loop(context, partial(_serve, context, target, port, timeout_s))


async def _wait_for_backends(keys: tuple[str, ...], timeout_s: float, client: Client) -> None:
    for namespace, name in map(meta.split_key, keys):
        with suppress(errors.NotFound):
            service = await client.get(core.Service, name, namespace)
            if service.spec.selector and len(service.spec.ports) == 1:  # else the route's port is unknown
                await _retry(partial(_check_pods, client, service, ""), f"service/{name}", timeout_s)


async def _serve(context: Context, target: str, requested: int | str, timeout_s: float, client: Client) -> None:
    kind, name = one_object([target])
    namespace = context.current_namespace()
    obj = await client.get(kind.message, name, namespace)
    port, protocol = await _retry(partial(_check_pods, client, obj, requested), target, timeout_s)
    if isinstance(obj, core.Service) and (url := await _service_url(context, obj, port, timeout_s)):
        return print(url, flush=True)
    output = os.dup(1)
    os.dup2(2, 1)  # the parent reads only the URL
    async with TaskSet() as connections:
        accept = accept_into(connections, for_owner(partial(serve_connection, client, target, namespace, port)))
        with closing(await asyncio.start_server(accept, "127.0.0.1", 0)) as server:
            local = server.sockets[0].getsockname()[1]
            os.write(output, f"{scheme_of(port, protocol)}://127.0.0.1:{local}\n".encode())
            await asyncio.Event().wait()


async def _service_url(context: Context, service: core.Service, port: int, timeout_s: float) -> str:
    """Return the URL at which the proxy serves a Service port, or an empty string for a headless Service."""
    if service.spec.clusterIP == "None":
        return ""
    words = [f"service/{service.metadata.name}"]
    deadline = time.monotonic() + timeout_s
    while True:
        urls = []
        with suppress(CtlError):  # it has no address yet. Its other ports need not work.
            urls = await asyncio.to_thread(lambda: run_blocking(object_urls(context, words, True, 0)))
        if url := next((url for url in urls if any(socket.port == port for socket in url.target.sockets)), None):
            return str(url)
        if time.monotonic() >= deadline:
            raise CtlError(f"timed out after {timeout_s:g}s: port {port} of {words[0]} is not reachable")
        await asyncio.sleep(POLL_S)


async def _retry(check: Callable[[], Awaitable[tuple[int, str]]], name: str, timeout_s: float) -> tuple[int, str]:
    deadline = time.monotonic() + timeout_s
    progress = Progress(time.monotonic())
    while True:
        try:
            return await check()
        except NotListening as err:
            progress.observe({name: err.verdict}, time.monotonic())
            if time.monotonic() >= deadline:
                raise CtlError(f"timed out after {timeout_s:g}s: {name} is not ready: {err}") from None
        await asyncio.sleep(POLL_S)


async def _check_pods(client: Client, obj: ApiObject, requested: int | str) -> tuple[int, str]:
    """Check that all ready pods listen on the port, and return its number and protocol.

    Raises NotListening, CtlError.
    """
    if isinstance(obj, core.Pod):
        pods = [await client.get(core.Pod, obj.metadata.name, obj.metadata.namespace)]
    else:
        pods = await pods_of(client, obj)
    live = [pod for pod in pods if not meta.is_deleting(pod) and not meta.pod_is_finished(pod)]
    if not (pods := [pod for pod in live if meta.pod_is_ready(pod)]):
        no_pods = Verdict(State.BLOCKED, "it has no running pods")
        raise NotListening(min(map(check_pod, live), key=lambda verdict: verdict.state, default=no_pods))
    service = obj if isinstance(obj, core.Service) else None
    declared = _tcp_ports(pods[0], service)
    if not requested and not declared:
        raise CtlError(f"{meta.describe(obj)} declares no TCP port: specify one")
    for pod in pods:
        port, target = find_port(requested or next(iter(declared)), pod, service)
        if not await _is_listening(client, pod, target):
            reason = f"pod {pod.metadata.name} does not accept connections on port {target}"
            raise NotListening(Verdict(State.PROGRESSING, reason))
    return port, declared.get(port, "")


def _tcp_ports(pod: core.Pod, service: core.Service | None) -> dict[int, str]:
    """Map each TCP port of the Service, or else of the pod, to its application protocol or its name."""
    if service is not None:
        return {item.port: item.appProtocol or item.name for item in service.spec.ports if item.protocol == "TCP"}
    ports = (item for container in pod.spec.containers for item in container.ports)
    return {item.containerPort: item.name for item in ports if item.protocol == "TCP"}


async def _is_listening(client: Client, pod: core.Pod, port: int) -> bool:
    """Return whether a pod accepts TCP connections on ``port``, by connecting through a port forward."""
    call = client.port_forward()
    start = stream.PortForwardStart(namespace=pod.metadata.namespace, pod=pod.metadata.name, port=port)
    try:
        await call.write(stream.PortForwardRequest(start=start))
        await call.write(stream.PortForwardRequest(closed=True))
        async with asyncio.timeout(SILENCE_S):
            await call.read()
    except TimeoutError:
        pass
    except grpc.aio.AioRpcError, asyncio.InvalidStateError:
        return False
    finally:
        call.cancel()
    return True


def _exit_with_parent() -> None:
    os.read(0, 1)
    os._exit(0)


if __name__ == "__main__":
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    config, name, text, seconds = sys.argv[1:]
    try:
        flags = Context(config=config, state_dir=os.environ["KNARR_STATE_DIR"])
        main(flags, name, int(text) if text.isdecimal() else text, float(seconds))
    except Exception as error:
        sys.exit(report(error))
