"""Accepts connections from NRI plugins, and sends them the lifecycle events of pods and containers."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError, Message

from knarr.concurrency.tasks import TaskGroup
from knarr.cri_runtime.nri.adjust import Adjuster, change_resources
from knarr.cri_runtime.nri.connection import INVALID_ARGUMENT, Connection
from knarr.cri_runtime.nri.errors import CallFailed, PluginDisconnected
from knarr.cri_runtime.nri.frames import FrameError
from knarr.cri_runtime.nri.gate import Gate
from knarr.cri_runtime.nri.messages import container_of, new_container, pod_of, resources_of
from knarr.cri_runtime.nri.plugin import PACKAGE, Plugin
from knarr.cri_runtime.pod.errors import PluginRefused, PodError
from knarr.cri_runtime.pod.hooks import Hooks
from knarr.cri_runtime.pod.records import ContainerRecord, SandboxRecord
from knarr.cri_runtime.pod.state import RuntimeState
from knarr.installation.release import VERSION
from knarr.protos.cri import nri_pb2 as nri
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

NRI_VERSION = "0.11.0"
"""The NRI version that the runtime implements."""
REGISTRATION_S = 5.0
REQUEST_S = 10.0
PLUGINS_MAX = 64
Update = Callable[[str, cri.LinuxContainerResources], Awaitable[None]]


class Plugins(Hooks):
    """Sends lifecycle events to NRI plugins in index order. An unresponsive plugin is disconnected without affecting
    pods.

    ``update`` is a callback that changes a container's limits without consulting plugins.
    """

    def __init__(self, runtime: RuntimeState, update: Update) -> None:
        self._runtime = runtime
        self._update = update
        self._plugins: list[Plugin] = []
        self._connected = 0
        self._gate = Gate()
        self._notifications: dict[str, asyncio.Future[None]] = {}

    @asynccontextmanager
    async def serving(self, path: Path) -> AsyncIterator[None]:
        """Accept plugins at the root-only socket ``path`` during the block. Raises OSError."""
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        path.unlink(missing_ok=True)
        before = os.umask(0o177)
        try:
            server = await asyncio.start_unix_server(self._accept, path)
        finally:
            os.umask(before)
        try:
            yield
        finally:
            server.close()
            path.unlink(missing_ok=True)
            for plugin in self._plugins:
                plugin.connection.close()

    # --- plugin lifecycle

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._connected >= PLUGINS_MAX:
            log.warning("too many NRI plugins: connection refused", extra={"limit": PLUGINS_MAX})
            writer.close()
            return
        if self._runtime.spawn(self._serve_connection(reader, writer)) is None:
            writer.close()

    async def _serve_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until it closes."""
        registered: asyncio.Future[nri.RegisterPluginRequest] = asyncio.get_running_loop().create_future()

        async def register(payload: bytes) -> bytes:
            request = _decode_request(nri.RegisterPluginRequest, payload)
            if registered.done() or not request.plugin_name or not _is_index(request.plugin_idx):
                raise CallFailed(INVALID_ARGUMENT, "register once, with a name and an index of two digits")
            registered.set_result(request)
            return b""

        handlers = {
            f"{PACKAGE}.Runtime/RegisterPlugin": register,
            f"{PACKAGE}.Runtime/UpdateContainers": self._update_containers,
        }
        plugin = Plugin(Connection(reader, writer, handlers), REQUEST_S)
        self._connected += 1
        try:
            async with TaskGroup() as tasks:
                admission = tasks.create_task(self._admit(plugin, registered))
                await plugin.connection.run()
                admission.cancel()
        except* (FrameError, DecodeError, OSError, CallFailed, PluginDisconnected, TimeoutError) as group:
            causes = "; ".join(str(err) or type(err).__name__ for err in group.exceptions)
            log.warning("dropped an NRI plugin", extra={"plugin": plugin.name, "cause": causes})
        finally:
            self._connected -= 1
            self._drop(plugin)

    async def _admit(self, plugin: Plugin, registered: asyncio.Future[nri.RegisterPluginRequest]) -> None:
        async with asyncio.timeout(REGISTRATION_S):
            request = await registered
        plugin.name = request.plugin_name
        plugin.index = request.plugin_idx
        await plugin.configure(
            nri.ConfigureRequest(
                runtime_name="knarr",
                runtime_version=VERSION,
                registration_timeout=int(REGISTRATION_S * 1000),
                request_timeout=int(REQUEST_S * 1000),
                NRI_version=NRI_VERSION,
            )
        )
        async with self._gate.listing():
            pods = [pod_of(sandbox.record) for sandbox in self._runtime.sandboxes.values()]
            containers = [container_of(container.record) for container in self._runtime.containers.values()]
            updates = await plugin.synchronize(pods, containers)
            self._plugins = sorted([*self._plugins, plugin], key=lambda other: (other.index, other.name))
        log.info("NRI plugin registered", extra={"plugin": plugin.name, "index": plugin.index})
        await self._apply(plugin.name, updates)

    def _drop(self, plugin: Plugin) -> None:
        plugin.connection.close()
        self._plugins = [other for other in self._plugins if other is not plugin]

    # --- requests from plugins

    async def _update_containers(self, payload: bytes) -> bytes:
        request = _decode_request(nri.UpdateContainersRequest, payload)
        if request.evict:
            raise CallFailed(INVALID_ARGUMENT, "evicting containers is not supported")
        return nri.UpdateContainersResponse(failed=await self._apply("", request.update)).SerializeToString()

    async def _apply(self, plugin: str, updates: Iterable[nri.ContainerUpdate]) -> list[nri.ContainerUpdate]:
        """Apply a plugin's updates to container limits. Log and return the updates that failed."""
        failed = []
        for update in updates:
            change = cri.LinuxContainerResources()
            try:
                change_resources(plugin, change, update.linux.resources)
                await self._update(update.container_id, change)
            except PodError as err:
                log.warning("cannot apply an NRI plugin's update", extra={"plugin": plugin, "cause": str(err)})
                failed.append(update)
        return failed

    async def _send_event(self, plugin: Plugin, event: nri.Event, request: nri.LifecycleRequest) -> bytes:
        """Send an event to a plugin, and return the response, which is empty if the plugin has disconnected.

        Raises PluginRefused.
        """
        try:
            return await plugin.send_event(event, request)
        except PluginDisconnected as err:
            log.warning("dropped an NRI plugin", extra={"plugin": plugin.name, "cause": str(err)})
            self._drop(plugin)
            return b""

    async def _notify(
        self, event: nri.Event, request: nri.LifecycleRequest, plugins: list[Plugin] | None = None
    ) -> None:
        """Notify all subscribed plugins, in order. The event has already happened, so a rejection is only logged."""
        for plugin in self._subscribers(event, plugins):
            try:
                await self._send_event(plugin, event, request)
            except PluginRefused as err:
                log.warning("an NRI plugin rejected a past event", extra={"plugin": plugin.name, "cause": str(err)})

    def _subscribers(self, event: nri.Event, plugins: list[Plugin] | None = None) -> list[Plugin]:
        return [plugin for plugin in (self._plugins if plugins is None else plugins) if plugin.is_subscribed(event)]

    def _request_for(self, record: ContainerRecord) -> nri.LifecycleRequest:
        sandbox = self._runtime.sandboxes.get(record.sandbox_id)
        pod = pod_of(sandbox.record) if sandbox else nri.PodSandbox(id=record.sandbox_id)
        return nri.LifecycleRequest(pod=pod, container=container_of(record))

    # --- pods

    async def run_pod(self, record: SandboxRecord) -> None:
        """Send RunPodSandbox to the plugins.

        If a plugin rejects the pod, the earlier plugins are told that the pod was removed.
        """
        async with self._gate.for_creation():
            request = nri.LifecycleRequest(pod=pod_of(record))
            accepted: list[Plugin] = []
            for plugin in self._subscribers(nri.RUN_POD_SANDBOX):
                try:
                    await self._send_event(plugin, nri.RUN_POD_SANDBOX, request)
                except BaseException:
                    for event in (nri.STOP_POD_SANDBOX, nri.REMOVE_POD_SANDBOX):
                        await self._notify(event, request, accepted)
                    raise
                accepted.append(plugin)

    async def stop_pod(self, record: SandboxRecord) -> None:
        await self._wait_for_notifications(record.id)
        await self._notify(nri.STOP_POD_SANDBOX, nri.LifecycleRequest(pod=pod_of(record)))

    async def remove_pod(self, record: SandboxRecord) -> None:
        await self._wait_for_notifications(record.id)
        await self._notify(nri.REMOVE_POD_SANDBOX, nri.LifecycleRequest(pod=pod_of(record)))

    # --- containers

    @asynccontextmanager
    async def creating(self, pod: SandboxRecord, container_id: str, config: cri.ContainerConfig) -> AsyncIterator[None]:
        """Let the plugins adjust a new container's config.

        If the creation fails, they are told that the container was removed.
        """
        accepted: list[Plugin] = []
        async with self._gate.for_creation():
            request = nri.LifecycleRequest(pod=pod_of(pod), container=new_container(container_id, pod.id, config))
            try:
                await self._adjust(request, config, accepted)
                yield
            except BaseException:
                for event in (nri.STOP_CONTAINER, nri.REMOVE_CONTAINER):
                    await self._notify(event, request, accepted)
                raise

    async def _adjust(self, request: nri.LifecycleRequest, config: cri.ContainerConfig, accepted: list[Plugin]) -> None:
        adjuster = Adjuster(config)
        for plugin in self._subscribers(nri.CREATE_CONTAINER):
            response = _decode_response(
                nri.CreateContainerResponse, await self._send_event(plugin, nri.CREATE_CONTAINER, request), plugin
            )
            accepted.append(plugin)
            if response.evict:
                raise PluginRefused(f"NRI plugin {plugin.name} requests evictions, which are not supported")
            adjuster.apply(plugin.name, response.adjust)
            failed = [update for update in await self._apply(plugin.name, response.update) if not update.ignore_failure]
            if failed:
                raise PluginRefused(f"NRI plugin {plugin.name} requested updates of other containers, which failed")
            request.container.CopyFrom(new_container(request.container.id, request.pod.id, config))

    def created(self, record: ContainerRecord) -> None:
        self._notify_later(nri.POST_CREATE_CONTAINER, record)

    async def start_container(self, record: ContainerRecord) -> None:
        request = self._request_for(record)
        for plugin in self._subscribers(nri.START_CONTAINER):
            await self._send_event(plugin, nri.START_CONTAINER, request)

    def started(self, record: ContainerRecord) -> None:
        self._notify_later(nri.POST_START_CONTAINER, record)

    async def update_container(self, record: ContainerRecord, change: cri.LinuxContainerResources) -> None:
        """Let the plugins adjust a container's new limits.

        Requested updates to other containers run in the background.
        """
        others: list[nri.ContainerUpdate] = []
        for plugin in self._subscribers(nri.UPDATE_CONTAINER):
            request = self._request_for(record)
            request.linux_resources.CopyFrom(resources_of(change))
            response = _decode_response(
                nri.UpdateContainerResponse, await self._send_event(plugin, nri.UPDATE_CONTAINER, request), plugin
            )
            for update in response.update:
                if update.container_id == record.id:
                    change_resources(plugin.name, change, update.linux.resources)
                else:
                    others.append(update)
        self._runtime.spawn(self._apply_later(others))

    def updated(self, record: ContainerRecord) -> None:
        self._notify_later(nri.POST_UPDATE_CONTAINER, record)

    def stopped(self, record: ContainerRecord) -> None:
        if self._plugins:
            self._in_order(record, self._notify_stopped(self._request_for(record)))

    async def _notify_stopped(self, request: nri.LifecycleRequest) -> None:
        for plugin in self._subscribers(nri.STOP_CONTAINER):
            try:
                payload = await self._send_event(plugin, nri.STOP_CONTAINER, request)
                await self._apply(plugin.name, _decode_response(nri.UpdateContainerResponse, payload, plugin).update)
            except PluginRefused as err:
                log.warning("an NRI plugin rejected a past event", extra={"plugin": plugin.name, "cause": str(err)})

    def removed(self, record: ContainerRecord) -> None:
        if self._plugins:
            self._in_order(record, self._notify(nri.REMOVE_CONTAINER, self._request_for(record)))

    def _in_order(self, record: ContainerRecord, work: Coroutine[Any, Any, None]) -> None:
        """Run ``work`` after all earlier work for the same pod, so that plugins get its container events in order."""
        pod = record.sandbox_id
        if task := self._runtime.spawn(_after(self._notifications.get(pod), work)):
            self._notifications[pod] = task
            task.add_done_callback(lambda _: self._notifications.get(pod) is task and self._notifications.pop(pod))
        else:
            work.close()

    async def _wait_for_notifications(self, pod: str) -> None:
        """Wait until plugins have received all events of the pod's containers."""
        if task := self._notifications.get(pod):
            await asyncio.wait([task])

    def _notify_later(self, event: nri.Event, record: ContainerRecord) -> None:
        if self._subscribers(event):
            self._runtime.spawn(self._notify(event, self._request_for(record)))

    async def _apply_later(self, updates: list[nri.ContainerUpdate]) -> None:
        await self._apply("", updates)


async def _after(before: asyncio.Future[None] | None, work: Coroutine[Any, Any, None]) -> None:
    if before is not None:
        await asyncio.wait([before])
    await work


def _is_index(text: str) -> bool:
    return len(text) == 2 and text.isascii() and text.isdigit()


def _decode_request[M: Message](kind: type[M], payload: bytes) -> M:
    try:
        return kind.FromString(payload)
    except DecodeError as err:
        raise CallFailed(INVALID_ARGUMENT, f"not a valid {kind.__name__}: {err}") from err


def _decode_response[M: Message](kind: type[M], payload: bytes, plugin: Plugin) -> M:
    try:
        return kind.FromString(payload)
    except DecodeError as err:
        raise PluginRefused(f"NRI plugin {plugin.name} returned an invalid {kind.__name__}: {err}") from err
