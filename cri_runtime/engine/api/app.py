"""The HTTP application: all routes, with and without a version prefix, and Docker's error responses.

A handler is canceled when its client disconnects. Operations that must not be interrupted shield themselves.
"""

import json
import logging
from pathlib import Path
from typing import TYPE_CHECKING, Any

from aiohttp import web

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.engine.api import (
    build,
    containers,
    files,
    images,
    networks,
    parameters,
    streams,
    swarm,
    system,
    volumes,
)
from knarr.cri_runtime.engine.api.httputils import (
    ENGINE,
    NEWEST,
    OLDEST,
    RESPONSE_STARTED,
    HijackedResponse,
    discarded_input,
    json_response,
    parse_version,
    version_of,
    warnings_of,
)
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import EXPECTED_ERRORS, BadRequest, NotModified, to_engine_error
from knarr.formats.redaction import redact
from knarr.rpc.malformed_http import MALFORMED, MALFORMED_BODY
from knarr.storage import full_disk
from knarr.storage.disk_reserve import make_room

if TYPE_CHECKING:
    from aiohttp.typedefs import Handler

log = logging.getLogger(__name__)

GROUPS = (containers, streams, files, networks, images, build, volumes, system, swarm)
BODY_BYTES_MAX = 16 << 20
"""The size limit of buffered request bodies. Archives are streamed."""
WARNING_HEADERS_MAX = 20
HEADERS = {"Api-Version": NEWEST, "Docker-Experimental": "false", "Ostype": "linux", "Server": "knarr"}


def application(engine: Engine) -> web.Application:
    """Create the application that serves the API of an engine."""
    merged_slashes = web.normalize_path_middleware(append_slash=False)  # a container's name may begin with a slash
    app = web.Application(middlewares=[merged_slashes, _handle_errors], client_max_size=BODY_BYTES_MAX)
    app[ENGINE] = engine
    routes: list[Any] = [web.get("/_ping", _ping), *(route for group in GROUPS for route in group.routes)]
    for prefix in ("", r"/v{version:[0-9][0-9.]*}"):
        app.add_routes(web.route(route.method, prefix + route.path, route.handler, **route.kwargs) for route in routes)
    app.on_response_prepare.append(_add_headers)
    return app


def unavailable_application(reason: str) -> web.Application:
    """Create an application that fails every request with ``reason``, for an engine that cannot start."""

    async def refuse(request: web.Request) -> web.Response:
        response = json_response({"message": reason}, 500)
        response.force_close()
        return response

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", refuse)
    app.on_response_prepare.append(_add_headers)
    return app


async def _ping(request: web.Request) -> web.Response:
    headers = {"Builder-Version": "2", "Swarm": "inactive", "Cache-Control": "no-cache, no-store, must-revalidate"}
    return web.Response(text="OK", headers={**headers, "Pragma": "no-cache"})


async def _add_headers(request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(HEADERS)
    for text in warnings_of(request)[:WARNING_HEADERS_MAX]:
        response.headers.add("Warning", f"299 - {json.dumps(text[:200])}")
    request[RESPONSE_STARTED] = True


@web.middleware
async def _handle_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    log.debug("request", extra={"method": request.method, "path": request.path})
    try:
        _check_version(request)
        if "\0" in request.path or "\0" in "".join(request.query.values()):
            raise BadRequest("the URL contains a NUL character")
        discarded_input(request).extend(parameters.unsupported(_route_of(request), request.query.items()))
        if request.method == "DELETE" or request.path.endswith("/prune"):
            await in_thread(make_room, Path(request.app[ENGINE].runtime.config["root"]))
        return await handler(request)
    except NotModified:
        return web.Response(status=304)
    except web.HTTPException as err:
        is_unknown = err.status in (404, 405)
        status, text = (404, "page not found") if is_unknown else (err.status, err.text or err.reason)
    except MALFORMED:
        status, text = 400, MALFORMED_BODY
    except EXPECTED_ERRORS as err:
        error = to_engine_error(err)
        status, text = error.status, full_disk.explain(error)
    except Exception as err:
        log.exception("request failed", extra={"method": request.method, "path": request.path})
        status, text = 500, f"internal error, see the runtime's log: {type(err).__name__}: {err}"
    if request.get(RESPONSE_STARTED) and request.transport:  # only a broken stream can still report the failure
        request.transport.close()
        return HijackedResponse()
    return json_response({"message": redact(text)}, status)


def _route_of(request: web.Request) -> str:
    """Return the request's route without the version prefix, such as ``GET /containers/{name}/json``."""
    resource = request.match_info.route.resource
    path = resource.canonical.removeprefix("/v{version}") if resource else ""
    return f"{'GET' if request.method == 'HEAD' else request.method} {path}"


def _check_version(request: web.Request) -> None:
    version = version_of(request)
    text = request.match_info.get("version")
    if version > parse_version(NEWEST):
        raise BadRequest(f"client version {text} is too new. Maximum supported API version is {NEWEST}")
    if version < parse_version(OLDEST):
        raise BadRequest(
            f"client version {text} is too old. Minimum supported API version is {OLDEST}, please upgrade your client "
            "to a newer version"
        )
