"""Implements the CRI RuntimeService by translating its messages to calls into the ``pod`` package."""

import asyncio
import functools
import json
import os
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

import grpc

from knarr.concurrency.tasks import gather
from knarr.containers import id_sharing, runtime_limits
from knarr.cri_runtime.pod import metrics
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.creation import create_container
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.events import Kind
from knarr.cri_runtime.pod.execs import Execs
from knarr.cri_runtime.pod.extensions import exec_options, exit_handler_args, opens_immediately, terminal_size
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.layer_usage import LayerUsage
from knarr.cri_runtime.pod.lifecycle import require_ready
from knarr.cri_runtime.pod.resources import update_resources
from knarr.cri_runtime.pod.sandboxes import HANDLERS, Sandboxes
from knarr.cri_runtime.pod.sessions import ExecSession
from knarr.cri_runtime.pod.spec_file import read_spec
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.cri_runtime.pod.stats import Stats
from knarr.cri_runtime.service import views
from knarr.cri_runtime.service.errors import translate_errors
from knarr.cri_runtime.service.streaming import TOKEN_TTL_S, Opener, Session, StreamingServer
from knarr.cri_runtime.shim.supervisor import NETNS
from knarr.installation.release import VERSION
from knarr.network.loopback.addresses import read_site
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri.runtime_pb2_grpc import RuntimeServiceServicer
from knarr.rpc.serving import unimplemented

API_VERSION = "v1"
KUBELET_API_VERSION = "0.1.0"
USER_NAMESPACES = tuple(int(part) for part in os.uname().release.split(".")[:2]) >= (6, 1)
"""Whether the kernel is new enough for pods with user namespaces, which need ID-mapped overlayfs layers.

Missing support in the underlying file system is only detected when a container starts.
"""
CHUNK_ITEMS = 100
"""The number of items per message in streamed list responses."""


@dataclass(frozen=True)
class Components:
    """The objects that the service calls."""

    runtime: RuntimeState
    sandboxes: Sandboxes
    containers: Containers
    execs: Execs
    stats: Stats
    layers: LayerUsage
    streaming: StreamingServer
    config: dict[str, Any]
    """The daemon's settings, for a verbose Status."""


