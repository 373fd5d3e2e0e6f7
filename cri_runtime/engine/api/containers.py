"""The routes that create, list, inspect and control containers, and the ``/events`` route."""

import json
import signal
from contextlib import aclosing, suppress

from aiohttp import web

from knarr.cri_runtime.engine import events
from knarr.cri_runtime.engine.api import gateways, versions
from knarr.cri_runtime.engine.api.httputils import (
    JSON_LINES,
    JsonLinesResponse,
    body_of,
    bool_param,
    container_of,
    discarded_input,
    engine_of,
    filters_of,
    int_param,
    json_response,
    no_content,
    stream_type_of,
    version_of,
    warnings_of,
)
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import BadRequest, Conflict, NotFound, Unsupported
from knarr.cri_runtime.engine.filters import Filters, parse_time
from knarr.cri_runtime.engine.model import settings, views
from knarr.cri_runtime.engine.model.docker_types import Config, HostConfig
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.model.request_types import ContainerCreate, ContainerUpdate
from knarr.cri_runtime.engine.model.response_types import JsonObject, ListEntry, NetworkSettings
from knarr.cri_runtime.engine.networks.endpoints import unsupported_options
from knarr.cri_runtime.engine.networks.ports import wait_until_forwarded
from knarr.cri_runtime.engine.second_copies import second_copy_warnings
from knarr.formats.go_json import decode
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import images_pb2
from knarr.protos.knarr.pods_pb2 import ContainerLayout, InspectContainerRequest
from knarr.rpc.blocking_client import CallFailed

routes = web.RouteTableDef()


@routes.post("/containers/create")
async def create(request: web.Request) -> web.Response:
    body = await body_of(request, ContainerCreate)
    config = decode(body, Config)  # without the two other parts, which are stored separately
    if config["MacAddress"] and version_of(request) >= versions.DOCKER_29:  # only endpoints have one
        config["MacAddress"] = ""
        discarded_input(request).append("MacAddress")
    if body["HostConfig"]["Umask"] not in (None, 0o022):
        raise Unsupported("a Umask other than 0022 is not supported: call umask in the container's command")
    host = decode(body["HostConfig"], HostConfig)
    endpoints = body["NetworkingConfig"]["EndpointsConfig"] or {}
    name = request.query.get("name", "")
    platform = request.query.get("platform", "")
    container, warnings = await engine_of(request).containers.create(name, config, host, endpoints, platform)
    if version_of(request) >= versions.DOCKER_29:
        warnings += [
            f"The empty list of bindings publishes {port} on a random port. This is deprecated: add a binding"
            for port, bindings in (body["HostConfig"]["PortBindings"] or {}).items()
            if not bindings
        ]
    warnings += second_copy_warnings(engine_of(request).state_dir, config["Labels"] or {})
    discarded_input(request).extend(
        option for endpoint in endpoints.values() for option in unsupported_options(endpoint)
    )
    return json_response({"Id": container.id, "Warnings": warnings + warnings_of(request)}, 201)


@routes.get("/containers/json")
async def list_containers(request: web.Request) -> web.Response:
    engine = engine_of(request)
    filters = filters_of(request, views.FILTERS)
    limit = int_param(request, "limit") or 0
    views.check_filters(filters)
    is_all = bool_param(request, "all") or limit > 0 or "status" in filters
    for name in (*filters.get("before"), *filters.get("since")):
        engine.containers.find(name)  # an unknown name is an error even if the list is empty
    image_ids = await _descendants(engine, filters) if "ancestor" in filters else []
    containers = [
        container for container in engine.containers.all() if is_all or container.is_running or container.is_restarting
    ]
    rows = [
        (container, views.to_list_entry(container, _network_settings(request, container))) for container in containers
    ]
    rows = [pair for pair in rows if views.matches_filters(*pair, filters, engine.containers.find, image_ids)]
    rows = rows[:limit] if limit > 0 else rows
    await _replace_moved_tags(engine, [row for _, row in rows])
    documents: list[JsonObject] = []
    for container, row in rows:
        health = {} if version_of(request) < versions.DOCKER_29 else {"Health": views.health_summary(container)}
        documents.append({**row, **health, **(await sizes(engine, container) if bool_param(request, "size") else {})})
    return json_response(documents)


