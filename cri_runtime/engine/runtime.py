"""The engine's connection to the node's runtime: CRI, and knarr's image service."""

import json
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterator
from contextlib import aclosing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from google.protobuf.descriptor import FileDescriptor, MethodDescriptor, ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass

from knarr.concurrency.tasks import TaskSet
from knarr.containers import id_sharing
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.pod.extensions import START_FAILURE
from knarr.cri_runtime.pod.isolation import isolation
from knarr.linux.id_swap import NO_SWAP, IdSwap
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import images_pb2, pods_pb2
from knarr.rpc.blocking_client import CallFailed, failure_of
from knarr.rpc.http2.channel import Channel, Stream
from knarr.rpc.serving import UNIX_PING_INTERVAL_S

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from knarr.protos.cri.runtime_pb2_grpc import ImageServiceStub, RuntimeServiceStub
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub
    from knarr.protos.knarr.pods_pb2_grpc import PodsStub


class Process(NamedTuple):
    """The main process of a container. ``pid`` is 0 if the container is not running."""

    pid: int = 0
    cgroup: str = ""


def _open_channel(endpoint: str) -> Channel:
    """Open a gRPC channel that survives a stalled runtime. Losing the channel would disconnect all Docker clients."""
    return Channel(endpoint, ping_interval_s=UNIX_PING_INTERVAL_S)


class Runtime:
    """A gRPC client for the node's container runtime, covering both CRI and knarr's extensions."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self._channel = _open_channel(endpoint)
        self.cri = cast("RuntimeServiceStub", self._stub(cri.DESCRIPTOR, "RuntimeService"))
        self.cri_images = cast("ImageServiceStub", self._stub(cri.DESCRIPTOR, "ImageService"))
        self.images = cast("ImagesStub", self._stub(images_pb2.DESCRIPTOR, "Images"))
        self.pods = cast("PodsStub", self._stub(pods_pb2.DESCRIPTOR, "Pods"))
        self.config: dict[str, Any] = {}
        """The runtime's flags."""

    def _stub(self, file: FileDescriptor, service: str) -> Stub:
        return Stub(self.endpoint, self._channel, file.services_by_name[service])

    async def connect(self) -> None:
        """Read the runtime's flags. Raises CallFailed, and OSError for a runtime that is not knarr's."""
        if (name := (await self.cri.Version(cri.VersionRequest())).runtime_name) != "knarr":
            raise OSError(f"Docker containers need more than CRI, and {self.endpoint} is {name}: use 'ctl cri' instead")
        self.config = json.loads((await self.cri.Status(cri.StatusRequest(verbose=True))).info["config"])
        isolation().locate_cgroups(Path(self.config.get("state", "")))

    async def aclose(self) -> None:
        """Cancel all calls and close the connection."""
        await self._channel.close()

    @property
    def started_at(self) -> int:
        """The runtime's start time in Unix nanoseconds, or 0 if the runtime does not report it.

        knarr 0.1 did not report the start time, and ``ctl down`` must still be able to stop a runtime of that version.
        """
        return int(self.config.get("started_at", 0))

    async def status(self, cri_id: str) -> tuple[cri.ContainerStatus, Process]:
        """The status of a CRI container, and its first process. Raises CallFailed."""
        response = await self.cri.ContainerStatus(cri.ContainerStatusRequest(container_id=cri_id, verbose=True))
        info = json.loads(response.info.get("info", "{}"))
        return response.status, Process(info.get("pid") or 0, info.get("cgroup", ""))

    async def layout(self, cri_id: str) -> pods_pb2.ContainerLayout:
        """The layers and mounts of a CRI container. Raises CallFailed."""
        layout: pods_pb2.ContainerLayout = await self.pods.InspectContainer(
            pods_pb2.InspectContainerRequest(container_id=cri_id)
        )
        return layout

    async def find_layout(self, cri_id: str) -> pods_pb2.ContainerLayout | None:
        """Return a container's layers and mounts, or None if the container or its spec is missing."""
        try:
            return await self.layout(cri_id)
        except CallFailed as err:
            if err.code not in ("NOT_FOUND", "FAILED_PRECONDITION"):
                raise
        return None

    async def id_swap(self, cri_id: str) -> IdSwap:
        """The translation of file owners between a CRI container and the node. Raises CallFailed."""
        layout = await self.find_layout(cri_id) if PRIVILEGES.is_confined else None
        return IdSwap(layout.swapped_uid, layout.swapped_gid) if layout else NO_SWAP

    async def id_warnings(self, cri_id: str) -> list[str]:
        """Return the runtime's warnings about the user ID mapping of a container's volumes. Raises CallFailed."""
        response = await self.cri.ContainerStatus(cri.ContainerStatusRequest(container_id=cri_id, verbose=True))
        warnings: list[str] = json.loads(response.info.get(id_sharing.WARNINGS, "[]"))
        return warnings

    async def move_writable_layer(self, from_id: str, to_id: str) -> None:
        """Move the writable layer of one CRI container to another. Raises CallFailed.

        The move survives a power failure, and it is safe to repeat the call.
        """
        request = pods_pb2.MoveWritableLayerRequest(from_container_id=from_id, to_container_id=to_id)
        await self.pods.MoveWritableLayer(request)

    def start_failure(self, err: Exception) -> pods_pb2.StartFailure:
        """Extract the structured cause from the error of a failed container start or exec."""
        if not isinstance(err, CallFailed):
            return pods_pb2.StartFailure()
        data = err.metadata.get(START_FAILURE)
        return pods_pb2.StartFailure.FromString(data if isinstance(data, bytes) else b"")


