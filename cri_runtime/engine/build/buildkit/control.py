"""The services on ``/grpc``: BuildKit's Control service, and the gateway through which clients request a build.

A client makes three concurrent calls for a build, all with the same ref. ``Control.Solve`` specifies the outputs and
returns when they are written. ``Control.Status`` streams the progress. The gateway's ``Solve`` runs the build, and its
``Return`` unblocks ``Control.Solve``.
"""

import asyncio
import json
import time
from base64 import b64encode
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any

import grpc

from knarr.concurrency.tasks import gather
from knarr.containers.docker_versions import BUILDKIT_VERSION
from knarr.cri_runtime.engine.build import cache
from knarr.cri_runtime.engine.build.buildkit import options, remotes, session, support
from knarr.cri_runtime.engine.build.buildkit.exporters import Exporters
from knarr.cri_runtime.engine.build.buildkit.frontend import DockerfileError, Frontend
from knarr.cri_runtime.engine.build.buildkit.progress import Feed, error_message
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import EXPECTED_ERRORS, BadRequest, Unsupported
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.oci.manifest import Platform
from knarr.cri_runtime.linux.binfmt import architectures
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.http2 import Aborted, Call
from knarr.rpc.serving import new_server

if TYPE_CHECKING:
    from google.protobuf.message import Message

VERSION = bk.Version(package="knarr", version=BUILDKIT_VERSION)
"""The oldest BuildKit version that has all the calls implemented here."""
_ERRORS = (*EXPECTED_ERRORS, ImageError, grpc.aio.AioRpcError)
"""Expected build errors, which are reported to the client."""
_CONTROL = "moby.buildkit.v1.Control"
_GATEWAY = "moby.buildkit.v1.frontend.LLBBridge"
_GATEWAY_CAPS = (
    *("solve.base", "return", "returnmap", "proto.refarray", "reference.output", "frontend.inputs"),
    *("importcaches", "readfile", "statfile", "gateway.evaluate", "gateway.solve.evaluate"),
)
_LLB_CAPS = ("exporter.multiple", *remotes.CAPABILITIES, *support.CACHE_CAPABILITIES)
_WORKER = "org.mobyproject.buildkit.worker"


async def serve(engine: Engine, transport: Any, chunks: AsyncIterator[bytes]) -> None:
    """Serve one connection until it closes. ``chunks`` is the data from the client."""
    async with AsyncExitStack() as cleanup:
        server = new_server()
        server.add_generic_rpc_handlers(_Services(engine, cleanup).handlers())
        await session.run(server.new_protocol(), transport, chunks)


class _Job:
    """The state shared by the concurrent gRPC calls that make up one build."""

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self.request: asyncio.Future[bk.SolveRequest] = loop.create_future()
        self.returned: asyncio.Future[bk.ReturnRequest] = loop.create_future()
        self.feed = Feed()
        self.remotes: dict[str, remotes.Remote] = {}
        self.exporters: Exporters | None = None
        self.kept = AsyncExitStack()
        """Cleanups that run after the export, such as removing the image if the user requested only files."""


