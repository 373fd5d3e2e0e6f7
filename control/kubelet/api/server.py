"""The kubelet's HTTP API: its paths, their options and their errors.

Source: Kubernetes' kubelet, whose error responses are also plain text and have these status codes.
"""

import logging
import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Any

from aiohttp import web
from google.protobuf.message import Message

from knarr.control.api import errors
from knarr.control.api.formats.times import parse_rfc3339
from knarr.control.api.serialization.encode import to_json
from knarr.control.kubelet.api import logfiles, metrics, targets
from knarr.control.kubelet.api.access import Access
from knarr.control.kubelet.api.summary import SummaryProvider
from knarr.control.kubelet.api.targets import NotVisible, TargetNotFound, TargetNotReady
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.kubelet import Kubelet
from knarr.control.kubelet.logs.reader import Position
from knarr.control.kubelet.probing.http import fetch_page
from knarr.control.kubelet.worker import PodWorker
from knarr.control.tunnel import Unreachable, tunnel, wants_upgrade
from knarr.formats.units import is_number
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2 as stream
lazy from knarr.control.kubelet.api import diagnostics

log = logging.getLogger(__name__)

STREAMS = ("Stdout", "Stderr", "All")
CODES: dict[type[Exception], int] = {
    TargetNotFound: 404,
    FileNotFoundError: 404,
    TargetNotReady: 400,
    ValueError: 400,
    PermissionError: 403,
    NotVisible: 501,
    Unreachable: 502,
    RuntimeCallError: 500,
    OSError: 500,
}
"""The HTTP status for each exception class. The first matching class applies."""

Handler = Callable[[web.BaseRequest, list[str]], Awaitable[web.StreamResponse]]


def http_server(kubelet: Kubelet, access: Access | None, configuration: Mapping[str, Any]) -> web.Server:
    """Create the server. Without ``access``, every request is allowed. ``configuration`` is for ``/configz``."""
    api = NodeApi(kubelet, access, configuration)
    return web.Server(api.handle, handler_cancellation=True, access_log=None)


