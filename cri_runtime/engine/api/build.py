"""The build routes. Handlers import their modules lazily, so an engine that never builds uses less memory."""

import asyncio
import re
from collections.abc import AsyncIterator

from aiohttp import web

from knarr.concurrency.tasks import race
from knarr.containers.docker_responses import ErrorDetail, JsonMessage
from knarr.cri_runtime.engine.api.httputils import (
    HijackedResponse,
    JsonLinesResponse,
    bool_param,
    discarded_input,
    engine_of,
    filters_of,
    hijack,
    int_param,
    json_response,
    warnings_of,
)
from knarr.cri_runtime.engine.errors import EXPECTED_ERRORS, BadRequest, Unsupported, to_engine_error
from knarr.cri_runtime.engine.images.names import new_name
from knarr.cri_runtime.engine.images.registries import decode_auth_header, logins_of
from knarr.cri_runtime.engine.model.platforms import platform_of
from knarr.cri_runtime.engine.model.request_types import BuildOutput
from knarr.cri_runtime.images.errors import ImageError
from knarr.formats.go_json import decode, loads
from knarr.formats.redaction import redact
from knarr.protos.knarr import images_pb2 as pb
from knarr.storage import full_disk
lazy from knarr.cri_runtime.engine.build import cache, classic
lazy from knarr.cri_runtime.engine.build.buildkit import http_build
lazy from knarr.cri_runtime.engine.build.buildkit.control import serve
lazy from knarr.cri_runtime.engine.build.buildkit.session import serve_session

routes = web.RouteTableDef()

_CHUNK_BYTES = 1 << 18
_running: dict[asyncio.Event, str] = {}
"""Maps the event that cancels each running build to the build ID that the client chose."""


@routes.post("/build")
async def build(request: web.Request) -> web.StreamResponse:
    """Build an image. Progress is sent in BuildKit's format for ``version=2``, and otherwise in the classic format."""
    lines = JsonLinesResponse(request)
    canceled = asyncio.Event()
    _running[canceled] = request.query.get("buildid", "")
    try:
        if await race(_build(request, lines), canceled.wait()):
            await lines.send(_error_line("context canceled"))
    except (*EXPECTED_ERRORS, ImageError) as err:
        error = BadRequest(str(err)) if isinstance(err, ImageError) else to_engine_error(err)
        if not lines.prepared:
            raise error from err
        await lines.send(_error_line(full_disk.explain(err, str(error)), getattr(err, "exit_code", 0)))
    finally:
        del _running[canceled]
    return lines


async def _build(request: web.Request, lines: JsonLinesResponse) -> None:
    engine = engine_of(request)
    start = _start_of(request)
    query = request.query
    body = request.content.iter_chunked(_CHUNK_BYTES)
    remote = query.get("remote", "")
    if (version := query.get("version") or "1") not in ("1", "2"):
        raise BadRequest(f"invalid version {version}")
    outputs = _json(request, "outputs", list[BuildOutput]) or []
    if version == "2":
        session_id = query.get("session", "")
        return await http_build.build(
            engine, start, remote, body, session_id, outputs, warnings_of(request), lines.send
        )
    if outputs:
        discarded_input(request).append("outputs")
    return await classic.build(engine, start, remote, body, warnings_of(request), bool_param(request, "q"), lines.send)


def _start_of(request: web.Request) -> pb.BuildStart:
    """Convert the query parameters to a request for the builder. Raises BadRequest, Unsupported."""
    query = request.query
    if bool_param(request, "squash"):
        raise BadRequest("squash is only supported with experimental mode")
    if any(query.getall("securityopt", ())):
        raise BadRequest("The daemon on this platform does not support setting security options on build")
    network = query.get("networkmode", "")
    if network not in ("", "default", "bridge", "none", "host"):
        raise Unsupported(f'network mode "{network}" is not supported for builds: use default, none or host')
    args = _json(request, "buildargs", dict[str, str | None]) or {}
    gateway = engine_of(request).networks.host_gateway([])
    return pb.BuildStart(
        dockerfile_path=query.get("dockerfile") or "Dockerfile",
        tags=[new_name(name, "") for name in query.getall("t", ()) if name],
        build_args={name: value for name, value in args.items() if value is not None},
        labels=_json(request, "labels", dict[str, str]),
        target=query.get("target"),
        no_cache=bool_param(request, "nocache"),
        platform=platform_of(query.get("platform", "")),
        pull=bool_param(request, "pull"),
        network="default" if network == "bridge" else network,
        logins=logins_of(decode_auth_header(request.headers.get("X-Registry-Config", ""))),
        hosts=[re.sub(r"(?<=[:=])host-gateway\Z", gateway, host) for host in query.getall("extrahosts", ())],
        shm_bytes=min(max(int_param(request, "shmsize") or 0, 0), 1 << 62),
    )


def _json[T](request: web.Request, name: str, kind: type[T]) -> T | None:
    try:
        return decode(loads(request.query.get(name) or "null"), kind, name)
    except ValueError as err:
        raise BadRequest(f"error reading {name}: {err}") from None


def _error_line(message: str, exit_code: int = 0) -> JsonMessage:
    text = redact(message)
    detail: ErrorDetail = {"code": exit_code, "message": text} if exit_code else {"message": text}
    return {"errorDetail": detail, "error": text}


@routes.post("/build/cancel")
async def cancel(request: web.Request) -> web.Response:
    """Cancel the build with a ``buildid``. As in Docker, an unknown ID is not an error."""
    if not (build_id := request.query.get("id")):
        raise BadRequest("build ID not provided")
    for canceled, running_id in _running.items():
        if running_id == build_id:
            canceled.set()
    return web.Response()


@routes.post("/build/prune")
async def prune(request: web.Request) -> web.Response:
    """Remove entries of the build cache."""
    filters = filters_of(request, cache.PRUNE_FILTERS)
    pruning = cache.PruneOptions(
        bool_param(request, "all"),
        min(filters.until(), filters.until("unused-for")) / 10**9,
        cache.convert_filters(filters),
        int_param(request, "reserved-space") or int_param(request, "keep-storage") or 0,
        int_param(request, "max-used-space") or 0,
        int_param(request, "min-free-space") or 0,
    )
    removed, freed = await cache.prune(engine_of(request), pruning)
    return json_response({"CachesDeleted": [entry.id for entry in removed] or None, "SpaceReclaimed": freed})


@routes.post("/session")
async def session(request: web.Request) -> web.StreamResponse:
    """Hijack the connection for a BuildKit session."""
    _check_upgrade(request)
    async with hijack(request) as (reader, writer):
        await serve_session(request.headers, writer.transport, _chunks(reader))
    return HijackedResponse()


@routes.post("/grpc")
async def grpc(request: web.Request) -> web.StreamResponse:
    """Hijack the connection for BuildKit's gRPC services."""
    _check_upgrade(request)
    async with hijack(request) as (reader, writer):
        await serve(engine_of(request), writer.transport, _chunks(reader))
    return HijackedResponse()


def _check_upgrade(request: web.Request) -> None:
    if (protocol := request.headers.get("Upgrade")) != "h2c":
        raise BadRequest(f"protocol {protocol} not supported" if protocol else "no upgrade proto in request")


async def _chunks(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    while chunk := await reader.read(_CHUNK_BYTES):
        yield chunk
