"""Assembles the simulated runtime.

The gRPC services, and the code that starts, stops and removes sandboxes and containers, are those of the real runtime.
Only what lies below them is simulated: processes, the network, images, cgroups and records. The runtime also works on
an ordinary event loop. In a simulation, it runs like this::

    runtime = SimulatedRuntime(world.directory / "cri", observer=Invariants(), delay=world.faults.delay)
    world.spawn("runtime", lambda: runtime.serve(lambda servicer: Unreliable(world, servicer)))

Clients then connect to ``runtime.endpoint``. A container's command decides what it does (see ``programs.py``).
"""

import asyncio
import shutil
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from types import SimpleNamespace

from sim.runtime.execs import SimulatedExecs
from sim.runtime.images import CriImageService, Images, ImagesService
from sim.runtime.network import Network
from sim.runtime.pods import SimulatedSandboxes, create_container
from sim.runtime.processes import Kernel, Observer

from knarr.concurrency.tasks import TaskGroup
from knarr.cri_runtime.daemon import Config
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.records import ContainerRecord, Record
from knarr.cri_runtime.pod.state import RuntimeState
from knarr.cri_runtime.service.errors import translate_errors
from knarr.cri_runtime.service.pods import PodsService
from knarr.cri_runtime.service.runtime import Components, RuntimeService
from knarr.cri_runtime.service.streaming import StreamingServer
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc
from knarr.protos.knarr import images_pb2_grpc, pods_pb2_grpc
from knarr.rpc.serving import new_server, target_of

IMAGE = "box:1"


class SimulatedRuntime:
    """The runtime of one node.

    Invariants can read ``state.sandboxes``, ``state.containers``, ``kernel.processes``, ``network.addresses`` and
    ``network.ports``. The ``observer`` is told about every change. ``delay`` returns the seconds that a step takes.
    """

    def __init__(
        self,
        directory: Path,
        *,
        observer: Observer | None = None,
        delay: Callable[[], float] = lambda: 0.0,
        pod_cidr: str = "10.244.0.0/24",
        images: Iterable[str] = (IMAGE,),
    ) -> None:
        self.endpoint = f"unix://{directory}/cri.sock"
        self.config = Config(directory / "root", directory / "state", self.endpoint, pod_cidr=pod_cidr)
        for path in (self.config.root / "containers", self.config.root / "layer", self.config.state):
            path.mkdir(parents=True)
        self.kernel = Kernel(observer or Observer(), delay)
        self.network = Network(self.kernel, pod_cidr)
        self.images = Images(images)
        self.state = _State(
            self.config.root,
            self.config.state,
            records=SimpleNamespace(save=lambda record: self.kernel.work(), delete=lambda *records: self.kernel.work()),
            cgroups=_Cgroups(),
            images=self.images,
            network=self.network,
            zygote=SimpleNamespace(failure=lambda: ""),
            hooks=self.kernel.observer,
            available_capabilities=0,
            apparmor=SimpleNamespace(describe=lambda: "off"),
        )
        self.is_serving = False

    async def serve(self, wrap: Callable[[object], object] = lambda servicer: servicer) -> None:
        """Serve until canceled. ``wrap`` may replace each servicer with one that injects faults."""
        state = self.state
        containers = Containers(state)
        sandboxes = SimulatedSandboxes(state, containers, self.kernel)
        streaming = StreamingServer()
        info = {**self.config.describe(), "started_at": time.time_ns()}
        execs = SimulatedExecs(state, self.kernel)
        parts = Components(state, sandboxes, containers, execs, _Stats(), None, streaming, info)
        cri_images = CriImageService(self.images, self.kernel, state.root)
        server = new_server()
        runtime_pb2_grpc.add_RuntimeServiceServicer_to_server(wrap(_Service(parts, self.kernel)), server)
        runtime_pb2_grpc.add_ImageServiceServicer_to_server(wrap(cri_images), server)
        pods_pb2_grpc.add_PodsServicer_to_server(wrap(PodsService(state, sandboxes)), server)
        images_pb2_grpc.add_ImagesServicer_to_server(wrap(ImagesService(self.images)), server)
        server.add_insecure_port(target_of(self.endpoint))
        async with TaskGroup() as state.tasks:
            try:
                await streaming.start()
                await server.start()
                self.is_serving = True
                await asyncio.Event().wait()
            finally:
                self.is_serving = False
                await server.stop(0)
                await streaming.aclose()


class _Service(RuntimeService):
    def __init__(self, parts: Components, kernel: Kernel) -> None:
        super().__init__(parts)
        self._kernel = kernel

    @translate_errors
    async def CreateContainer(self, request, context):
        container_id = await create_container(self._runtime, self._kernel, request.pod_sandbox_id, request.config)
        return cri.CreateContainerResponse(container_id=container_id)


class _State(RuntimeState):
    async def erase(self, *records: Record) -> None:
        await self.records.delete(*records)
        for record in records:
            if isinstance(record, ContainerRecord):
                shutil.rmtree(self.container_home(record.id), ignore_errors=True)

    def sweep_cgroup_parents(self) -> None:
        """Do nothing, because there are no cgroups."""


class _Cgroups:
    """Accepts every limit."""

    version = "v2"

    def apply(self, path: str, limits) -> None:
        pass

    def join(self, path: str) -> SimpleNamespace:
        return SimpleNamespace(tasks=[])

    def remove(self, path: str) -> bool:
        return True


class _Stats:
    """Reports that containers use no resources."""

    async def container(self, container) -> cri.ContainerStats:
        record = container.record
        return cri.ContainerStats(attributes=cri.ContainerAttributes(id=record.id, labels=record.message.labels))

    async def sandbox(self, sandbox) -> cri.PodSandboxStats:
        record = sandbox.record
        return cri.PodSandboxStats(attributes=cri.PodSandboxAttributes(id=record.id, metadata=record.message.metadata))