class _Services:
    """The RPC handlers of one connection. ``cleanup`` closes with the connection."""

    def __init__(self, engine: Engine, cleanup: AsyncExitStack) -> None:
        self._engine = engine
        self._cleanup = cleanup
        self._jobs: defaultdict[str, _Job] = defaultdict(_Job)

    def handlers(self) -> list[Any]:
        unary = grpc.unary_unary_rpc_method_handler
        stream = grpc.unary_stream_rpc_method_handler
        control = {
            "Info": _method(unary, self._info, bk.Empty),
            "ListWorkers": _method(unary, self._workers, bk.Empty),
            "Solve": _method(unary, self._solve, bk.SolveRequest),
            "Status": _method(stream, self._status, bk.Id),
            "Session": _method(grpc.stream_stream_rpc_method_handler, self._session, bk.Bytes),
            "DiskUsage": _method(unary, self._disk_usage, bk.DiskUsageRequest),
            "Prune": _method(stream, self._prune, bk.PruneRequest),
        }
        gateway = {
            "Ping": _method(unary, self._ping, bk.Empty),
            "Solve": _method(unary, self._gateway_solve, bk.GatewayRequest),
            "Evaluate": _method(unary, self._evaluate, bk.Empty),
            "ReadFile": _method(unary, self._read_file, bk.FileRequest),
            "StatFile": _method(unary, self._stat_file, bk.FileRequest),
            "Return": _method(unary, self._return, bk.ReturnRequest),
        }
        return [
            grpc.method_handlers_generic_handler(*service) for service in ((_CONTROL, control), (_GATEWAY, gateway))
        ]

    # --- builds

    async def _solve(self, request: bk.SolveRequest, call: Call) -> bk.SolveResponse:
        job = self._jobs[request.ref]
        if job.request.done():
            raise BadRequest(f"job ID {request.ref} exists")
        if not request.exporters and request.exporter_type:
            request.exporters.add(type=request.exporter_type, attributes=request.exporter_attributes)
        job.request.set_result(request)
        async with job.kept:
            job.kept.callback(job.feed.close)
            if request.frontend or request.definition.operations:
                gateway = bk.GatewayRequest(frontend=request.frontend, options=request.options, inputs=request.inputs)
                image_id = await self._build(job, gateway)
            elif (returned := await job.returned).HasField("error"):
                raise _rpc_error(call, returned.error)
            else:
                image_id = returned.result.ref.id
            if image_id in job.remotes:
                raise Unsupported(options.NO_LLB)
            if not image_id:  # the client only queried the capabilities or read a file
                return bk.SolveResponse()
            exporters = job.exporters or Exporters(self._engine, job.feed, request.exporters)
            client = await session.find(request.session)
            return bk.SolveResponse(exported=await exporters.export(client, image_id))

    async def _build(self, job: _Job, gateway: bk.GatewayRequest) -> str:
        async with asyncio.timeout(session.WAIT_S):
            request = await asyncio.shield(job.request)
        frontend_options = gateway.options
        options.check_frontend(gateway.frontend, frontend_options)
        if request.source_policy_session and await (await session.find(request.source_policy_session)).has_policy():
            support.refuse_policies()
        job.feed.warn(*support.check_solve(request, gateway))
        start = options.to_build_start(frontend_options, gateway.inputs)
        cleanup = job.kept if request.exporters else self._cleanup  # without outputs, other targets may build on it
        job.exporters = Exporters(self._engine, job.feed, request.exporters)
        await job.exporters.prepare(start, cleanup)
        return await Frontend(
            self._engine, await session.find(request.session), job.feed, start, frontend_options
        ).build()

    async def _status(self, request: bk.Id, call: Call) -> None:
        async for status in self._jobs[request.id].feed:
            await call.write(status)
        self._jobs.pop(request.id, None)

    async def _ping(self, request: bk.Empty, call: Call) -> bk.Pong:
        return bk.Pong(
            gateway=[bk.Pong.Capability(id=name, enabled=True) for name in _GATEWAY_CAPS],
            llb=[bk.Pong.Capability(id=name, enabled=True) for name in _LLB_CAPS],
        )

    async def _gateway_solve(self, request: bk.GatewayRequest, call: Call) -> bk.GatewayResponse:
        job = self._job_of(call)
        if request.frontend:
            image_id = await self._build(job, request)
            ref = bk.Result.Ref(id=image_id, definition=options.definition_of(image_id))
        else:
            ref = bk.Result.Ref(id=str(len(job.remotes)), definition=request.definition)
            job.remotes[ref.id] = remotes.Remote(request.definition)
        return bk.GatewayResponse(result=bk.Result(ref=ref))

    async def _read_file(self, request: bk.FileRequest, call: Call) -> bk.Bytes:
        if (remote := self._job_of(call).remotes.get(request.ref)) is None:
            raise Unsupported("this engine does not let clients read the files of a result: use --output")
        return bk.Bytes(data=await remote.read(self._engine, request.path))

    async def _stat_file(self, request: bk.FileRequest, call: Call) -> bk.StatResponse:
        size = len((await self._read_file(request, call)).data)
        return bk.StatResponse(file=bk.File(path=request.path.encode(), mode=0o644, size=size))

    async def _evaluate(self, request: bk.Empty, call: Call) -> bk.Empty:
        """Do nothing. BuildKit needs this call to evaluate lazy results, but knarr has already built the result."""
        return bk.Empty()

    async def _return(self, request: bk.ReturnRequest, call: Call) -> bk.Empty:
        if not (returned := self._job_of(call).returned).done():
            returned.set_result(request)
        return bk.Empty()

    def _job_of(self, call: Call) -> _Job:
        return self._jobs[dict(call.invocation_metadata()).get("buildkit-controlapi-buildid", "")]

    async def _session(self, requests: AsyncIterator[bk.Bytes], call: Call) -> None:
        """Serve a BuildKit session that is tunneled through a gRPC stream.

        ``buildx bake`` uses such a session for a directory that several targets share.
        """
        tunnel = _Tunnel()
        headers = {name: str(value) for name, value in call.invocation_metadata()}

        async def receive() -> None:
            await session.serve_session(headers, tunnel, (message.data async for message in requests))
            tunnel.close()

        async def send() -> None:
            while data := await tunnel.get():
                await call.write(bk.Bytes(data=data))

        await gather([receive(), send()])

    # --- the builder and its cache

    async def _info(self, request: bk.Empty, call: Call) -> bk.Info:
        return bk.Info(version=VERSION)

    async def _workers(self, request: bk.Empty, call: Call) -> bk.Workers:
        host = Platform.host()
        labels = {f"{_WORKER}.snapshotter": "overlayfs"}  # with it, buildx allows several platforms, and OCI archives
        labels[f"{_WORKER}.moby.host-gateway-ip"] = self._engine.networks.host_gateway([])
        worker = bk.Worker(id="knarr", labels=labels, version=VERSION)
        worker.platforms.add(os=host.os, architecture=host.architecture, variant=host.variant)
        for name in architectures():
            if name != host.architecture:
                worker.platforms.add(os=host.os, architecture=name)
        return bk.Workers(workers=[worker])

    async def _disk_usage(self, request: bk.DiskUsageRequest, call: Call) -> bk.DiskUsage:
        filters = cache.parse_buildkit_filters(request.filters)
        selection = cache.PruneOptions(True, time.time() - request.unused_ns / 10**9, filters)
        return bk.DiskUsage(records=map(_record, filter(selection.selects, await cache.entries(self._engine))))

    async def _prune(self, request: bk.PruneRequest, call: Call) -> None:
        filters = cache.parse_buildkit_filters(request.filters)
        pruning = cache.PruneOptions(
            request.all,
            time.time() - request.unused_ns / 10**9,
            filters,
            request.reserved_bytes,
            request.used_bytes_max,
            request.free_bytes_min,
        )
        for entry in (await cache.prune(self._engine, pruning))[0]:
            await call.write(_record(entry))


