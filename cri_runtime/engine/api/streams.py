"""The streaming routes of containers and exec instances: attach, exec, resize, logs, stats and top."""

from contextlib import aclosing, suppress

from aiohttp import web

from knarr.cri_runtime.engine.api import versions
from knarr.cri_runtime.engine.api.attach_clients import WebSocketClient, content_type, frame, hijack_client
from knarr.cri_runtime.engine.api.httputils import (
    HijackedResponse,
    JsonLinesResponse,
    body_of,
    bool_param,
    container_of,
    engine_of,
    int_param,
    json_response,
    version_of,
)
from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.filters import parse_time
from knarr.cri_runtime.engine.model.docker_types import ExecConfig
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.model.request_types import ExecStart
from knarr.cri_runtime.engine.streams import execs
from knarr.cri_runtime.engine.streams.client_io import OutputBuffer, parse_keys
from knarr.cri_runtime.engine.streams.logs import LogOptions, details_of
from knarr.cri_runtime.engine.streams.streams import AttachOptions
from knarr.formats.units import is_number
from knarr.streams.channels import STDERR, STDOUT

routes = web.RouteTableDef()


@routes.post("/containers/{name}/attach")
async def attach(request: web.Request) -> web.StreamResponse:
    """Attach a client to a container, which may not have started yet."""
    await request.read()
    container = container_of(request)
    async with (
        engine_of(request).streams.attached(container, _parse_attach_options(request, default=False)) as serve,
        hijack_client(request, container.config["Tty"]) as client,
    ):
        await serve(client)
    return HijackedResponse()


@routes.get("/containers/{name}/attach/ws")
async def attach_by_websocket(request: web.Request) -> web.StreamResponse:
    """Attach over a WebSocket. Streams that the request does not mention are attached by default."""
    socket = web.WebSocketResponse(compress=False)
    async with engine_of(request).streams.attached(
        container_of(request), _parse_attach_options(request, default=True)
    ) as serve:
        await socket.prepare(request)
        with suppress(ConnectionError):
            await serve(WebSocketClient(socket))
    await socket.close()
    return socket


def _parse_attach_options(request: web.Request, default: bool) -> AttachOptions:
    keys = parse_keys(request.query.get("detachKeys", ""))
    stdin = bool_param(request, "stdin", default)
    return AttachOptions(
        _outputs(request, default), stdin, keys, bool_param(request, "logs"), bool_param(request, "stream")
    )


def _outputs(request: web.Request, default: bool = False) -> list[int]:
    return [stream for stream, name in ((STDOUT, "stdout"), (STDERR, "stderr")) if bool_param(request, name, default)]


@routes.post("/containers/{name}/resize")
async def resize(request: web.Request) -> web.Response:
    """Set the size of a container's terminal."""
    await engine_of(request).streams.resize(container_of(request), *_size_of(request))
    return web.Response()


def _size_of(request: web.Request) -> tuple[int, int]:
    width, height = int_param(request, "w"), int_param(request, "h")
    if width is None or height is None or not (0 <= width < 1 << 16 and 0 <= height < 1 << 16):
        raise BadRequest("invalid resize: w and h must be numbers from 0 to 65535")
    return width, height


@routes.post("/containers/{name}/exec")
async def create_exec(request: web.Request) -> web.Response:
    """Create an exec instance."""
    config = await body_of(request, ExecConfig)
    container = container_of(request)
    commands = engine_of(request).streams.execs
    if config["User"]:
        await commands.check_user(container, config["User"])
    return json_response({"Id": commands.create(container, config).id}, 201)


@routes.post("/exec/{id}/start")
async def start_exec(request: web.Request) -> web.StreamResponse:
    """Start an exec instance, attached or detached."""
    options = await body_of(request, ExecStart)
    commands = engine_of(request).streams.execs
    command = _exec_of(request)
    command.config["ConsoleSize"] = options["ConsoleSize"] or command.config["ConsoleSize"]
    if options["Detach"]:
        commands.start(command, None)
        await command.start_attempted.wait()
        if command.failure:
            raise BadRequest(command.failure)
        return web.Response()
    commands.start(command, tap := OutputBuffer(command.streams))
    try:
        async with hijack_client(request, options["Tty"]) as client:
            await commands.serve(command, tap, client)
    finally:
        tap.end()
        if (
            request.headers.get("Knarr-Hangup") == "true"
        ):  # the web UI sends this, because Docker leaves a shell running
            commands.hang_up(command)
    return HijackedResponse()


@routes.post("/exec/{id}/resize")
async def resize_exec(request: web.Request) -> web.Response:
    """Set the size of an exec instance's terminal."""
    await _exec_of(request).resize(*_size_of(request))
    return web.Response()


@routes.get("/exec/{id}/json")
async def inspect_exec(request: web.Request) -> web.Response:
    """Inspect an exec instance."""
    return json_response(_exec_of(request).document())


def _exec_of(request: web.Request) -> execs.Exec:
    return engine_of(request).streams.execs.find(request.match_info["id"])


@routes.get("/containers/{name}/logs")
async def logs(request: web.Request) -> web.StreamResponse:
    """Send a container's log."""
    if not _outputs(request):
        raise BadRequest("Bad parameters: you must choose at least one stream")
    container = container_of(request)
    tty = container.config["Tty"]
    batches = engine_of(request).streams.log_of(
        container, _parse_log_options(request, container), bool_param(request, "follow")
    )
    response = web.StreamResponse(headers={"Content-Type": content_type(request, tty)})
    async with aclosing(batches):
        async for batch in batches:
            await response.prepare(request)
            if batch:
                await response.write(b"".join(frame(stream, data, tty) for stream, data in batch))
    return response


def _parse_log_options(request: web.Request, container: Container) -> LogOptions:
    tail = request.query.get("tail", "")
    config = container.config
    details = details_of(container.host["LogConfig"]["Config"] or {}, config["Labels"] or {}, config["Env"] or [])
    return LogOptions(
        _outputs(request),
        tail=int(tail) if is_number(tail) else -1,
        since_ns=parse_time(request.query.get("since") or "0"),
        until_ns=parse_time(request.query.get("until") or "0"),
        timestamps=bool_param(request, "timestamps"),
        details=details if bool_param(request, "details") else None,
    )


@routes.get("/containers/{name}/stats")
async def stats(request: web.Request) -> web.StreamResponse:
    """Send a container's resource usage, either once or as a stream with one update per second.

    A single response is based on two samples, unless the client sets ``one-shot``.
    """
    container = container_of(request)
    stream = bool_param(request, "stream", True)
    one_shot = bool_param(request, "one-shot")
    if stream and one_shot:
        raise BadRequest("cannot have stream=true and one-shot=true")
    added = {} if version_of(request) < versions.DOCKER_29 else {"os_type": "linux"}
    async with aclosing(engine_of(request).streams.stats_of(container)) as samples:
        if not stream:
            first = await anext(samples)
            last = await anext(samples, first) if container.is_running and not one_shot else first
            return json_response({**last, **added})
        lines = JsonLinesResponse(request)
        async for sample in samples:
            await lines.send({**sample, **added})
    return lines


@routes.get("/containers/{name}/top")
async def top(request: web.Request) -> web.Response:
    """List a container's processes, with the host's process ids."""
    return json_response(await engine_of(request).streams.top(container_of(request), request.query.get("ps_args", "")))