def runtime_paths(layout: pods_pb2.ContainerLayout, container: Container) -> list[str]:
    """Return the mount points and links that the runtime has added, which do not count as the container's changes.

    As in Docker, the mount points that the user has requested do count, so a committed image has their directories.
    """
    requested = {mount.target for mount in container.mounts} - {"/etc/hosts", "/etc/hostname", "/etc/resolv.conf"}
    return [*(mount.target for mount in layout.mounts if mount.target not in requested), *layout.runtime_links]


class Stub:
    """An async gRPC stub whose methods raise CallFailed on errors.

    Use ``await stub.Method(request)``, or ``async for`` with streaming responses. Client-streaming methods take an
    async iterable. All methods accept ``metadata`` and ``timeout``.
    """

    def __init__(self, endpoint: str, channel: Channel, service: ServiceDescriptor) -> None:
        self._endpoint = endpoint
        self._channel = channel
        self._service = service

    def __getattr__(self, name: str) -> Any:
        method: MethodDescriptor = self._service.methods_by_name[name]
        path = f"/{self._service.full_name}/{name}"
        coding = GetMessageClass(method.input_type).SerializeToString, GetMessageClass(method.output_type).FromString

        async def unary(request: Message, **options: Any) -> Any:
            if method.client_streaming:
                return [response async for response in call_streaming(request, **options)][0]  # noqa: RUF015
            with _translate_errors():
                return await self._channel.unary_unary(path, *coding)(request, **options)

        async def upload(requests: AsyncIterable[Any], **options: Any) -> AsyncIterator[Any]:
            async with (
                _open_channel(self._endpoint) as channel,  # the runtime limits the unread bytes of each connection
                aclosing(_responses(Stream(channel, path, *coding, None, **options), requests)) as responses,
            ):
                async for response in responses:
                    yield response

        def call_streaming(request: Any, **options: Any) -> AsyncIterator[Any]:
            if method.client_streaming:
                return upload(request, **options)
            return _responses(Stream(self._channel, path, *coding, request, **options), None)

        call = call_streaming if method.server_streaming else unary
        setattr(self, name, call)
        return call


async def _responses(stream: Stream, requests: AsyncIterable[Any] | None) -> AsyncGenerator[Any]:
    """Send the requests while reading the responses. An error from ``requests`` cancels the call and is re-raised."""
    tasks = TaskSet()
    sending = None
    try:
        with _translate_errors():
            if requests is not None:
                iterator = aiter(requests)
                if (first := await anext(iterator, None)) is None:
                    await stream.done_writing()
                else:
                    await stream.write(first)  # begins the call before two tasks use it
                    sending = tasks.submit(_send(stream, iterator))
            async for response in stream:
                yield response
    except CallFailed as err:
        if err.code == "CANCELLED" and sending and sending.done():
            sending.result()
        raise
    finally:
        stream.cancel()
        await tasks.close()


async def _send(stream: Stream, requests: AsyncIterator[Any]) -> None:
    try:
        async for request in requests:
            await stream.write(request)
        await stream.done_writing()
    except Exception as err:
        if failure_of(err) is None:  # otherwise the call has finished, and its reader gets the error
            stream.cancel()
            raise


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except Exception as err:
        if (failure := failure_of(err)) is None or failure is err:
            raise
        raise failure from None
