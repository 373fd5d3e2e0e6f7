"""The routes for images and registries: ``/images``, ``/commit``, ``/auth`` and ``/distribution``."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from itertools import count

from aiohttp import web

from knarr.concurrency.tasks import background
from knarr.containers.docker_responses import JsonMessage
from knarr.cri_runtime.engine.api import versions
from knarr.cri_runtime.engine.api.httputils import (
    JsonLinesResponse,
    body_of,
    bool_param,
    discarded_input,
    engine_of,
    filters_of,
    json_response,
    version_of,
    warnings_of,
)
from knarr.cri_runtime.engine.errors import EXPECTED_ERRORS, BadRequest, Unsupported, to_engine_error
from knarr.cri_runtime.engine.filters import Filters
from knarr.cri_runtime.engine.images import archives, listing, names, registries
from knarr.cri_runtime.engine.model.docker_types import Config
from knarr.cri_runtime.engine.model.platforms import platform_of
from knarr.cri_runtime.engine.model.request_types import AuthConfig
from knarr.formats.redaction import redact
from knarr.protos.knarr import images_pb2 as pb

routes = web.RouteTableDef()
_CHUNK_BYTES = 1 << 20
IMAGE_CONFIG_FIELDS = (
    *("User", "Env", "Entrypoint", "Cmd", "WorkingDir", "StopSignal", "Volumes", "ExposedPorts", "Labels", "Shell"),
    *("Healthcheck", "OnBuild"),
)
"""The fields of a container's Config that are stored in an image."""


@routes.get("/images/json")
async def _list(request: web.Request) -> web.Response:
    filters = filters_of(request, listing.LIST_FILTERS)
    version = version_of(request)
    if version < (1, 41) and (pattern := request.query.get("filter")):
        filters = Filters({name: filters.get(name) for name in listing.LIST_FILTERS} | {"reference": [pattern]})
    return json_response(
        await listing.summaries(engine_of(request), filters, version, bool_param(request, "shared-size"))
    )


@routes.get("/images/search")
async def _search(request: web.Request) -> web.Response:
    raise Unsupported("search is not part of the OCI registry API: use the web site of the registry")


@routes.get("/images/get")
@routes.get("/images/{name:.+}/get")
async def _save(request: web.Request) -> web.StreamResponse:
    requested = [request.match_info["name"]] if "name" in request.match_info else request.query.getall("names", [])
    response = web.StreamResponse(headers={"Content-Type": "application/x-tar"})
    async for data in archives.save(engine_of(request), [await _require_platform(request, name) for name in requested]):
        await response.prepare(request)
        await response.write(data)
    return response


@routes.get("/images/{name:.+}/json")
async def _inspect(request: web.Request) -> web.Response:
    name = await _require_platform(request, request.match_info["name"])
    document = await listing.document(engine_of(request), name, version_of(request))
    return json_response(document if version_of(request) < versions.DOCKER_29 else versions.image(document))


@routes.get("/images/{name:.+}/attestations")
async def _attestations(request: web.Request) -> web.Response:
    raise Unsupported("attestations are not supported: read them from the registry with 'docker buildx imagetools'")


@routes.get("/images/{name:.+}/history")
async def _history(request: web.Request) -> web.Response:
    return json_response(
        await listing.history(engine_of(request), await _require_platform(request, request.match_info["name"]))
    )


@routes.post("/images/{name:.+}/tag")
async def _tag(request: web.Request) -> web.Response:
    name = names.new_name(request.query.get("repo", ""), request.query.get("tag", ""))
    await names.tag(engine_of(request), request.match_info["name"], name)
    return web.Response(status=201)


@routes.delete("/images/{name:.+}")
async def _remove(request: web.Request) -> web.Response:
    name = await _require_platform(request, request.match_info["name"], "platforms")
    return json_response(await names.remove(engine_of(request), name, bool_param(request, "force")))


@routes.post("/images/prune")
async def _prune(request: web.Request) -> web.Response:
    return json_response(await listing.prune(engine_of(request), filters_of(request, listing.PRUNE_FILTERS)))


@routes.post("/images/create")
async def _create(request: web.Request) -> web.StreamResponse:
    engine = engine_of(request)
    query = request.query
    platform = platform_of(query.get("platform", ""))
    if query.get("fromImage"):
        reference = names.reference_of(query["fromImage"], query.get("tag", ""))
        return await _stream_progress(request, registries.pull(engine, reference, platform, _login(request)))
    if not (source := query.get("fromSrc")):
        raise BadRequest("specify an image to pull in fromImage, or an archive to import in fromSrc")
    if source == "-":
        url = ""
    elif "://" in source:
        url = source
    else:
        url = f"http://{source}"
    start = pb.ImportStart(image=_new_image(request, "message"), platform=platform, url=url)
    work = archives.import_archive(engine, start, _body(request))
    return await _stream_progress(request, work, upload_status="Importing")