@unimplemented
class RuntimeService(RuntimeServiceServicer):
    """The CRI RuntimeService, as defined in runtime.proto."""

    def __init__(self, parts: Components) -> None:
        self._runtime = parts.runtime
        self._sandboxes = parts.sandboxes
        self._containers = parts.containers
        self._execs = parts.execs
        self._stats = parts.stats
        self._metrics = metrics.Metrics(parts.runtime, parts.layers)
        self._streaming = parts.streaming
        self._config = parts.config

    # --- the runtime itself

    async def Version(self, request: cri.VersionRequest, context: grpc.aio.ServicerContext) -> cri.VersionResponse:
        """Return the runtime's name and version."""
        return cri.VersionResponse(
            version=KUBELET_API_VERSION,
            runtime_name="knarr",
            runtime_version=VERSION,
            runtime_api_version=API_VERSION,
        )

    async def Status(self, request: cri.StatusRequest, context: grpc.aio.ServicerContext) -> cri.StatusResponse:
        """Return the conditions RuntimeReady and NetworkReady, and the runtime's features."""
        response = cri.StatusResponse()
        failure = self._runtime.zygote.failure()
        reason = "CannotStartPods" if failure else ""
        response.status.conditions.add(type="RuntimeReady", status=not failure, reason=reason, message=failure)
        ready, reason, message = self._runtime.network.ready()
        response.status.conditions.add(type="NetworkReady", status=ready, reason=reason, message=message)
        if refusal := isolation().user_namespace_refusal:
            response.status.conditions.add(type=runtime_limits.USER_NAMESPACES, reason="Isolation", message=refusal)
        for name in HANDLERS:
            handler = response.runtime_handlers.add(name=name)
            handler.features.recursive_read_only_mounts = True
            handler.features.user_namespaces = USER_NAMESPACES and not refusal
        response.features.supplemental_groups_policy = True
        if request.verbose:
            details = {"cgroups": self._runtime.cgroups.version, "apparmor": self._runtime.apparmor.describe()}
            response.info["config"] = json.dumps({**self._config, **details})
        return response

    async def RuntimeConfig(
        self, request: cri.RuntimeConfigRequest, context: grpc.aio.ServicerContext
    ) -> cri.RuntimeConfigResponse:
        """Return the cgroup driver that the kubelet must use."""
        return cri.RuntimeConfigResponse(linux=cri.LinuxRuntimeConfiguration(cgroup_driver=cri.CGROUPFS))

    @translate_errors
    async def UpdateRuntimeConfig(
        self, request: cri.UpdateRuntimeConfigRequest, context: grpc.aio.ServicerContext
    ) -> cri.UpdateRuntimeConfigResponse:
        """Accept the pod CIDR that the control plane assigns to this node, if no flag sets it."""
        if pod_cidr := request.runtime_config.network_config.pod_cidr:
            await self._runtime.network.assign(pod_cidr.partition(",")[0])
        return cri.UpdateRuntimeConfigResponse()

    # --- sandboxes

    @translate_errors
    async def RunPodSandbox(
        self, request: cri.RunPodSandboxRequest, context: grpc.aio.ServicerContext
    ) -> cri.RunPodSandboxResponse:
        """Create and start a sandbox."""
        program = exit_handler_args(context.invocation_metadata() or ())
        sandbox_id = await self._sandboxes.run(request.config, request.runtime_handler, program)
        return cri.RunPodSandboxResponse(pod_sandbox_id=sandbox_id)

    @translate_errors
    async def StopPodSandbox(
        self, request: cri.StopPodSandboxRequest, context: grpc.aio.ServicerContext
    ) -> cri.StopPodSandboxResponse:
        """Kill a sandbox's containers and release its network."""
        await self._sandboxes.stop(request.pod_sandbox_id)
        return cri.StopPodSandboxResponse()

    @translate_errors
    async def RemovePodSandbox(
        self, request: cri.RemovePodSandboxRequest, context: grpc.aio.ServicerContext
    ) -> cri.RemovePodSandboxResponse:
        """Remove a sandbox with its containers."""
        await self._sandboxes.remove(request.pod_sandbox_id)
        return cri.RemovePodSandboxResponse()

    @translate_errors
    async def PodSandboxStatus(
        self, request: cri.PodSandboxStatusRequest, context: grpc.aio.ServicerContext
    ) -> cri.PodSandboxStatusResponse:
        """Return the status of one sandbox and of its containers."""
        sandbox = self._runtime.sandbox(request.pod_sandbox_id)
        response = cri.PodSandboxStatusResponse(status=views.sandbox_status(sandbox.record), timestamp=time.time_ns())
        records = [container.record for container in self._runtime.containers_of(sandbox.record.id)]
        response.containers_statuses.extend(views.statuses(records))
        if request.verbose:
            pid = sandbox.supervisor.pid if sandbox.supervisor else 0
            state = str(self._runtime.sandbox_state(sandbox.record.id))
            response.info["info"] = json.dumps({"pid": pid, "state": state, "config": str(sandbox.record.message)})
        return response

    @translate_errors
    async def ListPodSandbox(
        self, request: cri.ListPodSandboxRequest, context: grpc.aio.ServicerContext
    ) -> cri.ListPodSandboxResponse:
        """List pod sandboxes, including stopped sandboxes."""
        return cri.ListPodSandboxResponse(items=self._sandbox_items(request.filter))

    @translate_errors
    async def StreamPodSandboxes(
        self, request: cri.StreamPodSandboxesRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[cri.StreamPodSandboxesResponse]:
        """Like ListPodSandbox, in chunks."""
        for chunk in _chunks(self._sandbox_items(request.filter)):
            yield cri.StreamPodSandboxesResponse(pod_sandboxes=chunk)

    def _sandbox_items(self, item_filter: cri.PodSandboxFilter) -> list[cri.PodSandbox]:
        items = [views.sandbox_item(sandbox.record) for sandbox in self._runtime.sandboxes.values()]
        return _filter_matching(items, item_filter, views.matches_sandbox)

    @translate_errors
    async def UpdatePodSandboxResources(
        self, request: cri.UpdatePodSandboxResourcesRequest, context: grpc.aio.ServicerContext
    ) -> cri.UpdatePodSandboxResourcesResponse:
        """Record a pod's new resource limits. The kubelet itself applies them to the pod's cgroup."""
        await self._sandboxes.update_resources(request.pod_sandbox_id, request.overhead, request.resources)
        return cri.UpdatePodSandboxResourcesResponse()

    # --- containers

    @translate_errors
    async def CreateContainer(
        self, request: cri.CreateContainerRequest, context: grpc.aio.ServicerContext
    ) -> cri.CreateContainerResponse:
        """Create a container in a ready sandbox."""
        container_id = await create_container(self._runtime, request.pod_sandbox_id, request.config)
        return cri.CreateContainerResponse(container_id=container_id)

    @translate_errors
    async def StartContainer(
        self, request: cri.StartContainerRequest, context: grpc.aio.ServicerContext
    ) -> cri.StartContainerResponse:
        """Start a created container."""
        await self._containers.start(request.container_id, terminal_size(context.invocation_metadata() or ()))
        self._sandboxes.prepare_next(request.container_id)
        return cri.StartContainerResponse()

    @translate_errors
    async def StopContainer(
        self, request: cri.StopContainerRequest, context: grpc.aio.ServicerContext
    ) -> cri.StopContainerResponse:
        """Stop a container, and kill it if it is still running after the timeout."""
        await self._containers.stop(request.container_id, request.timeout)
        return cri.StopContainerResponse()

    @translate_errors
    async def RemoveContainer(
        self, request: cri.RemoveContainerRequest, context: grpc.aio.ServicerContext
    ) -> cri.RemoveContainerResponse:
        """Remove a container, even if it runs."""
        await self._containers.remove(request.container_id)
        return cri.RemoveContainerResponse()

    @translate_errors
    async def ListContainers(
        self, request: cri.ListContainersRequest, context: grpc.aio.ServicerContext
    ) -> cri.ListContainersResponse:
        """List containers, including exited containers."""
        return cri.ListContainersResponse(containers=self._container_items(request.filter))

    @translate_errors
    async def StreamContainers(
        self, request: cri.StreamContainersRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[cri.StreamContainersResponse]:
        """Like ListContainers, in chunks."""
        for chunk in _chunks(self._container_items(request.filter)):
            yield cri.StreamContainersResponse(containers=chunk)

    def _container_items(self, item_filter: cri.ContainerFilter) -> list[cri.Container]:
        items = [views.container_item(container.record) for container in self._runtime.containers.values()]
        return _filter_matching(items, item_filter, views.matches_container)

    @translate_errors
    async def ContainerStatus(
        self, request: cri.ContainerStatusRequest, context: grpc.aio.ServicerContext
    ) -> cri.ContainerStatusResponse:
        """Return the status of one container."""
        record = self._runtime.container(request.container_id).record
        response = cri.ContainerStatusResponse(status=views.container_status(record))
        if request.verbose:
            spec = read_spec(self._runtime.container_home(record.id))
            info = {
                "pid": record.status.pid,
                "sandboxID": record.sandbox_id,
                "cgroup": record.cgroup,
                "spec": spec,
            }
            with suppress(OSError):  # only a pod without a network namespace has a reserved port
                info["site"] = read_site(self._runtime.sandbox_state(record.sandbox_id) / NETNS)
            response.info["info"] = json.dumps({**info, "status": asdict(record.status)})
            if spec and "id_warnings" in spec:
                response.info[id_sharing.WARNINGS] = json.dumps(spec["id_warnings"])
            sysctls = self._runtime.sandbox(record.sandbox_id).record.message.linux.sysctls
            ignored = isolation().warnings(sysctls, record.message.linux.security_context)
            has_cpu_limit = cri.LinuxContainerResources.FromString(record.resources).cpu_quota > 0
            if has_cpu_limit and self._runtime.cgroups.version == "none":
                ignored.append("The CPU limit is not enforced, because this node has no cgroups.")
            if ignored:
                response.info[runtime_limits.IGNORED_SETTINGS] = json.dumps(ignored)
        return response

    @translate_errors
    async def UpdateContainerResources(
        self, request: cri.UpdateContainerResourcesRequest, context: grpc.aio.ServicerContext
    ) -> cri.UpdateContainerResourcesResponse:
        """Change a container's limits."""
        await update_resources(self._runtime, request.container_id, request.linux)
        return cri.UpdateContainerResourcesResponse()

    @translate_errors
    async def ReopenContainerLog(
        self, request: cri.ReopenContainerLogRequest, context: grpc.aio.ServicerContext
    ) -> cri.ReopenContainerLogResponse:
        """Reopen a container's log file after rotation."""
        await self._containers.reopen_log(request.container_id)
        return cri.ReopenContainerLogResponse()

    # --- commands and streams

    @translate_errors
    async def ExecSync(self, request: cri.ExecSyncRequest, context: grpc.aio.ServicerContext) -> cri.ExecSyncResponse:
        """Run a command to completion."""
        options = exec_options(context.invocation_metadata() or ())
        result = await self._execs.sync(request.container_id, list(request.cmd), request.timeout, options)
        return cri.ExecSyncResponse(stdout=result.stdout, stderr=result.stderr, exit_code=result.exit_code)

    @translate_errors
    async def Exec(self, request: cri.ExecRequest, context: grpc.aio.ServicerContext) -> cri.ExecResponse:
        """Return a streaming URL for running a command in a container."""
        streams = _streams(request)
        container_id = self._execs.require_running(_require(request.container_id, "container_id")).record.id
        if not request.cmd:
            raise InvalidConfig("cmd", "must name a program")
        options = exec_options(context.invocation_metadata() or ())

        async def opener() -> ExecSession:
            return await self._execs.open(container_id, list(request.cmd), tty=request.tty, options=options, **streams)

        if opens_immediately(context.invocation_metadata() or ()):
            session = await opener()
            url = self._streaming.exec_url(_opener_for(session), tty=request.tty, **streams)
            return cri.ExecResponse(url=f"{url}#{session.pid}")
        return cri.ExecResponse(url=self._streaming.exec_url(opener, tty=request.tty, **streams))

    @translate_errors
    async def Attach(self, request: cri.AttachRequest, context: grpc.aio.ServicerContext) -> cri.AttachResponse:
        """Return a streaming URL for attaching to a container. Output can be attached before the container starts."""
        streams = _streams(request)
        container = self._runtime.container(_require(request.container_id, "container_id"))
        if container.record.status.state == "created" and not request.stdin:
            opener = _opener_for(self._execs.attach_early(container, stdout=request.stdout, stderr=request.stderr))
        elif opens_immediately(context.invocation_metadata() or ()):
            opener = _opener_for(await self._execs.attach(container.record.id, patient=True, **streams))
        else:
            opener = functools.partial(
                self._execs.attach, self._execs.require_running(container.record.id).record.id, **streams
            )
        return cri.AttachResponse(url=self._streaming.attach_url(opener, tty=request.tty, **streams))

    @translate_errors
    async def PortForward(
        self, request: cri.PortForwardRequest, context: grpc.aio.ServicerContext
    ) -> cri.PortForwardResponse:
        """Return a URL at which connections to the pod's ports are forwarded."""
        sandbox = self._runtime.sandbox(_require(request.pod_sandbox_id, "pod_sandbox_id"))
        require_ready(sandbox.record)
        dialer = functools.partial(self._execs.dial, sandbox.record.id)
        return cri.PortForwardResponse(url=self._streaming.port_forward_url(dialer, list(request.port)))

    # --- resource usage and metrics

    @translate_errors
    async def ContainerStats(
        self, request: cri.ContainerStatsRequest, context: grpc.aio.ServicerContext
    ) -> cri.ContainerStatsResponse:
        """Return the resource usage of one container."""
        container = self._runtime.container(request.container_id)
        return cri.ContainerStatsResponse(stats=await self._stats.container(container))

    @translate_errors
    async def ListContainerStats(
        self, request: cri.ListContainerStatsRequest, context: grpc.aio.ServicerContext
    ) -> cri.ListContainerStatsResponse:
        """Return the resource usage of running containers."""
        containers = self._running_containers(request.filter)
        stats = await gather([self._stats.container(container) for container in containers])
        return cri.ListContainerStatsResponse(stats=stats)

    @translate_errors
    async def StreamContainerStats(
        self, request: cri.StreamContainerStatsRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[cri.StreamContainerStatsResponse]:
        """Stream the resource usage of running containers, one container per message."""
        for container in self._running_containers(request.filter):
            yield cri.StreamContainerStatsResponse(container_stats=[await self._stats.container(container)])

    def _running_containers(self, stats_filter: cri.ContainerStatsFilter) -> list[Container]:
        item_filter = cri.ContainerFilter(
            id=stats_filter.id,
            pod_sandbox_id=stats_filter.pod_sandbox_id,
            label_selector=stats_filter.label_selector,
            state=cri.ContainerStateValue(state=cri.CONTAINER_RUNNING),
        )
        return [
            c
            for c in self._runtime.containers.values()
            if views.matches_container(views.container_item(c.record), item_filter)
        ]

    @translate_errors
    async def PodSandboxStats(
        self, request: cri.PodSandboxStatsRequest, context: grpc.aio.ServicerContext
    ) -> cri.PodSandboxStatsResponse:
        """Return the resource usage of one pod."""
        sandbox = self._runtime.sandbox(request.pod_sandbox_id)
        return cri.PodSandboxStatsResponse(stats=await self._stats.sandbox(sandbox))

    @translate_errors
    async def ListPodSandboxStats(
        self, request: cri.ListPodSandboxStatsRequest, context: grpc.aio.ServicerContext
    ) -> cri.ListPodSandboxStatsResponse:
        """Return the resource usage of ready pods."""
        sandboxes = self._ready_sandboxes(request.filter)
        stats = await gather([self._stats.sandbox(sandbox) for sandbox in sandboxes])
        return cri.ListPodSandboxStatsResponse(stats=stats)

    @translate_errors
    async def StreamPodSandboxStats(
        self, request: cri.StreamPodSandboxStatsRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[cri.StreamPodSandboxStatsResponse]:
        """Stream the resource usage of ready pods, one pod per message."""
        for sandbox in self._ready_sandboxes(request.filter):
            yield cri.StreamPodSandboxStatsResponse(pod_sandbox_stats=[await self._stats.sandbox(sandbox)])

    def _ready_sandboxes(self, stats_filter: cri.PodSandboxStatsFilter) -> list[Sandbox]:
        item_filter = cri.PodSandboxFilter(
            id=stats_filter.id,
            label_selector=stats_filter.label_selector,
            state=cri.PodSandboxStateValue(state=cri.SANDBOX_READY),
        )
        return [
            s
            for s in self._runtime.sandboxes.values()
            if views.matches_sandbox(views.sandbox_item(s.record), item_filter)
        ]

    async def ListMetricDescriptors(
        self, request: cri.ListMetricDescriptorsRequest, context: grpc.aio.ServicerContext
    ) -> cri.ListMetricDescriptorsResponse:
        """List the metrics that ListPodSandboxMetrics may contain."""
        return cri.ListMetricDescriptorsResponse(descriptors=metrics.descriptors())

    @translate_errors
    async def ListPodSandboxMetrics(
        self, request: cri.ListPodSandboxMetricsRequest, context: grpc.aio.ServicerContext
    ) -> cri.ListPodSandboxMetricsResponse:
        """Return the metrics of ready pods, under cadvisor's names."""
        sandboxes = self._ready_sandboxes(cri.PodSandboxStatsFilter())
        pods = await gather([self._metrics.sandbox(pod) for pod in sandboxes])
        return cri.ListPodSandboxMetricsResponse(pod_metrics=pods)

    @translate_errors
    async def StreamPodSandboxMetrics(
        self, request: cri.StreamPodSandboxMetricsRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[cri.StreamPodSandboxMetricsResponse]:
        """Like ListPodSandboxMetrics, one pod at a time."""
        for sandbox in self._ready_sandboxes(cri.PodSandboxStatsFilter()):
            yield cri.StreamPodSandboxMetricsResponse(pod_sandbox_metrics=[await self._metrics.sandbox(sandbox)])

    # --- events

    @translate_errors
    async def GetContainerEvents(
        self, request: cri.GetEventsRequest, context: grpc.aio.ServicerContext
    ) -> AsyncIterator[cri.ContainerEventResponse]:
        """Stream the events of sandboxes and containers from now on."""
        async for event in self._runtime.events.subscribe():
            response = cri.ContainerEventResponse(
                container_id=event.id,
                container_event_type=int(event.kind),  # type: ignore[arg-type]
                created_at=event.at,
            )
            sandbox = self._runtime.sandboxes.get(event.sandbox_id)
            if sandbox and not (event.kind is Kind.DELETED and event.id == event.sandbox_id):
                response.pod_sandbox_status.CopyFrom(views.sandbox_status(sandbox.record))
            records = [container.record for container in self._runtime.containers_of(event.sandbox_id)]
            response.containers_statuses.extend(views.statuses(records))
            yield response


def _streams(request: cri.ExecRequest | cri.AttachRequest) -> dict[str, bool]:
    """Validate and return the stdin, stdout and stderr flags of a request. Raises InvalidConfig."""
    if not (request.stdin or request.stdout or request.stderr):
        raise InvalidConfig("stdin, stdout, stderr", "at least one must be requested")
    if request.tty and request.stderr:
        raise InvalidConfig("stderr", "a terminal has only one output: request only stdout")
    return {"stdin": request.stdin, "stdout": request.stdout, "stderr": request.stderr}


def _opener_for(session: Session) -> Opener:
    """Return a callback that hands over an open session. The session is closed if no client connects in time."""
    expiry = asyncio.get_running_loop().call_later(TOKEN_TTL_S, session.close)

    async def opener() -> Session:
        expiry.cancel()
        return session

    return opener


def _require(value: str, field: str) -> str:
    if not value:
        raise InvalidConfig(field, "must be set")
    return value


def _filter_matching[T, F: (cri.PodSandboxFilter, cri.ContainerFilter)](
    items: list[T], item_filter: F, matches: Callable[[T, F], bool]
) -> list[T]:
    """Return the items that match a filter. The common empty filter skips the costly per-item check."""
    return [item for item in items if matches(item, item_filter)] if item_filter.ByteSize() else items


def _chunks[T](items: list[T]) -> Iterator[list[T]]:
    return (items[start : start + CHUNK_ITEMS] for start in range(0, len(items), CHUNK_ITEMS))
