"""The ``/networks`` routes."""

from contextlib import suppress
from ipaddress import ip_address, ip_network

from aiohttp import web

from knarr.concurrency.tasks import shielded
from knarr.cri_runtime.engine.api import gateways, versions
from knarr.cri_runtime.engine.api.httputils import (
    body_of,
    container_of,
    discarded_input,
    engine_of,
    filters_of,
    json_response,
    no_content,
    version_of,
    warnings_of,
)
from knarr.cri_runtime.engine.errors import BadRequest, Forbidden, NotFound
from knarr.cri_runtime.engine.model.request_types import NetworkConnect, NetworkCreate, NetworkDisconnect
from knarr.cri_runtime.engine.model.response_types import JsonObject
from knarr.cri_runtime.engine.networks import endpoints
from knarr.cri_runtime.engine.networks.definition import BRIDGE, Network, unsupported_settings
from knarr.cri_runtime.engine.networks.networks import Networks
from knarr.formats.rfc3339 import docker_time

routes = web.RouteTableDef()

FILTERS = ("dangling", "driver", "id", "label", "name", "scope", "type")
"""The file that Testcontainers checks to detect whether it is running inside a container."""


@routes.get("/networks")
@routes.get("/networks/")
async def list_networks(request: web.Request) -> web.Response:
    networks = engine_of(request).networks
    filters = filters_of(request, FILTERS)
    for kind in set(filters.get("type")) - {"builtin", "custom"}:
        raise BadRequest(f"invalid filter: 'type'='{kind}'")
    is_dangling = filters.flag("dangling")
    selected = [
        network
        for network in networks.catalog.all()
        if filters.matches_regex("name", network.name)
        and filters.matches_regex("id", network.id)
        and filters.has_labels(network.labels)
        and filters.matches("driver", network.driver)
        and filters.matches("scope", "local")
        and filters.matches("type", "builtin" if network.is_predefined else "custom")
        and is_dangling in (None, networks.is_dangling(network))
    ]
    return json_response(
        [_document(request, network, networks if version_of(request) < (1, 28) else None) for network in selected]
    )


@routes.post("/networks/create")
async def create(request: web.Request) -> web.Response:
    body = await body_of(request, NetworkCreate)
    network = await shielded(engine_of(request).networks.catalog.create(body))
    discarded_input(request).extend(unsupported_settings(body))
    return json_response({"Id": network.id, "Warning": " ".join(warnings_of(request))}, 201)


@routes.post("/networks/prune")
async def prune(request: web.Request) -> web.Response:
    filters = filters_of(request, ("label", "label!", "until"))
    engine = engine_of(request)
    until = filters.until()
    removed = []
    for network in engine.networks.catalog.all():
        if engine.networks.is_dangling(network) and network.created_at < until and filters.has_labels(network.labels):
            with suppress(Forbidden, NotFound):  # a concurrent request used or removed it
                await shielded(engine.networks.remove(network.id))
                removed.append(network.name)
    engine.events.publish("network", "prune", "", {"reclaimed": "0"})
    return json_response({"NetworksDeleted": removed or None})


@routes.get("/networks/{name:.+}")
async def inspect(request: web.Request) -> web.Response:
    networks = engine_of(request).networks
    name = request.match_info["name"]
    if request.query.get("scope", "") not in ("", "local"):
        raise NotFound(f"network {name} not found")
    network = networks.catalog.find(name)
    document = _document(request, network, networks)
    if version_of(request) >= versions.DOCKER_29:
        document["Status"] = {"IPAM": {"Subnets": _subnet_statuses(network, networks)}}
    return json_response(document)


@routes.delete("/networks/{name:.+}")
async def remove(request: web.Request) -> web.Response:
    await shielded(engine_of(request).networks.remove(request.match_info["name"]))
    return no_content()


