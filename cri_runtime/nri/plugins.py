"""All NRI plugins of the daemon: the socket to which they connect, and the events that they get."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError

from cri_runtime.nri.adjust import Adjuster, change_resources
from cri_runtime.nri.connection import INVALID_ARGUMENT, Connection
from cri_runtime.nri.errors import CallFailed, PluginGone
from cri_runtime.nri.frames import FrameError
from cri_runtime.nri.gate import Gate
from cri_runtime.nri.messages import container_of, new_container, pod_of, resources_of
from cri_runtime.nri.plugin import PACKAGE, Plugin
from cri_runtime.pod.errors import PluginRefused, PodError
from cri_runtime.pod.hooks import Hooks
from cri_runtime.pod.records import ContainerRecord, SandboxRecord
from cri_runtime.pod.world import World
from knarr.release import VERSION
from protos.cri import nri_pb2 as nri
from protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

NRI_VERSION = "0.11.0"
"""The version of the interface that is implemented here."""
REGISTRATION_S, REQUEST_S = 5.0, 10.0
PLUGINS_MAX = 64
Update = Callable[[str, cri.LinuxContainerResources], Awaitable[None]]


class Plugins(Hooks):
    """Calls plugins in the order of their indices. One that does not answer is dropped, and the pods continue.

    ``update`` changes a container's limits without asking plugins.
    """

    def __init__(self, world: World, update: Update) -> None:
        self._world, self._update = world, update
        self._plugins: list[Plugin] = []
        self._connected = 0
        self._gate = Gate()
        self._telling: dict[str, asyncio.Task[None]] = {}

    @asynccontextmanager
    async def serving(self, path: Path) -> AsyncIterator[None]:
        """Accept plugins at the socket ``path``, for root alone, within the block. Raises OSError."""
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

    # --- a plugin's life

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._connected >= PLUGINS_MAX:
            log.warning("too many NRI plugins: connection refused", extra={"most": PLUGINS_MAX})
            writer.close()
            return
        self._world.spawn(self._attend(reader, writer))

    async def _attend(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until it ends."""
        registered: asyncio.Future[nri.RegisterPluginRequest] = asyncio.get_running_loop().create_future()

        async def register(payload: bytes) -> bytes:
            request = _decoded(nri.RegisterPluginRequest, payload)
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
            async with asyncio.TaskGroup() as tasks:
                admission = tasks.create_task(self._admit(plugin, registered))
                await plugin.connection.run()
                admission.cancel()
        except* (FrameError, DecodeError, OSError, CallFailed, PluginGone, TimeoutError) as group:
            causes = "; ".join(str(err) or type(err).__name__ for err in group.exceptions)
            log.warning("dropped an NRI plugin", extra={"plugin": plugin.name, "cause": causes})
        finally:
            self._connected -= 1
            self._drop(plugin)

    async def _admit(self, plugin: Plugin, registered: "asyncio.Future[nri.RegisterPluginRequest]") -> None:
        async with asyncio.timeout(REGISTRATION_S):
            request = await registered
        plugin.name, plugin.index = request.plugin_name, request.plugin_idx
        await plugin.configure(
            nri.ConfigureRequest(
                runtime_name="knarr",
                runtime_version=VERSION,
                registration_timeout=int(REGISTRATION_S * 1000),
                request_timeout=int(REQUEST_S * 1000),
                NRI_version=NRI_VERSION,
            )
        )
        async with self._gate.looking():
            pods = [pod_of(sandbox.record) for sandbox in self._world.sandboxes.values()]
            containers = [container_of(container.record) for container in self._world.containers.values()]
            updates = await plugin.synchronize(pods, containers)
            self._plugins = sorted([*self._plugins, plugin], key=lambda each: (each.index, each.name))
        log.info("NRI plugin registered", extra={"plugin": plugin.name, "index": plugin.index})
        await self._apply(plugin.name, updates)

    def _drop(self, plugin: Plugin) -> None:
        plugin.connection.close()
        self._plugins = [each for each in self._plugins if each is not plugin]

    # --- what plugins want

    async def _update_containers(self, payload: bytes) -> bytes:
        request = _decoded(nri.UpdateContainersRequest, payload)
        if request.evict:
            raise CallFailed(INVALID_ARGUMENT, "containers are not evicted here")
        return nri.UpdateContainersResponse(failed=await self._apply("", request.update)).SerializeToString()

    async def _apply(self, plugin: str, updates: Iterable[nri.ContainerUpdate]) -> list[nri.ContainerUpdate]:
        """Change containers' limits; returns what failed, which is logged."""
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

    async def _ask(self, plugin: Plugin, event: nri.Event, request: nri.LifecycleRequest) -> bytes:
        """The plugin's answer; empty when the plugin is gone. Raises PluginRefused."""
        try:
            return await plugin.ask(event, request)
        except PluginGone as err:
            log.warning("dropped an NRI plugin", extra={"plugin": plugin.name, "cause": str(err)})
            self._drop(plugin)
            return b""

    async def _tell(
        self, event: nri.Event, request: nri.LifecycleRequest, plugins: "list[Plugin] | None" = None
    ) -> None:
        """Tell all plugins that want the event, one after the other. It has happened already, so a refusal is only
        logged."""
        for plugin in self._wanting(event, plugins):
            try:
                await self._ask(plugin, event, request)
            except PluginRefused as err:
                log.warning("an NRI plugin objects to a past event", extra={"plugin": plugin.name, "cause": str(err)})

    def _wanting(self, event: nri.Event, plugins: "list[Plugin] | None" = None) -> list[Plugin]:
        return [plugin for plugin in (self._plugins if plugins is None else plugins) if plugin.wants(event)]

    def _about(self, record: ContainerRecord) -> nri.LifecycleRequest:
        sandbox = self._world.sandboxes.get(record.sandbox_id)
        pod = pod_of(sandbox.record) if sandbox else nri.PodSandbox(id=record.sandbox_id)
        return nri.LifecycleRequest(pod=pod, container=container_of(record))

    # --- pods

    async def run_pod(self, record: SandboxRecord) -> None:
        """See Hooks. When one refuses, those that agreed are told that the pod is gone."""
        async with self._gate.making():
            request = nri.LifecycleRequest(pod=pod_of(record))
            agreed: list[Plugin] = []
            for plugin in self._wanting(nri.RUN_POD_SANDBOX):
                try:
                    await self._ask(plugin, nri.RUN_POD_SANDBOX, request)
                except BaseException:
                    for event in (nri.STOP_POD_SANDBOX, nri.REMOVE_POD_SANDBOX):
                        await self._tell(event, request, agreed)
                    raise
                agreed.append(plugin)

    async def stop_pod(self, record: SandboxRecord) -> None:
        """See Hooks."""
        await self._settled(record.id)
        await self._tell(nri.STOP_POD_SANDBOX, nri.LifecycleRequest(pod=pod_of(record)))

    async def remove_pod(self, record: SandboxRecord) -> None:
        """See Hooks."""
        await self._settled(record.id)
        await self._tell(nri.REMOVE_POD_SANDBOX, nri.LifecycleRequest(pod=pod_of(record)))

    # --- containers

    @asynccontextmanager
    async def creating(self, pod: SandboxRecord, container_id: str, config: cri.ContainerConfig) -> AsyncIterator[None]:
        """See Hooks. When the creation fails, those that agreed are told that the container is gone."""
        agreed: list[Plugin] = []
        async with self._gate.making():
            request = nri.LifecycleRequest(pod=pod_of(pod), container=new_container(container_id, pod.id, config))
            try:
                await self._adjust(request, config, agreed)
                yield
            except BaseException:
                for event in (nri.STOP_CONTAINER, nri.REMOVE_CONTAINER):
                    await self._tell(event, request, agreed)
                raise

    async def _adjust(self, request: nri.LifecycleRequest, config: cri.ContainerConfig, agreed: list[Plugin]) -> None:
        adjuster = Adjuster(config)
        for plugin in self._wanting(nri.CREATE_CONTAINER):
            answer = _answer(
                nri.CreateContainerResponse, await self._ask(plugin, nri.CREATE_CONTAINER, request), plugin
            )
            agreed.append(plugin)
            if answer.evict:
                raise PluginRefused(f"NRI plugin {plugin.name} wants containers evicted, which is not done here")
            adjuster.apply(plugin.name, answer.adjust)
            failed = [update for update in await self._apply(plugin.name, answer.update) if not update.ignore_failure]
            if failed:
                raise PluginRefused(f"NRI plugin {plugin.name} wants other containers changed, which failed")
            request.container.CopyFrom(new_container(request.container.id, request.pod.id, config))

    def created(self, record: ContainerRecord) -> None:
        """See Hooks."""
        self._later(nri.POST_CREATE_CONTAINER, record)

    async def start_container(self, record: ContainerRecord) -> None:
        """See Hooks."""
        request = self._about(record)
        for plugin in self._wanting(nri.START_CONTAINER):
            await self._ask(plugin, nri.START_CONTAINER, request)

    def started(self, record: ContainerRecord) -> None:
        """See Hooks."""
        self._later(nri.POST_START_CONTAINER, record)

    async def update_container(self, record: ContainerRecord, change: cri.LinuxContainerResources) -> None:
        """See Hooks. Changes that plugins want of other containers are made afterwards."""
        others: list[nri.ContainerUpdate] = []
        for plugin in self._wanting(nri.UPDATE_CONTAINER):
            request = self._about(record)
            request.linux_resources.CopyFrom(resources_of(change))
            answer = _answer(
                nri.UpdateContainerResponse, await self._ask(plugin, nri.UPDATE_CONTAINER, request), plugin
            )
            for update in answer.update:
                if update.container_id == record.id:
                    change_resources(plugin.name, change, update.linux.resources)
                else:
                    others.append(update)
        self._world.spawn(self._apply_later(others))

    def updated(self, record: ContainerRecord) -> None:
        """See Hooks."""
        self._later(nri.POST_UPDATE_CONTAINER, record)

    def stopped(self, record: ContainerRecord) -> None:
        """See Hooks."""
        if self._plugins:
            self._in_order(record, self._stopped(self._about(record)))

    async def _stopped(self, request: nri.LifecycleRequest) -> None:
        for plugin in self._wanting(nri.STOP_CONTAINER):
            try:
                payload = await self._ask(plugin, nri.STOP_CONTAINER, request)
                await self._apply(plugin.name, _answer(nri.UpdateContainerResponse, payload, plugin).update)
            except PluginRefused as err:
                log.warning("an NRI plugin objects to a past event", extra={"plugin": plugin.name, "cause": str(err)})

    def removed(self, record: ContainerRecord) -> None:
        """See Hooks."""
        if self._plugins:
            self._in_order(record, self._tell(nri.REMOVE_CONTAINER, self._about(record)))

    def _in_order(self, record: ContainerRecord, work: Coroutine[Any, Any, None]) -> None:
        """Do ``work`` after all earlier work for the same pod, so that plugins hear in order what happens to its
        containers."""
        pod = record.sandbox_id
        if task := self._world.spawn(_after(self._telling.get(pod), work)):
            self._telling[pod] = task
            task.add_done_callback(lambda _: self._telling.get(pod) is task and self._telling.pop(pod))

    async def _settled(self, pod: str) -> None:
        """Wait until plugins have heard all that happened to the pod's containers."""
        if task := self._telling.get(pod):
            await asyncio.wait([task])

    def _later(self, event: nri.Event, record: ContainerRecord) -> None:
        if self._wanting(event):
            self._world.spawn(self._tell(event, self._about(record)))

    async def _apply_later(self, updates: list[nri.ContainerUpdate]) -> None:
        await self._apply("", updates)


async def _after(before: "asyncio.Task[None] | None", work: Coroutine[Any, Any, None]) -> None:
    if before is not None:
        await asyncio.wait([before])
    await work


def _is_index(text: str) -> bool:
    return len(text) == 2 and text.isascii() and text.isdigit()


def _decoded(kind: type[Any], payload: bytes) -> Any:
    try:
        return kind.FromString(payload)
    except DecodeError as err:
        raise CallFailed(INVALID_ARGUMENT, f"this is no {kind.__name__}: {err}") from err


def _answer(kind: type[Any], payload: bytes, plugin: Plugin) -> Any:
    try:
        return kind.FromString(payload)
    except DecodeError as err:
        raise PluginRefused(f"NRI plugin {plugin.name} answers with what is no {kind.__name__}: {err}") from err