async def _replace_moved_tags(engine: Engine, rows: list[ListEntry]) -> None:
    """Show the ID of a container's image instead of its name, if that name no longer refers to the image."""
    current_ids = {}
    for name in {row["Image"] for row in rows}:
        with suppress(CallFailed):
            current_ids[name] = (await engine.images.Inspect(images_pb2.InspectRequest(image=name))).image.id
    for row in rows:
        if current_ids.get(row["Image"]) != row["ImageID"]:
            row["Image"] = row["ImageID"]


async def _descendants(engine: Engine, filters: Filters) -> list[str]:
    """Return the IDs of container images that match the ``ancestor`` filter or were built on a match.

    An image was built on another one if it starts with both the layers and the history of that image.
    """
    lineages: dict[str, tuple[list[str], list[str]]] = {}
    for name in {*filters.get("ancestor"), *(container.image_id for container in engine.containers.all())}:
        with suppress(CallFailed):
            config = json.loads((await engine.images.Inspect(images_pb2.InspectRequest(image=name))).config)
            step_times = [step.get("created", "") for step in config.get("history") or ()]
            lineages[name] = config["rootfs"]["diff_ids"] or [], step_times

    def is_built_on(name: str, base: str) -> bool:
        return all(own[: len(head)] == head for own, head in zip(lineages[name], lineages[base], strict=True))

    bases = [name for name in filters.get("ancestor") if name in lineages]
    return [name for name in lineages if any(is_built_on(name, base) for base in bases)]


async def sizes(engine: Engine, container: Container) -> dict[str, int]:
    """Return SizeRw (the size of the writable layer) and SizeRootFs (that plus the size of the image)."""
    layer_bytes = image = 0
    with suppress(CallFailed):  # the container or the image is gone
        usage = await engine.cri.ContainerStats(cri.ContainerStatsRequest(container_id=container.cri_id))
        layer_bytes = usage.stats.writable_layer.used_bytes.value
        image = (await engine.images.Inspect(images_pb2.InspectRequest(image=container.image_id))).image.size_bytes
    return {"SizeRw": layer_bytes, "SizeRootFs": layer_bytes + image}


def _network_settings(request: web.Request, container: Container) -> NetworkSettings:
    settings = engine_of(request).networks.settings(container)
    if gateways.needs_localhost(request):
        for endpoint in settings["Networks"].values():
            endpoint["Gateway"] = endpoint["Gateway"] and gateways.LOCALHOST
    return settings


@routes.get("/containers/{name}/json")
async def inspect(request: web.Request) -> web.Response:
    engine = engine_of(request)
    container = container_of(request)
    layout = ContainerLayout()
    with suppress(CallFailed):  # the CRI container is being replaced
        layout = await engine.runtime.layout(container.cri_id)
    document = views.to_inspect_response(
        container, layout, _network_settings(request, container), engine.streams.execs.ids_in(container)
    )
    if version_of(request) >= versions.DOCKER_29:
        document = versions.container(document)
    return json_response(document | await sizes(engine, container) if bool_param(request, "size") else document)


@routes.post("/containers/{name}/start")
async def start(request: web.Request) -> web.Response:
    if request.query.get("checkpoint"):
        raise Unsupported("checkpoints are not supported: start the container without --checkpoint")
    if (request.content_length or 0) > len('"null"\n'):  # Docker's limit for a body that requests nothing
        raise BadRequest(
            "starting container with non-empty request body was deprecated since API v1.22 and removed in v1.24"
        )
    engine = engine_of(request)
    container = container_of(request)
    await engine.containers.start(container)
    await wait_until_forwarded(container, engine.state_dir)
    return no_content()


@routes.post("/containers/{name}/stop")
async def stop(request: web.Request) -> web.Response:
    await engine_of(request).containers.stop(container_of(request), int_param(request, "t"), _signal_of(request))
    return no_content()


@routes.post("/containers/{name}/restart")
async def restart(request: web.Request) -> web.Response:
    engine = engine_of(request)
    container = container_of(request)
    await engine.containers.restart(container, int_param(request, "t"), _signal_of(request))
    await wait_until_forwarded(container, engine.state_dir)
    return no_content()


@routes.post("/containers/{name}/kill")
async def kill(request: web.Request) -> web.Response:
    await engine_of(request).containers.kill(container_of(request), _signal_of(request) or signal.SIGKILL)
    return no_content()


def _signal_of(request: web.Request) -> int:
    return settings.parse_signal(text) if (text := request.query.get("signal")) else 0


