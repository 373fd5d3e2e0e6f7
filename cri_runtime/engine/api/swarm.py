"""Swarm mode and plugins: the responses of a Docker daemon that is not in a swarm and has no plugins."""

from aiohttp import web

from knarr.cri_runtime.engine.api.httputils import json_response
from knarr.cri_runtime.engine.errors import NotFound, Unavailable, Unsupported

routes = web.RouteTableDef()


@routes.post("/swarm/init")
@routes.post("/swarm/join")
async def _enter(request: web.Request) -> web.Response:
    raise Unsupported("swarm mode is not supported by this daemon: 'ctl up' starts a Kubernetes cluster instead")


@routes.post("/swarm/leave")
async def _leave(request: web.Request) -> web.Response:
    raise Unavailable("This node is not part of a swarm")


@routes.route("*", "/{kind:swarm|nodes|services|tasks|secrets|configs}")
@routes.route("*", "/{kind:swarm|nodes|services|tasks|secrets|configs}/{rest:.*}")
async def _manage(request: web.Request) -> web.Response:
    raise Unavailable(
        'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to '
        "swarm and try again."
    )


@routes.put("/volumes/{name}")
async def _update_volume(request: web.Request) -> web.Response:
    raise Unavailable("volume update only valid for cluster volumes, but swarm is unavailable")


@routes.get("/plugins")
async def _plugins(request: web.Request) -> web.Response:
    return json_response([])


@routes.get("/plugins/privileges")
@routes.post("/plugins/pull")
@routes.post("/plugins/create")
async def _install(request: web.Request) -> web.Response:
    raise Unsupported("plugins are not supported on this platform")


@routes.get("/plugins/{name:.+}/json")
@routes.post("/plugins/{name:.+}/{action:enable|disable|upgrade|push|set}")
@routes.delete("/plugins/{name:.+}")
async def _plugin(request: web.Request) -> web.Response:
    raise NotFound(f'plugin "{request.match_info["name"]}" not found')
