"""Tunnel the plain SPDY streams of older clients unchanged to the pod's kubelet."""

from urllib.parse import quote, urlencode

from aiohttp import web

from knarr.control.api import errors
from knarr.control.apiserver.kubelets import EXEC_NAMES
from knarr.control.apiserver.nodes.relay import NodeRelay, container_of
from knarr.control.apiserver.rest.paths import Target
from knarr.control.tunnel import Unreachable, tunnel


def wants_spdy(request: web.Request) -> bool:
    """Whether the client asks for SPDY without a WebSocket around it."""
    return request.headers.get("Upgrade", "").upper() == "SPDY/3.1"


async def tunnel_to_kubelet(request: web.Request, target: Target, relay: NodeRelay) -> web.StreamResponse:
    """Connect the client with the kubelet's stream. Raises ApiError."""
    pod, node = await relay.pod_and_node(target.namespace, target.name)
    url, tls = relay.http_of(node)
    names = [target.namespace, target.name]
    if target.subresource == "portforward":
        path = "portForward"
        query = []
    else:
        path = target.subresource
        names.append(container_of(pod, request.query.get("container", "")))
        query = [("command", word) for word in request.query.getall("command", [])]
        flags = ((kubelet_name, request.query.get(api_name, "")) for api_name, kubelet_name in EXEC_NAMES.items())
        query += [(name, "1") for name, text in flags if text in ("true", "1")]
    full_path = "/".join(quote(name, safe="") for name in (path, *names))
    try:
        return await tunnel(request, f"{url}/{full_path}?{urlencode(query)}", tls)
    except Unreachable as err:
        raise errors.Unavailable(f"the kubelet of node {node.metadata.name} is not responding: {err}") from err
