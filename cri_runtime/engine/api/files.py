"""The routes for a container's filesystem: archive, changes and export."""

import base64
import json
import tempfile
from contextlib import aclosing
from typing import TypedDict

from aiohttp import web

from knarr.cri_runtime.engine.api.httputils import (
    body_of,
    bool_param,
    container_of,
    engine_of,
    json_response,
    no_content,
)
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.streams.files import clean_path, stat_of

routes = web.RouteTableDef()


class Removal(TypedDict):
    """The absolute paths to remove from a container. A directory is removed only if it is empty by then."""

    Files: list[str] | None
    Directories: list[str] | None


@routes.get("/containers/{name}/archive")
async def get_archive(request: web.Request) -> web.StreamResponse:
    """Send a path as a tar archive. For HEAD, send only its metadata."""
    container = container_of(request)
    path = request.query.get("path", "")
    async with engine_of(request).streams.files.root_of(container, path, has_contents=request.method != "HEAD") as root:
        stat = stat_of(container, root, path)
        headers = {"X-Docker-Container-Path-Stat": base64.b64encode(json.dumps(stat).encode()).decode()}
        if request.method == "HEAD":
            return web.Response(headers=headers)
        _publish(request, container, "archive-path")
        return await _send(request, container, root, clean_path(path), stat["name"], headers)


@routes.put("/containers/{name}/archive")
async def put_archive(request: web.Request) -> web.Response:
    """Extract an archive. It is received in full first, so an interrupted upload changes nothing."""
    container = container_of(request)
    path = request.query.get("path", "")
    with tempfile.TemporaryFile(dir=container.directory) as archive:
        async for chunk in request.content.iter_any():
            archive.write(chunk)
        as_user = bool_param(request, "copyUIDGID")
        replace = not bool_param(request, "noOverwriteDirNonDir")
        await engine_of(request).streams.files.put(container, path, archive, as_user, replace)
    _publish(request, container, "extract-to-dir")
    return web.Response()


@routes.post("/knarr/containers/{name}/remove-files")
async def remove_files(request: web.Request) -> web.Response:
    """Remove files and empty directories from a container, which need not be running. File sync uses this."""
    removal = await body_of(request, Removal)
    files = engine_of(request).streams.files
    await files.remove(container_of(request), removal["Files"] or (), removal["Directories"] or ())
    return no_content()


@routes.get("/containers/{name}/export")
async def export(request: web.Request) -> web.StreamResponse:
    """Send the container's files, without its mounts."""
    container = container_of(request)
    async with engine_of(request).streams.files.layers(container) as root:
        response = await _send(request, container, root, "/", "", {})
    _publish(request, container, "export")
    return response


@routes.get("/containers/{name}/changes")
async def changes(request: web.Request) -> web.Response:
    """List the container's filesystem changes relative to its image."""
    return json_response(await engine_of(request).streams.files.changes(container_of(request)) or None)


async def _send(
    request: web.Request, container: Container, root: int, path: str, name: str, headers: dict[str, str]
) -> web.StreamResponse:
    response = web.StreamResponse(headers={**headers, "Content-Type": "application/x-tar"})
    async with aclosing(engine_of(request).streams.files.get(container, root, path, name)) as chunks:
        async for chunk in chunks:
            await response.prepare(request)
            await response.write(chunk)
    return response


def _publish(request: web.Request, container: Container, action: str) -> None:
    engine_of(request).containers.announce(container, action)
