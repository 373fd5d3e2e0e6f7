"""The device plugin manager. A plugin registers a resource such as ``nvidia.com/gpu``, and lists and allocates devices.

Crash-only: a record in the pod's directory lists the devices of its containers. On startup the kubelet removes the
plugins' sockets, which makes them register again. GPUs without a plugin (``host_gpus.py``) have the same records.
Source: Kubernetes' page "Device Plugins".
"""

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api.pods.resources import amounts
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.decisions.restart import is_sidecar
from knarr.control.kubelet.devices.host_gpus import GpuOffer, spread
from knarr.control.kubelet.storage.records import read_record, write_record
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.deviceplugin import deviceplugin_pb2 as pb
from knarr.protos.deviceplugin.deviceplugin_pb2_grpc import (
    DevicePluginStub,
    RegistrationServicer,
    add_RegistrationServicer_to_server,
)
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.rpc.serving import new_server, open_channel, running
lazy from knarr.control.api.validation.resources import is_extended

log = logging.getLogger(__name__)

VERSION = "v1beta1"
RECORD = "devices.json"
"""The file in a pod's directory that stores its allocated device IDs and the device plugins' responses."""
BUILT_IN = "builtIn"
"""The key in a record that is true for GPUs that the node has allocated without a plugin."""
CALL_S = 30.0
NO_PINGS = (("grpc.keepalive_time_ms", 2**31 - 1),)
"""gRPC options that disable keepalive pings, because device plugins disconnect clients that ping."""


@dataclass
class Plugin:
    """A connected plugin."""

    stub: DevicePluginStub
    options: pb.DevicePluginOptions
    count: int = 0
    healthy: list[str] = field(default_factory=list)


