"""The CRI client: calls the runtime and reads the state of pods from it. Works with any CRI v1 runtime."""

import asyncio
import logging
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

import grpc

from knarr.concurrency import progress
from knarr.concurrency.tasks import both, gather
from knarr.containers import containerd
from knarr.control.kubelet.cri.spans import Spans
from knarr.control.kubelet.decisions.state import (
    OWNER,
    POD_UID,
    Container,
    PodRuntime,
    Sandbox,
    container_of,
    pod_runtime,
    sandbox_of,
    with_sandbox_metadata,
)
from knarr.formats.redaction import redact
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri.runtime_pb2_grpc import ImageServiceStub, RuntimeServiceStub
from knarr.protos.knarr import images_pb2
from knarr.protos.knarr.images_pb2_grpc import ImagesStub
from knarr.protos.knarr.pods_pb2_grpc import PodsStub
from knarr.rpc.http2.channel import Channel
from knarr.rpc.serving import UNIX_PING_INTERVAL_S

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from knarr.protos.calls_pb2 import RuntimeCall

log = logging.getLogger(__name__)

CALL_TIMEOUT_S = 120.0
"""The default timeout of a CRI call, in seconds. Kubernetes uses the same value."""
BUFFER_BYTES = 4 << 20
"""How much of a stream, such as an image, is buffered for a slow reader."""


class RuntimeCallError(Exception):
    """A CRI call failed. Callers should read the pod's state again before they retry.

    ``missing`` is true if the sandbox, container or image does not exist. ``unavailable`` is true if the runtime did
    not respond.
    """

    def __init__(self, call: str, code: grpc.StatusCode, detail: str) -> None:
        detail = redact(detail)  # another runtime may quote the URL of a proxy or a mirror
        super().__init__(detail or f"{call}: {code.name}")
        self.call = call
        self.code = code
        self.detail = detail
        self.missing = code is grpc.StatusCode.NOT_FOUND
        self.unavailable = code is grpc.StatusCode.UNAVAILABLE


class RuntimeCallUnimplemented(RuntimeCallError):
    """The runtime does not implement this call (UNIMPLEMENTED)."""


def _wrap_error(call: str, err: grpc.aio.AioRpcError) -> RuntimeCallError:
    kind = RuntimeCallUnimplemented if err.code() is grpc.StatusCode.UNIMPLEMENTED else RuntimeCallError
    return kind(call, err.code(), err.details() or "")


@dataclass(frozen=True)
class PodIdentity:
    """The identity of a pod in the runtime, from its sandbox's metadata."""

    uid: str
    name: str
    namespace: str