class NodeApi:
    """The request handlers of the kubelet's HTTP API."""

    def __init__(self, kubelet: Kubelet, access: Access | None, configuration: Mapping[str, Any]) -> None:
        self._kubelet = kubelet
        self._access = access
        self._configuration = configuration
        self._runtime: Runtime = kubelet.services.runtime
        self._summaries = SummaryProvider(kubelet)
        self._routes: dict[str, tuple[tuple[str, ...], Handler]] = {
            "attach": (("GET", "POST"), self._attach),
            "configz": (("GET",), self._configz),
            "containerLogs": (("GET",), self._container_logs),
            "exec": (("GET", "POST"), self._exec),
            "healthz": (("GET",), self._healthz),
            "knarr": (("GET",), self._diagnose),
            "logs": (("GET",), self._logs),
            "metrics": (("GET",), self._metrics),
            "pods": (("GET",), self._pods),
            "portForward": (("GET", "POST"), self._port_forward),
            "run": (("POST",), self._run),
            "runningpods": (("GET",), self._running_pods),
            "stats": (("GET",), self._stats),
        }

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Authorize a request, dispatch it to its handler, and turn exceptions into HTTP errors."""
        try:
            await self._admit(request)
            first, *rest = request.path.strip("/").split("/")
            methods, handler = self._routes.get(first, ((), None))
            if handler is None:
                return _text(404, "404 page not found")
            if request.method not in (*methods, "HEAD"):
                return _text(405, "405: Method Not Allowed")
            return await handler(request, rest)
        except errors.ApiError as err:
            return _text(err.code if isinstance(err, errors.Unauthorized | errors.Forbidden) else 500, err.message)
        except ConnectionError:
            raise
        except tuple(CODES) as err:
            return _text(next(code for kind, code in CODES.items() if isinstance(err, kind)), str(err))

    async def _admit(self, request: web.BaseRequest) -> None:
        if self._access is not None:
            secure = request.transport.get_extra_info("ssl_object") if request.transport is not None else None
            certificate = secure.getpeercert() if secure is not None else None
            token = request.headers.get("Authorization", "")
            await self._access.admit(certificate, token, request.method, request.path)

    # -- containers ----------------------------------------------------------------------------------------------

    async def _container_logs(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        namespace, pod, container = _names(rest, 3)
        options = log_request(request.query, stream.ContainerRef(namespace=namespace, pod=pod, container=container))
        if not targets.component_log(self._kubelet, namespace, pod):
            self._worker(namespace, pod, container)  # it raises if the pod or the container does not exist
        try:
            chunks = targets.open_log(self._kubelet, options, Position())
        except TargetNotFound as err:  # Kubernetes calls a missing previous instance a bad request
            raise TargetNotReady(str(err)) from err
        response = web.StreamResponse(headers={"Content-Type": "text/plain"})
        await response.prepare(request)  # immediately: a followed log may be silent for a long time
        async with aclosing(chunks):
            async for data in chunks:
                await response.write(data)
        return response

    async def _exec(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        container = self._running_container_id(rest)
        command = request.query.getall("command", [])
        if not command:
            raise ValueError("you must specify at least one command")
        cri_request = cri.ExecRequest(container_id=container, cmd=command, **_channels(request.query))
        return await self._open(request, "Exec", cri_request)

    async def _attach(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        cri_request = cri.AttachRequest(container_id=self._running_container_id(rest), **_channels(request.query))
        return await self._open(request, "Attach", cri_request)

    async def _port_forward(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        namespace, pod = _names(rest[:2], 2)
        sandbox = targets.sandbox(self._worker(namespace, pod))
        texts = [text for value in request.query.getall("port", []) for text in value.split(",")]
        if not all(is_number(text) and 0 < int(text) < 65536 for text in texts):
            raise ValueError(f'query parameter "port" is not a port: {",".join(texts)}')
        cri_request = cri.PortForwardRequest(pod_sandbox_id=sandbox, port=[int(text) for text in texts])
        return await self._open(request, "PortForward", cri_request)

    async def _open(self, request: web.BaseRequest, rpc: str, cri_request: Message) -> web.StreamResponse:
        """Ask the runtime for a streaming URL, and tunnel the client's connection to that URL."""
        if not wants_upgrade(request):
            raise ValueError("this is a stream: Upgrade request required")
        response = await self._runtime.call(rpc, cri_request)  # type: ignore[call-overload]  # the rpc varies
        return await tunnel(request, response.url)

    async def _run(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        cri_request = cri.ExecSyncRequest(
            container_id=self._running_container_id(rest), cmd=request.query.get("cmd", "").split(" ")
        )
        response = await self._runtime.call("ExecSync", cri_request, None)
        output = response.stdout + response.stderr
        if response.exit_code:
            return web.Response(status=500, body=output or f"exit code {response.exit_code}\n".encode())
        return web.Response(body=output, content_type="text/plain")

    async def _diagnose(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        (rpc,) = _names(rest, 1)
        message = diagnostics.parse_request(rpc, request.query.get("request", ""))
        try:
            return web.Response(body=(await diagnostics.call(self._kubelet, rpc, message)).SerializeToString())
        except TargetNotFound as err:  # status 404 means a kubelet without this path
            raise TargetNotReady(str(err)) from err

    def _worker(self, namespace: str, pod: str, container: str = "") -> PodWorker:
        """Return the pod's worker. Raises TargetNotFound if the pod or the given container does not exist."""
        worker = targets.worker_of(self._kubelet, namespace, pod)
        if container and worker.subject.spec(container) is None:
            raise TargetNotFound(f'container "{container}" not found in pod "{pod}"')
        return worker

    def _running_container_id(self, rest: list[str]) -> str:
        """Return the ID of the running container for the URL path ``NAMESPACE/POD[/UID]/CONTAINER``.

        Raises TargetNotFound or TargetNotReady.
        """
        namespace, pod, *uid, container = _names(rest, len(rest) if len(rest) in (3, 4) else 3)
        worker = self._worker(namespace, pod, container)
        if uid and uid[0] != worker.uid:
            raise TargetNotFound(f'pod "{pod}" does not have uid {uid[0]}')
        return targets.running(worker, container).id

    # -- the node ------------------------------------------------------------------------------------------------

    async def _pods(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        pods = [worker.subject.pod for worker in self._kubelet.workers.values()]
        return _pod_list_response([pod for pod in pods if pod is not None])

    async def _running_pods(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        pods = []
        for worker in self._kubelet.workers.values():
            runtime = worker.subject.runtime
            live = [container for container in runtime.containers if container.running] if runtime is not None else []
            if runtime is not None and live:
                pod = core.Pod(metadata={"name": runtime.name, "namespace": runtime.namespace, "uid": worker.uid})
                pod.spec.containers.extend(
                    core.Container(name=container.name, image=container.image) for container in live
                )
                pods.append(pod)
        return _pod_list_response(pods)

    async def _stats(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        if rest != ["summary"]:
            return _text(404, "404 page not found: use /stats/summary")
        return web.json_response(await self._summaries.read())

    async def _metrics(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        page = "/".join(rest)
        workers = list(self._kubelet.workers.values())
        if page == "":
            text = metrics.kubelet_metrics(
                self._kubelet.services.node.name, workers, await self._summaries.volumes.read(workers)
            )
        elif page == "resource":
            text = metrics.resources(await self._summaries.read())
        elif page == "probes":
            text = metrics.probes(workers)
        elif page == "cadvisor":
            text = await self._cadvisor()
        elif page == "runtime":
            text = await fetch_page(self._runtime.endpoint, "/metrics")
        else:
            return _text(404, "404 page not found")
        return web.Response(body=text.encode(), headers={"Content-Type": "text/plain; version=0.0.4; charset=utf-8"})

    async def _cadvisor(self) -> str:
        described = await self._runtime.call("ListMetricDescriptors", cri.ListMetricDescriptorsRequest())
        measured = await self._runtime.call("ListPodSandboxMetrics", cri.ListPodSandboxMetricsRequest())
        machine = self._kubelet.reporter.machine
        return metrics.containers(described.descriptors, measured.pod_metrics, (machine.cpus, machine.memory_bytes))

    async def _healthz(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        return _text(200, "ok")

    async def _configz(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        return web.json_response({"kubeletconfig": self._configuration})

    async def _logs(self, request: web.BaseRequest, rest: list[str]) -> web.StreamResponse:
        if not request.path.endswith("/") and not rest:
            return web.Response(status=301, headers={"Location": "/logs/"})
        opened = logfiles.open_log("/".join(rest))
        if isinstance(opened, str):
            return web.Response(text=opened, content_type="text/html")
        headers = {"Content-Type": "text/plain; charset=utf-8", "X-Content-Type-Options": "nosniff"}
        response = web.StreamResponse(headers=headers)
        response.content_length = remaining = os.fstat(opened.fileno()).st_size
        await response.prepare(request)
        async with aclosing(logfiles.chunks(opened)) as chunks:
            async for data in chunks:
                await response.write(data[:remaining])  # the file may grow meanwhile
                remaining -= min(remaining, len(data))
        return response


def log_request(query: Mapping[str, str], target: stream.ContainerRef) -> stream.LogRequest:
    """Parse the query parameters of ``/containerLogs`` (PodLogOptions). Raises ValueError."""

    def number(name: str) -> int:
        text = query.get(name) or "0"
        if not is_number(text):
            raise ValueError(f"{name} must be a whole number, not {text[:40]!r}")
        return int(text)

    def flag(name: str) -> bool:
        return query.get(name, "") in ("true", "1")

    options = stream.LogRequest(
        target=target,
        follow=flag("follow"),
        previous=flag("previous"),
        timestamps=flag("timestamps"),
        since_seconds=number("sinceSeconds"),
        limit_bytes=number("limitBytes"),
        stream=query.get("stream", ""),
    )
    if options.stream not in ("", *STREAMS):
        raise ValueError(f"stream must be one of {', '.join(STREAMS)}, not {options.stream!r}")
    if query.get("tailLines"):
        options.tail_lines = number("tailLines")
    if query.get("sinceTime"):
        seconds, nanos = parse_rfc3339(query["sinceTime"])
        options.since_time_ns = seconds * 10**9 + nanos
    return options


def _names(rest: list[str], count: int) -> list[str]:
    """Return the URL path segments. Raises FileNotFoundError unless there are exactly ``count`` non-empty segments."""
    if len(rest) != count or not all(rest):
        raise FileNotFoundError("404 page not found")
    return rest


def _channels(query: Mapping[str, str]) -> dict[str, bool]:
    """Return which standard streams the query requests. Raises ValueError if no stream is requested."""
    names = {"stdin": "input", "stdout": "output", "stderr": "error", "tty": "tty"}
    channels = {channel: query.get(name, "") in ("1", "true") for channel, name in names.items()}
    channels["stderr"] = channels["stderr"] and not channels["tty"]  # a terminal has one output
    if not any(channels[name] for name in ("stdin", "stdout", "stderr")):
        raise ValueError("you must specify at least 1 of stdin, stdout, stderr")
    return channels


def _pod_list_response(pods: list[core.Pod]) -> web.Response:
    items = [to_json(pod) for pod in pods]
    return web.json_response({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items})


def _text(status: int, text: str) -> web.Response:
    return web.Response(status=status, text=text if text.endswith("ok") else f"{text}\n")
