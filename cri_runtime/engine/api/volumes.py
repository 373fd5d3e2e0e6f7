"""The ``/volumes`` routes."""

from contextlib import suppress

from aiohttp import web

from knarr.cri_runtime.engine.api.httputils import (
    body_of,
    bool_param,
    engine_of,
    filters_of,
    json_response,
    no_content,
    version_of,
    warnings_of,
)
from knarr.cri_runtime.engine.errors import Conflict, NotFound, Unsupported
from knarr.cri_runtime.engine.model.request_types import VolumeCreate

routes = web.RouteTableDef()


@routes.get("/volumes")
async def _list(request: web.Request) -> web.Response:
    volumes = engine_of(request).volumes
    filters = filters_of(request, ("dangling", "driver", "label", "name"))
    dangling = filters.flag("dangling")
    documents = [
        volume.document
        for volume in volumes.all()
        if filters.matches_regex("name", volume.name)
        and filters.matches_regex("driver", "local")
        and filters.has_labels(volume.labels)
        and dangling in (None, not volumes.users(volume.name))
    ]
    return json_response({"Volumes": documents, "Warnings": warnings_of(request) or None})


@routes.post("/volumes/create")
async def _create(request: web.Request) -> web.Response:
    body = await body_of(request, VolumeCreate)
    if body["ClusterVolumeSpec"]:
        raise Unsupported("ClusterVolumeSpec is not supported: cluster volumes need a swarm")
    if (driver := body["Driver"]) not in ("", "local"):
        raise NotFound(f'create {body["Name"]}: error looking up volume plugin {driver}: plugin "{driver}" not found')
    return json_response(
        engine_of(request).volumes.create(body["Name"], body["Labels"] or {}, body["DriverOpts"] or {}).document, 201
    )


@routes.get("/volumes/{name:.+}")
async def _inspect(request: web.Request) -> web.Response:
    return json_response(engine_of(request).volumes.get(request.match_info["name"]).document)


@routes.delete("/volumes/{name:.+}")
async def _remove(request: web.Request) -> web.Response:
    with suppress(*([NotFound] if bool_param(request, "force") else [])):
        await engine_of(request).volumes.remove(request.match_info["name"])
    return no_content()


@routes.post("/volumes/prune")
async def _prune(request: web.Request) -> web.Response:
    filters = filters_of(request, ("all", "label", "label!"))
    if unreadable := engine_of(request).containers.unreadable:
        raise Conflict(
            f"cannot determine which volumes are unused, because the container record {unreadable[0]} is unreadable: "
            "restore or delete it and restart the runtime, or remove volumes by name"
        )
    names, freed = await engine_of(request).volumes.prune(filters, filters.flag("all") or version_of(request) < (1, 42))
    return json_response({"VolumesDeleted": names, "SpaceReclaimed": freed})