class Runtime:
    """A client for the CRI runtime at ``endpoint``. Failed calls raise RuntimeCallError.

    If several kubelets share the runtime, ``owner`` is the annotation value that marks this kubelet's pods. Changes to
    other pods are not reported.
    """

    def __init__(self, endpoint: str, owner: str = "") -> None:
        self.endpoint = endpoint
        self.spans = Spans()
        self._owner = owner
        self._channel: Any = Channel(endpoint, buffer_bytes=BUFFER_BYTES, ping_interval_s=UNIX_PING_INTERVAL_S)
        self._runtime = RuntimeServiceStub(self._channel)
        self._images = ImageServiceStub(self._channel)
        self._own = ImagesStub(self._channel)
        self._pods = PodsStub(self._channel)
        # The status of an exited container never changes, so it is requested only once.
        self._exited: dict[str, cri.ContainerStatus] = {}

    async def aclose(self) -> None:
        """Close the connection."""
        await self._channel.close()

    async def _call(self, name: str, request: Message, timeout_s: float | None = CALL_TIMEOUT_S) -> Any:
        """Call one of the runtime's RPCs by name. A timeout of None means no time limit."""
        stub: Any = next((stub for stub in (self._images, self._pods) if hasattr(stub, name)), self._runtime)
        try:
            with self.spans.measured(name, request) as metadata, progress.waiting():
                return await getattr(stub, name)(request, timeout=timeout_s, wait_for_ready=False, metadata=metadata)
        except grpc.aio.AioRpcError as err:
            raise _wrap_error(name, err) from err

    call = cast("RuntimeCall", _call)  # the name of the rpc determines the types of its request and response

    async def save(self, request: images_pb2.SaveRequest) -> AsyncIterator[images_pb2.Chunk]:
        """Export images as an archive, in chunks. Only knarr's runtime supports this call."""
        stream = self._own.Save(request)
        try:
            async for chunk in stream:
                yield chunk
        except grpc.aio.AioRpcError as err:
            raise _wrap_error("Save", err) from err
        finally:
            stream.cancel()

    async def load(self, chunks: AsyncIterator[images_pb2.Chunk]) -> None:
        """Read images from an archive."""
        if self._owner:
            return await self._import(chunks)
        try:
            await self._own.Load(chunks)
        except grpc.aio.AioRpcError as err:
            raise _wrap_error("Load", err) from err

    async def keep_images(self, images: Iterable[str], prune: int) -> None:
        """Set the list of images that pruning must keep. Only knarr's runtime supports this call."""
        try:
            await self._own.Keep(images_pb2.KeepRequest(images=images, prune=prune), timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as err:
            raise _wrap_error("Keep", err) from err

    async def prunes(self) -> AsyncGenerator[int]:
        """Yield a sequence number each time the runtime is about to prune images.

        The caller responds with :meth:`keep_images`.
        """
        stream = self._own.WatchPrunes(images_pb2.WatchPrunesRequest())
        try:
            async for prune in stream:
                yield prune.number
        except grpc.aio.AioRpcError as err:
            raise _wrap_error("WatchPrunes", err) from err
        finally:
            stream.cancel()

    async def _import(self, chunks: AsyncIterator[images_pb2.Chunk]) -> None:
        with tempfile.TemporaryFile() as archive:
            async for chunk in chunks:
                archive.write(chunk.data)
            archive.seek(0)
            try:
                await asyncio.to_thread(containerd.load, self.endpoint, archive)
            except OSError as err:
                raise RuntimeCallError("Load", grpc.StatusCode.UNKNOWN, str(err)) from err

    async def version(self) -> cri.VersionResponse:
        return await self.call("Version", cri.VersionRequest(version="v1"), 5.0)

    async def status(self) -> cri.StatusResponse:
        """The runtime's conditions: RuntimeReady and NetworkReady."""
        return await self.call("Status", cri.StatusRequest(), 10.0)

    async def systemd_cgroups(self) -> bool:
        """Return whether the runtime reports that it uses the systemd cgroup driver."""
        try:
            response = await self.call("RuntimeConfig", cri.RuntimeConfigRequest(), 5.0)
        except RuntimeCallUnimplemented:
            return False
        return response.HasField("linux") and response.linux.cgroup_driver == cri.SYSTEMD

    async def pods(self) -> dict[str, PodIdentity]:
        """Return all pods that have a sandbox, by UID."""
        response = await self.call("ListPodSandbox", cri.ListPodSandboxRequest())
        metadata = (item.metadata for item in response.items if item.metadata.uid)
        return {meta.uid: PodIdentity(meta.uid, meta.name, meta.namespace) for meta in metadata}

    async def fingerprint(self) -> dict[str, int]:
        """Return a hash of each pod's sandbox and container states, by pod UID.

        Comparing hashes reveals changed pods.
        """
        sandboxes, containers = await both(
            self.call("ListPodSandbox", cri.ListPodSandboxRequest()),
            self.call("ListContainers", cri.ListContainersRequest()),
        )
        states: dict[str, set[tuple[str, int]]] = {}
        owned = [item for item in sandboxes.items if not self._owner or item.annotations.get(OWNER) == self._owner]
        for item in owned:
            states.setdefault(item.metadata.uid, set()).add((item.id, item.state))
        for container in containers.containers:
            uid = container.labels.get(POD_UID, "")
            if not self._owner or uid in states:
                states.setdefault(uid, set()).add((container.id, container.state))
        return {uid: hash(frozenset(known)) for uid, known in states.items()}

    async def observe(self, uid: str) -> PodRuntime:
        """Read the current state of a pod's sandboxes and containers."""
        labels = {POD_UID: uid}
        sandboxes, containers = await both(
            self.call("ListPodSandbox", cri.ListPodSandboxRequest(filter=cri.PodSandboxFilter(label_selector=labels))),
            self.call("ListContainers", cri.ListContainersRequest(filter=cri.ContainerFilter(label_selector=labels))),
        )
        sandbox_statuses, container_statuses = await both(
            gather([self._sandbox(item) for item in sandboxes.items]),
            gather([self._container(item) for item in containers.containers]),
        )
        runtime = pod_runtime(uid, _present(sandbox_statuses), _present(container_statuses))
        if sandboxes.items:
            newest = max(sandboxes.items, key=lambda item: item.metadata.attempt)
            runtime = with_sandbox_metadata(runtime, dict(newest.labels), dict(newest.annotations))
        return runtime

    async def _sandbox(self, item: cri.PodSandbox) -> Sandbox | None:
        if item.state != cri.SANDBOX_READY:
            return sandbox_of(item, None)
        try:
            response = await self.call("PodSandboxStatus", cri.PodSandboxStatusRequest(pod_sandbox_id=item.id))
        except RuntimeCallError as err:
            if err.missing:
                return None
            raise
        return sandbox_of(item, response.status)

    async def _container(self, item: cri.Container) -> Container | None:
        known = self._exited.get(item.id)
        if known is not None:
            return container_of(item, known)
        try:
            response = await self.call("ContainerStatus", cri.ContainerStatusRequest(container_id=item.id))
        except RuntimeCallError as err:
            if err.missing:
                return None
            raise
        if response.status.state == cri.CONTAINER_EXITED:
            self._exited[item.id] = response.status
        return container_of(item, response.status)

    def forget(self, container_ids: Iterable[str]) -> None:
        """Drop the cached status of removed containers."""
        for container_id in container_ids:
            self._exited.pop(container_id, None)

    async def events(self) -> AsyncIterator[cri.ContainerEventResponse]:
        """Yield container events until the stream ends.

        Raises RuntimeCallUnimplemented if the runtime does not support events.
        """
        stream = self._runtime.GetContainerEvents(cri.GetEventsRequest())
        try:
            async for event in stream:
                if not self._owner or event.pod_sandbox_status.annotations.get(OWNER) == self._owner:
                    yield event
        except grpc.aio.AioRpcError as err:
            kind = RuntimeCallUnimplemented if err.code() is grpc.StatusCode.UNIMPLEMENTED else RuntimeCallError
            raise kind("GetContainerEvents", err.code(), err.details() or "") from err
        finally:
            stream.cancel()


def _present(items: Iterable[Any]) -> list[Any]:
    return [item for item in items if item is not None]
