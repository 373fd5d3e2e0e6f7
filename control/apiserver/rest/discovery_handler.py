"""The documents that describe the server: version, discovery, OpenAPI, and the keys of its tokens."""

import hashlib
from functools import lru_cache
from typing import Any

from aiohttp import web

from knarr.control.api.kinds import Kinds
from knarr.control.apiserver.auth import issuer
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.rest import discovery, health, openapi, responses, swagger
from knarr.control.apiserver.rest.aggregation import Aggregator
from knarr.control.apiserver.rest.json_cache import dumps
from knarr.control.apiserver.rest.negotiation import JSON, NotAcceptable, wants_aggregated
from knarr.control.apiserver.rpc.service import KUBERNETES
from knarr.linux.architecture import architecture

OTHER_PATHS = (*health.ENDPOINTS, "/metrics", "/metrics/slis", "/openapi/v2", "/openapi/v3", "/version")
COMMIT = openapi.RELEASE.partition("+")[2]
"""The Git commit of the running knarr release."""


class Documents:
    """Serves the discovery, OpenAPI and OIDC documents."""

    def __init__(self, registry: Registry, aggregator: Aggregator) -> None:
        self._registry = registry
        self._others = aggregator
        self._kinds = registry.feed.kinds

    def find(self, path: str, request: web.Request) -> web.Response | None:
        """Return the response for a discovery, OpenAPI or OIDC path, or None for any other path."""
        if path == "/":
            return responses.indented_document(discovery.root_paths(self._kinds, OTHER_PATHS))
        if path in ("/api", "/apis"):
            return self._discovery(path == "/api", request)
        if path == "/openapi/v2":
            return _swagger(self._kinds, request)
        if path == "/openapi/v3":
            index = self._others.add_documents(openapi.index(self._kinds))
            return web.Response(body=dumps(index), content_type=JSON)
        if path in (issuer.CONFIGURATION, issuer.KEYS):
            return self._issuer(path)
        if path.startswith("/openapi/v3/"):
            return _openapi(self._kinds, path.removeprefix("/openapi/v3/"), request)
        parts = path.strip("/").split("/")
        document: dict[str, Any] | None = None
        if parts[0] == "api" and len(parts) == 2:
            document = discovery.api_resource_list(self._kinds, "", parts[1])
        elif parts[0] == "apis" and len(parts) == 2:
            document = discovery.api_group(self._kinds, parts[1]) or self._others.api_group(parts[1])
        elif parts[0] == "apis" and len(parts) == 3:
            document = discovery.api_resource_list(self._kinds, parts[1], parts[2])
        return responses.document(document) if document else None

    def _issuer(self, path: str) -> web.Response | None:
        """Serve an OIDC document for verifying service account tokens, or return None if the server signs no tokens."""
        signer = self._registry.signer
        if signer is None:
            return None
        headers = {"Cache-Control": "public, max-age=3600"}
        if path == issuer.CONFIGURATION:
            return web.Response(body=dumps(signer.configuration()), content_type=JSON, headers=headers)
        return web.Response(body=dumps(signer.keys()), content_type="application/jwk-set+json", headers=headers)

    def _discovery(self, core_group: bool, request: web.Request) -> web.Response:
        version = wants_aggregated(request.headers.get("Accept", ""))
        if not version:
            if core_group:
                return responses.document(discovery.api_versions(request.host))
            return responses.document(self._others.extend(discovery.api_group_list(self._kinds)))
        body = _discovery_json(self._kinds, core_group, version, self._kinds.age)
        if not core_group and self._others.serves_any:
            body = dumps(self._others.extend(discovery.aggregated_discovery(self._kinds, core_group, version)))
        etag = f'"{hashlib.sha256(body).hexdigest().upper()[:32]}"'
        if request.headers.get("If-None-Match") == etag:
            # A 304 must not change the Content-Type of the response that the client has cached.
            return web.Response(status=304, headers={"ETag": etag, "Vary": "Accept", "Cache-Control": "public"})
        response = responses.JsonResponse(body)
        response.headers["Content-Type"] = (
            f"application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList"
        )
        response.headers.update({"ETag": etag, "Vary": "Accept", "Cache-Control": "public"})
        return response


@lru_cache(maxsize=4)
def _discovery_json(kinds: Kinds, core_group: bool, version: str, age: int) -> bytes:
    return dumps(discovery.aggregated_discovery(kinds, core_group, version))


def version() -> dict[str, str]:
    """Build the response to GET /version."""
    major, minor = KUBERNETES.removeprefix("v").split(".")
    return {
        "major": major,
        "minor": minor,
        "gitVersion": f"{KUBERNETES}.0+knarr",
        "gitCommit": COMMIT,
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "none",
        "platform": f"linux/{architecture()}",
    }


def _openapi(kinds: Kinds, path: str, request: web.Request) -> web.Response | None:
    body = openapi.document(kinds, path)
    if body is None:
        return None
    digest = openapi.digest(kinds, path)
    response = _cacheable_response(request, body, JSON, digest)
    if request.query.get("hash") == digest:  # an outdated hash gets the newest document, which may change again
        response.headers["Cache-Control"] = "public, immutable"
        response.headers["Expires"] = "Fri, 31 Dec 2099 00:00:00 GMT"
    return response


def _swagger(kinds: Kinds, request: web.Request) -> web.Response:
    form = swagger.form_of(request.headers.get("Accept", ""))
    if not form:
        raise NotAcceptable(f"only the following media types are accepted: {JSON}, {swagger.PROTOBUF}")
    document = swagger.document(kinds)
    return _cacheable_response(request, document.json if form == JSON else document.protobuf, form, document.digest)


def _cacheable_response(request: web.Request, body: bytes, type_: str, digest: str) -> web.Response:
    """Return a response with an ETag, or status 304 if the client's copy is current."""
    etag = f'"{digest}"'
    if request.headers.get("If-None-Match") == etag:
        return web.Response(status=304, headers={"ETag": etag})
    response = web.Response(body=body, content_type=type_, headers={"ETag": etag, "Vary": "Accept, Accept-Encoding"})
    response.enable_compression()
    return response
