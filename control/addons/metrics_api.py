"""Serves metrics.k8s.io as an aggregated API, for ``kubectl top`` and autoscalers.

Only the API server can connect, and it has authorized each request before it forwards it.
"""

from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler

from knarr.control.api import errors
from knarr.control.api.formats.selectors import parse_fields, parse_labels
from knarr.control.api.groups.metrics import KINDS, NAME, VERSIONS
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.encode import to_json
from knarr.control.apiserver.kubelets import HttpKubelet
from knarr.control.apiserver.nodes.relay import kubelet_address
from knarr.control.apiserver.nodes.usage import UsageCollector
from knarr.control.apiserver.rest.responses import document, error_response
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s.core_v1_pb2 import Node, Pod
from knarr.rpc.tls import TLS

ROOT = f"/apis/{NAME}/{{version:{'|'.join(VERSIONS)}}}"
BY_PATH = {(kind.version, kind.plural): kind for kind in KINDS}


class MetricsApi:
    """The HTTP handlers of the metrics API. ``tls`` holds the client certificate for connecting to kubelets."""

    def __init__(self, env: Environment, tls: TLS | None) -> None:
        self._env = env
        self._tls = tls
        self._kubelets: dict[str, HttpKubelet] = {}
        nodes = env.informer(Node)
        pods = env.informer(Pod)
        self._usage = UsageCollector(nodes.list, lambda space, name: pods.get(f"{space}/{name}"), self._kubelet_of)

    def application(self) -> web.Application:
        """Return the aiohttp application that serves the API."""
        app = web.Application(middlewares=[_errors_as_status])
        app.router.add_get("/healthz", self._health)
        app.router.add_get(ROOT, _discovery)
        app.router.add_get("/openapi/{version:v[23]}", _openapi)
        app.router.add_get(f"{ROOT}/{{plural:pods}}", self._list)
        for collection in ("{plural:nodes}", "namespaces/{namespace}/{plural:pods}"):
            app.router.add_get(f"{ROOT}/{collection}", self._list)
            app.router.add_get(f"{ROOT}/{collection}/{{name}}", self._get)
        return app

    async def aclose(self) -> None:
        """Close the connections to kubelets."""
        for kubelet in self._kubelets.values():
            await kubelet.aclose()

    def _kubelet_of(self, node: Node) -> HttpKubelet:
        if (address := kubelet_address(node)) not in self._kubelets:
            self._kubelets[address] = HttpKubelet(address, self._tls)
        return self._kubelets[address]

    async def _health(self, request: web.Request) -> web.Response:
        await self._env.synced()
        return web.Response(text="ok")

    async def _in_scope(self, request: web.Request) -> tuple[Kind, list[Any]]:
        kind = BY_PATH[request.match_info["version"], request.match_info["plural"]]
        namespace = request.match_info.get("namespace")
        objects = [obj for obj in await self._usage.objects(kind) if namespace in (None, obj.metadata.namespace)]
        return kind, sorted(objects, key=lambda obj: (obj.metadata.namespace, obj.metadata.name))

    async def _get(self, request: web.Request) -> web.Response:
        kind, objects = await self._in_scope(request)
        name = request.match_info["name"]
        for obj in objects:
            if obj.metadata.name == name:
                return document(to_json(obj))
        raise errors.NotFound(f'{kind.plural}.{kind.group} "{name}" not found')

    async def _list(self, request: web.Request) -> web.Response:
        if request.query.get("watch", "false").lower() not in ("false", "0"):
            raise errors.MethodNotAllowed("metrics cannot be watched")
        try:
            labels = parse_labels(request.query.get("labelSelector", ""))
            fields = parse_fields(request.query.get("fieldSelector", ""))
        except ValueError as err:
            raise errors.BadRequest(str(err)) from err
        kind, objects = await self._in_scope(request)
        items = [
            to_json(obj)
            for obj in objects
            if labels.matches(obj.metadata.labels)
            and fields.matches({"metadata.name": obj.metadata.name, "metadata.namespace": obj.metadata.namespace})
        ]
        return document({"kind": f"{kind.kind}List", "apiVersion": kind.api_version, "metadata": {}, "items": items})


async def _discovery(request: web.Request) -> web.Response:
    common = {"singularName": "", "verbs": ["get", "list"]}
    kinds = [kind for kind in KINDS if kind.version == request.match_info["version"]]
    resources = [{"name": kind.plural, "kind": kind.kind, "namespaced": kind.namespaced, **common} for kind in kinds]
    version = kinds[0].api_version
    return document({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version, "resources": resources})


async def _openapi(request: web.Request) -> web.Response:
    """Serve an empty OpenAPI schema, because the API server keeps logging errors if this endpoint is missing."""
    return document({"swagger": "2.0", "info": {"title": NAME, "version": "v1"}, "paths": {}})


@web.middleware
async def _errors_as_status(request: web.Request, handler: Handler) -> web.StreamResponse:
    try:
        return await handler(request)
    except errors.ApiError as err:
        return error_response(err)