@routes.post("/containers/{name}/{action:pause|unpause}")
async def pause(request: web.Request) -> web.Response:
    containers = engine_of(request).containers
    container = container_of(request)
    async with containers.locked(container):
        containers.pause(container, request.match_info["action"] == "pause")
    return no_content()


@routes.post("/containers/{name}/rename")
async def rename(request: web.Request) -> web.Response:
    containers = engine_of(request).containers
    container = container_of(request)
    async with containers.locked(container):
        containers.rename(container, request.query.get("name", ""))
    return no_content()


@routes.post("/containers/{name}/update")
async def update(request: web.Request) -> web.Response:
    changes = await body_of(request, ContainerUpdate)
    warnings = await engine_of(request).containers.update(container_of(request), changes)
    return json_response({"Warnings": warnings + warnings_of(request) or None})


@routes.post("/containers/{name}/wait")
async def wait(request: web.Request) -> web.StreamResponse:
    """Wait until a container reaches the requested condition.

    The response headers are sent immediately, to tell the client that it may now start the container.
    """
    container = container_of(request)
    condition = request.query.get("condition") or "not-running"
    if condition not in ("not-running", "next-exit", "removed"):
        raise BadRequest(f'invalid condition: "{condition}"')
    met = engine_of(request).containers.wait(container, condition)
    lines = JsonLinesResponse(request)
    try:
        await lines.begin()
        await met
    finally:
        met.cancel()
    await lines.send({"StatusCode": container.state.exit_code, "Error": None})
    return lines


@routes.delete("/containers/{name}")
async def remove(request: web.Request) -> web.Response:
    container = container_of(request)
    if bool_param(request, "link"):
        raise Conflict("Conflict, cannot remove the default link name of the container")
    await engine_of(request).containers.remove(container, bool_param(request, "force"), bool_param(request, "v"))
    return no_content()


@routes.post("/containers/prune")
async def prune(request: web.Request) -> web.Response:
    engine = engine_of(request)
    filters = filters_of(request, ("label", "label!", "until"))
    removed = []
    freed = 0
    until = filters.until()
    for container in engine.containers.all():
        is_selected = container.created_ns < until and filters.has_labels(container.labels)
        if is_selected and not container.is_running:
            size = (await sizes(engine, container))["SizeRw"]
            with suppress(Conflict, NotFound):  # it has started, is restarting, or another client removed it first
                await engine.containers.remove(container)
                removed.append(container.id)
                freed += size
    engine.events.publish("container", "prune", "", {"reclaimed": str(freed)})
    return json_response({"ContainersDeleted": removed or None, "SpaceReclaimed": freed})


@routes.post("/knarr/shutdown")
async def shut_down(request: web.Request) -> web.Response:
    """Stop all containers. The query parameter ``t`` limits their grace periods.

    This route is a knarr extension, which ``ctl down`` calls before it stops the runtime.
    """
    containers = engine_of(request).containers
    await containers.shut_down(int_param(request, "t") or 0)
    return json_response({"Containers": len(containers.all())})


@routes.get("/knarr/containers/{name}/diagnosis")
async def diagnose(request: web.Request) -> web.Response:
    """Return diagnostic data about a container for ``ctl why``. This route is not part of Docker's API."""
    query = InspectContainerRequest(container_id=container_of(request).cri_id, with_diagnosis=True)
    layout = await engine_of(request).runtime.pods.InspectContainer(query)
    return json_response(json.loads(layout.diagnosis or "{}"))


@routes.get("/events")
async def follow_events(request: web.Request) -> web.StreamResponse:
    filters = Filters.parse(request.query.get("filters", ""), events.FILTERS, ignores_others=True)  # as dockerd does
    has_former_fields = version_of(request) < versions.DOCKER_29
    lines = JsonLinesResponse(request, stream_type_of(request, "application/json" if has_former_fields else JSON_LINES))
    since, until = (parse_time(text) if (text := request.query.get(name)) else None for name in ("since", "until"))
    if since and until and since > until:
        raise BadRequest(f"`since` time ({request.query['since']}) cannot be after `until` time")
    async with aclosing(engine_of(request).events.follow(0 if until and not since else since, until)) as stream:
        async for event in stream:
            if event is None:
                await lines.begin()
            elif events.matches_filters(event, filters):
                await lines.send(event if has_former_fields else versions.event(event))
    return lines