@routes.post("/images/{name:.+}/push")
async def _push(request: web.Request) -> web.StreamResponse:
    reference = names.reference_of(request.match_info["name"], request.query.get("tag", ""))
    if reference.digest:
        raise BadRequest("cannot push a digest reference")
    await _require_platform(request, str(reference))
    return await _stream_progress(request, registries.push(engine_of(request), reference, _login(request)))


@routes.post("/images/load")
async def _load(request: web.Request) -> web.StreamResponse:
    quiet = bool_param(request, "quiet", True)
    work = archives.load(engine_of(request), _body(request), quiet)
    return await _stream_progress(request, work, is_streamed=True, upload_status="" if quiet else "Loading")


@routes.post("/commit")
async def _commit(request: web.Request) -> web.Response:
    engine = engine_of(request)
    container = engine.containers.find(request.query.get("container", ""))
    new = _new_image(request, "comment")
    config = await body_of(request, Config)
    discarded_input(request).extend(name for name, value in config.items() if value and name not in IMAGE_CONFIG_FIELDS)
    return json_response(
        {"Id": await archives.commit(engine, container, new, config, bool_param(request, "pause", True))}, 201
    )


@routes.post("/auth")
async def _auth(request: web.Request) -> web.Response:
    config = await body_of(request, AuthConfig)
    await registries.check_login(engine_of(request), config["serveraddress"], registries.login_of(config))
    return json_response({"IdentityToken": "", "Status": "Login Succeeded"})


@routes.get("/distribution/{name:.+}/json")
async def _distribution(request: web.Request) -> web.Response:
    reference = names.reference_of(request.match_info["name"]).with_default_tag()
    return json_response(await registries.distribution(engine_of(request), reference, _login(request)))


async def _require_platform(request: web.Request, name: str, parameter: str = "platform") -> str:
    """Return ``name`` after checking that the image matches the requested platforms."""
    for platform in filter(None, request.query.getall(parameter, [])):
        await listing.require_platform(engine_of(request), name, platform)
    return name


def _login(request: web.Request) -> pb.Auth | None:
    return registries.login_of(registries.decode_auth_header(request.headers.get("X-Registry-Auth", "")))


def _new_image(request: web.Request, comment: str) -> pb.NewImage:
    query = request.query
    name = names.new_name(query["repo"], query.get("tag", "")) if query.get("repo") else ""
    return pb.NewImage(
        tag=name, author=query.get("author"), comment=query.get(comment), changes=query.getall("changes", [])
    )


def _body(request: web.Request) -> AsyncIterator[bytes]:
    return request.content.iter_chunked(_CHUNK_BYTES)


async def _report_upload(request: web.Request, lines: JsonLinesResponse, status: str) -> None:
    """Periodically report to the docker CLI how much of its archive has arrived. The CLI shows this on a terminal.

    Other clients get no progress lines, because some of them parse the whole response as one JSON document.
    """
    if not status or not request.headers.get("User-Agent", "").startswith("Docker-Client/"):
        return
    with suppress(ConnectionError):
        for seconds in count(1):
            await asyncio.sleep(1)
            if size := request.content.total_bytes:  # the command would print a line without a size even to a pipe
                text = f"{status} ({seconds} s)"
                await lines.send({"id": "archive", "status": text, "progressDetail": {"current": size}})


async def _stream_progress(
    request: web.Request, work: AsyncIterator[JsonMessage], is_streamed: bool = False, upload_status: str = ""
) -> JsonLinesResponse:
    """Stream the request's warnings and then the messages from ``work`` as JSON lines.

    An error is sent as the last line. If nothing has been sent yet and ``is_streamed`` is false, the error becomes an
    HTTP error response instead. ``upload_status`` is shown with the size of the upload until the first message.
    """
    lines = JsonLinesResponse(request)
    try:
        async with background(_report_upload(request, lines, upload_status)):
            first = await anext(work, None)
        for text in warnings_of(request):
            await lines.send({"status": f"Warning: {text}"})
        if first is not None:
            await lines.send(first)
        async for line in work:
            await lines.send(line)
    except EXPECTED_ERRORS as err:
        if not lines.prepared and not is_streamed:
            raise
        message = redact(str(to_engine_error(err)))
        await lines.send({"errorDetail": {"message": message}, "error": message})
    return lines