class DevicePlugins(RegistrationServicer):
    """Registers device plugins, and allocates their devices to containers.

    ``socket_dir`` contains the plugins' sockets, and ``pods`` contains the per-pod directories. ``drivers`` returns
    the names of the active DRA drivers.
    """

    def __init__(self, socket_dir: Path, pods: Path, gpus: GpuOffer, drivers: Callable[[], Iterable[str]]) -> None:
        self.gpus = gpus
        self._drivers = drivers
        self._socket_dir = socket_dir
        self._pods = pods
        self.plugins: dict[str, Plugin] = {}
        """The connected plugins, by resource."""
        self._names = socket_dir.with_suffix(".json")
        self._resources: set[str] = set(read_record(self._names))
        """The names of all resources that a plugin has ever registered, even if the plugin is now gone."""
        self._registered: asyncio.Queue[pb.RegisterRequest] = asyncio.Queue(100)  # when it is full, plugins wait
        self._lock = asyncio.Lock()  # two containers must not be allocated devices at the same time

    def counts(self) -> dict[str, tuple[int, int]]:
        """Return the total and healthy device counts for each resource."""
        connected = {name: (plugin.count, len(plugin.healthy)) for name, plugin in self.plugins.items()}
        if self.gpus.resources:
            self.gpus.note_managers(self._managers())
        return dict.fromkeys(self._resources, (0, 0)) | self.gpus.counts() | connected

    def _managers(self) -> Iterator[str]:
        """Yield the plugins' resources and the DRA drivers that are connected, or whose devices a pod still has."""
        yield from self.plugins
        yield from self._drivers()
        for path in self._pods.glob(f"*/{RECORD}"):
            for resource, held in read_record(path).items():
                if not all(allocation.get(BUILT_IN) for allocation in held.values()):
                    yield resource

    # -- registration --------------------------------------------------------------------------------------------

    async def run(self, changed: Callable[[], None]) -> None:
        """Serve plugin registrations until canceled. ``changed`` is called when the device counts may have changed."""
        self._socket_dir.mkdir(parents=True, exist_ok=True)
        for path in self._socket_dir.iterdir():
            if path.is_socket():
                path.unlink(missing_ok=True)
        server = new_server()
        add_RegistrationServicer_to_server(self, server)
        watchers: dict[str, asyncio.Task[None]] = {}
        with Held(os.open(self._socket_dir, O_PATH | os.O_CLOEXEC)) as directory:
            base_url = f"unix:///proc/self/fd/{directory}"  # the real path may be too long for a socket's address
            async with running(server, [f"{base_url}/kubelet.sock"]), TaskGroup() as tasks:
                while True:
                    request = await self._registered.get()
                    if (earlier := watchers.get(request.resource_name)) is not None:
                        earlier.cancel()
                        await asyncio.wait([earlier])
                    follow = self._watch_plugin(request.resource_name, f"{base_url}/{request.endpoint}", changed)
                    watchers[request.resource_name] = tasks.create_task(follow, name="device-plugin")

    async def Register(self, request: pb.RegisterRequest, context: grpc.aio.ServicerContext) -> pb.Empty:
        """Register a device plugin, replacing any earlier plugin for the same resource."""
        if problem := registration_error(request):
            log.warning("rejecting a device plugin", extra={"cause": problem})
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, problem)
        await self._registered.put(request)
        return pb.Empty()

    async def _watch_plugin(self, resource: str, address: str, changed: Callable[[], None]) -> None:
        """Keep the list of a plugin's devices current, until the plugin disconnects."""
        try:
            self._resources.add(resource)
            write_record(self._names, sorted(self._resources))
            async with open_channel(address, options=NO_PINGS) as channel:
                stub = DevicePluginStub(channel)
                plugin = Plugin(
                    stub, await stub.GetDevicePluginOptions(pb.Empty(), timeout=CALL_S, wait_for_ready=True)
                )
                log.info("device plugin registered", extra={"resource": resource})
                async for response in stub.ListAndWatch(pb.Empty()):
                    health = {device.ID: device.health for device in response.devices}
                    plugin.count = len(health)
                    plugin.healthy = [name for name in health if health[name] == "Healthy"]
                    self.plugins[resource] = plugin
                    changed()
        except (grpc.aio.AioRpcError, OSError) as err:
            cause = str(err) if isinstance(err, OSError) else err.details()
            log.warning("device plugin is gone", extra={"resource": resource, "cause": cause})
        finally:
            self.plugins.pop(resource, None)
            changed()

    # -- containers ----------------------------------------------------------------------------------------------

    async def of(self, pod: core.Pod, spec: core.Container) -> cri.ContainerConfig:
        """Allocate a container's devices and return what they add to its config. Raises ConfigError, OSError."""
        added = cri.ContainerConfig()
        for resource, count in amounts(spec.resources.limits).items():
            if count > 0 and (resource in self._resources or resource in self.gpus.resources):
                try:
                    async with self._lock:
                        _add(added, await self._allocate(pod, spec.name, resource, count))
                except grpc.aio.AioRpcError as err:
                    raise ConfigError(f"device plugin of {resource}: {err.details()}") from err
        return added

    async def _allocate(self, pod: core.Pod, container: str, resource: str, count: int) -> pb.ContainerAllocateResponse:
        """Allocate devices to a container. A restarted container keeps its devices if they are all still healthy."""
        plugin = self.plugins.get(resource)
        healthy = self.gpus.ids(resource) if plugin is None else plugin.healthy
        record = self._pods / pod.metadata.uid / RECORD
        content = read_record(record)
        held = content.setdefault(resource, {})
        is_kept = container in held and {*held[container]["ids"]} <= {*healthy}
        if plugin is None and not (is_kept and held[container].get(BUILT_IN)):
            self._require_own_gpus(resource)
        if not is_kept:
            others = (read_record(path).get(resource, {}) for path in self._pods.glob(f"*/{RECORD}") if path != record)
            reused, free = available(pod, container, healthy, held, others)
            if len(reused) + len(free) < count:
                raise ConfigError(f"{resource}: {count} requested, but {len(reused) + len(free)} free and healthy")
            if plugin is None:
                ids = [*reused, *spread(free)][:count]
                response = self.gpus.response(resource, ids)
            else:
                ids = await _choose(plugin, reused, free, count)
                request = pb.AllocateRequest(container_requests=[pb.ContainerAllocateRequest(devices_ids=ids)])
                if not (responses := (await plugin.stub.Allocate(request, timeout=CALL_S)).container_responses):
                    raise ConfigError(f"device plugin of {resource}: it returned no response for the container")
                response = responses[0]
            held[container] = {"ids": ids, "answer": response.SerializeToString().hex(), BUILT_IN: plugin is None}
            write_record(record, content)
        if plugin is not None and plugin.options.pre_start_required and not held[container].get(BUILT_IN):
            starting = pb.PreStartContainerRequest(devices_ids=held[container]["ids"])
            await plugin.stub.PreStartContainer(starting, timeout=CALL_S)
        return pb.ContainerAllocateResponse.FromString(bytes.fromhex(held[container]["answer"]))

    def _require_own_gpus(self, resource: str) -> None:
        """Raise ConfigError unless the node offers GPUs of this resource by itself."""
        if self.counts()[resource] != (0, 0):
            return
        if resource in self.gpus.resources and not self.gpus.resources[resource]:
            raise ConfigError(f"this node has no usable {resource}: run 'ctl doctor' on its host")
        if resource not in self._resources:
            raise ConfigError(f"a DRA driver, or a plugin for another resource, manages {resource} on this node")
        raise ConfigError(f"the device plugin of {resource} is not running on this node")

    async def release(self, uid: str) -> None:
        """Free a pod's devices after its containers have stopped. Raises OSError."""
        async with self._lock:  # an allocation that is in progress would write the record again
            (self._pods / uid / RECORD).unlink(missing_ok=True)