@routes.post("/networks/{name:.+}/connect")
async def connect(request: web.Request) -> web.Response:
    engine = engine_of(request)
    body = await body_of(request, NetworkConnect)
    discarded_input(request).extend(endpoints.unsupported_options(body["EndpointConfig"]))
    container = engine.containers.find(body["Container"])
    async with engine.containers.locked(container):
        await shielded(engine.networks.connect(container, request.match_info["name"], body["EndpointConfig"]))
    return web.Response()


@routes.post("/networks/{name:.+}/disconnect")
async def disconnect(request: web.Request) -> web.Response:
    engine = engine_of(request)
    body = await body_of(request, NetworkDisconnect)
    container = engine.containers.find(body["Container"])
    async with engine.containers.locked(container):
        await shielded(engine.networks.disconnect(container, request.match_info["name"], body["Force"]))
    return web.Response()


@routes.delete("/containers/{name}/{alias}")
async def remove_link(request: web.Request) -> web.Response:
    engine = engine_of(request)
    container = container_of(request)
    async with engine.containers.locked(container):
        engine.networks.unlink(container, request.match_info["alias"])
    return no_content()


def _subnet_statuses(network: Network, networks: Networks) -> JsonObject:
    """Count the used and the free addresses of each subnet. As in Docker, reserved addresses count as used."""
    assigned = [ip for member in networks.members(network) for ip in member.ips(network)]
    statuses: JsonObject = {}
    for pool in network.pools:
        subnet = ip_network(pool["Subnet"])
        dynamic = ip_network(pool.get("IPRange") or subnet, strict=False)
        addresses = map(ip_address, (pool["Gateway"], *pool.get("AuxiliaryAddresses", {}).values(), *assigned))
        used = {subnet.network_address, *(address for address in addresses if address in subnet)}
        if subnet.version == 4:
            used.add(subnet.broadcast_address)
        free = dynamic.num_addresses - sum(address in dynamic for address in used)
        statuses[pool["Subnet"]] = {"IPsInUse": len(used), "DynamicIPsAvailable": min(free, 2**64 - 1)}
    return statuses


def _visible_pools(request: web.Request, network: Network) -> list[JsonObject]:
    """Return a network's subnets and their gateways, as the API reports them. See ``gateways.py`` for the exception."""
    if network.name != BRIDGE or not gateways.is_misleading():
        return [{**pool} for pool in network.pools]
    if gateways.needs_localhost(request):
        return [{**pool, "Gateway": gateways.LOCALHOST} for pool in network.pools]
    # Testcontainers for Rust does not identify itself. Without a gateway, it connects to localhost.
    return [{name: value for name, value in pool.items() if name != "Gateway"} for pool in network.pools]


def _document(request: web.Request, network: Network, networks: Networks | None) -> JsonObject:
    """Return Docker's Network object. It includes the containers if ``networks`` is set."""
    containers = {}
    members = networks.members(network) if networks else ()
    for member in members:
        container = member.container
        endpoint = endpoints.endpoint_settings(
            container, container.endpoints[network.name], network, member.ips(network)
        )
        containers[container.id] = {
            "Name": container.name,
            "EndpointID": endpoint["EndpointID"],
            "MacAddress": endpoint["MacAddress"],
            "IPv4Address": endpoint["IPAddress"] and f"{endpoint['IPAddress']}/{endpoint['IPPrefixLen']}",
            "IPv6Address": endpoint["GlobalIPv6Address"]
            and f"{endpoint['GlobalIPv6Address']}/{endpoint['GlobalIPv6PrefixLen']}",
        }
    return {
        "Name": network.name,
        "Id": network.id,
        "Created": docker_time(network.created_at),
        "Scope": "local",
        "Driver": network.driver,
        "EnableIPv4": True,
        "EnableIPv6": len(network.pools) > 1,
        "IPAM": {
            "Driver": "default",
            "Options": network.ipam_options,
            "Config": _visible_pools(request, network) or None,
        },
        "Internal": network.is_internal,
        "Attachable": network.is_attachable,
        "Ingress": False,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": containers,
        "Options": network.options,
        "Labels": network.labels,
    }