class _Tunnel(asyncio.Queue[bytes]):
    """A queue that acts as the asyncio transport of a tunneled HTTP/2 connection. Empty bytes mark the end."""

    write = asyncio.Queue.put_nowait

    def is_closing(self) -> bool:
        return False

    def close(self) -> None:
        self.put_nowait(b"")

    abort = close


def _record(entry: pb.CacheEntry) -> bk.CacheRecord:
    used = bk.Time(seconds=entry.used_s)
    return bk.CacheRecord(
        id=entry.id[: cache.ID_LENGTH],
        mutable=entry.is_mount or entry.is_context,
        size_bytes=entry.size_bytes,
        created=used,
        used=used,
        type=cache.type_of(entry),
        shared=entry.is_shared,
    )


def _method(
    kind: Callable[..., grpc.RpcMethodHandler], handler: Callable[..., Awaitable[object]], request: type[Message]
) -> grpc.RpcMethodHandler:
    """Create an RPC method handler that reports expected errors to the client."""

    async def guarded(message: Message, call: Call) -> object:
        try:
            return await handler(message, call)
        except _ERRORS as err:
            raise _rpc_error(call, _error(err)) from err

    return kind(guarded, request.FromString, lambda response: response.SerializeToString())


def _error(err: Exception) -> bk.Error:
    error = bk.Error(message=error_message(err))
    if isinstance(err, DockerfileError):
        info = {"filename": err.filename, "data": b64encode(err.dockerfile).decode(), "language": "Dockerfile"}
        source = {"info": info, "ranges": [{"start": {"line": err.line}, "end": {"line": err.line}}]}
        error.details.add(type_url="github.com/moby/buildkit/errdefs.Source+json", value=json.dumps(source).encode())
    return error


def _rpc_error(call: Call, error: bk.Error) -> Aborted:
    error.code = grpc.StatusCode.UNKNOWN.value[0]
    call.set_trailing_metadata([("grpc-status-details-bin", error.SerializeToString())])
    return Aborted(grpc.StatusCode.UNKNOWN, error.message)