def registration_error(request: pb.RegisterRequest) -> str:
    """Return the reason why a plugin's registration is invalid, or "" if it is valid."""
    if request.version != VERSION:
        return f'the plugin uses API version "{request.version}", but this kubelet supports {VERSION}'
    if not is_extended(request.resource_name):
        return f'"{request.resource_name}" is not an extended resource name, such as example.com/gpu'
    if "/" in request.endpoint or not request.endpoint:
        return f'the endpoint "{request.endpoint}" must be the name of a socket in the directory of kubelet.sock'
    return ""


def available(
    pod: core.Pod, container: str, healthy: Collection[str], own: Mapping[str, Any], others: Iterable[Mapping[str, Any]]
) -> tuple[list[str], list[str]]:
    """Return the devices that a container can reuse from its pod's init containers, and the free devices.

    ``own`` holds the existing allocations of this pod, and ``others`` holds the allocations of other pods.
    """
    finished = {container, *(spec.name for spec in pod.spec.initContainers if not is_sidecar(spec))}
    users = [*(own[name] for name in own.keys() - finished), *(held for other in others for held in other.values())]
    taken = {device for held in users for device in held["ids"]}
    reusable = {device for name in own.keys() & finished for device in own[name]["ids"]}
    usable = [device for device in healthy if device not in taken]
    return [device for device in usable if device in reusable], [device for device in usable if device not in reusable]


async def _choose(plugin: Plugin, reused: list[str], free: list[str], count: int) -> list[str]:
    """Choose ``count`` devices, taking reused devices first and then the plugin's preferred devices."""
    preferred: list[str] = []
    if plugin.options.get_preferred_allocation_available and len(reused) < count:
        request = pb.PreferredAllocationRequest()
        request.container_requests.add(
            available_deviceIDs=reused + free, must_include_deviceIDs=reused, allocation_size=count
        )
        responses = (await plugin.stub.GetPreferredAllocation(request, timeout=CALL_S)).container_responses
        preferred = [device for response in responses for device in response.deviceIDs if device in free]
    return [*dict.fromkeys(reused + preferred + free)][:count]


def _add(config: cri.ContainerConfig, response: pb.ContainerAllocateResponse) -> None:
    for name, value in sorted(response.envs.items()):
        config.envs.add(key=name, value=value.encode())
    for mount in response.mounts:
        config.mounts.add(container_path=mount.container_path, host_path=mount.host_path, readonly=mount.read_only)
    for node in response.devices:
        config.devices.add(container_path=node.container_path, host_path=node.host_path, permissions=node.permissions)
    for device in response.cdi_devices:
        config.CDI_devices.add(name=device.name)
    config.annotations.update(response.annotations)
