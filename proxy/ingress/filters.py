"""The filters of a route: header modifiers, redirects, rewrites and CORS. Pure.

Their configuration has the form of the Gateway API's ``HTTPRouteFilter``. One path modifier is added for ingress-nginx:
``ReplaceWithGroups`` replaces the whole path with a template, in which ``$1`` is the first group of the route's path.
As in nginx's ``rewrite``, the template may have a query, or be a URL to redirect to.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol
from urllib.parse import quote, quote_from_bytes

from knarr.control.api.networking.hostnames import split_host
from knarr.linux.host_access import SHIFT, shift_port
from knarr.proxy.ingress import paths
from knarr.proxy.ingress.headers import Header, RequestHeaders, header, value_of
from knarr.proxy.ingress.messages import LocalResponse, Request
from knarr.proxy.ingress.patterns import compile_pattern

UNQUOTED = "/:@!$&'()*+,;=~"
GROUP = re.compile(r"\$(\d)")
PRIVILEGED = 1024
DEFAULT_PORTS = {"http": 80, "https": 443}

Spec = Mapping[str, Any]


class Origin(Protocol):
    """Where a request arrived."""

    @property
    def scheme(self) -> bytes:
        """``http`` or ``https``."""

    @property
    def port(self) -> int:
        """The port of the Gateway's listener."""


class Filter:
    """Leaves requests and responses as they are. Subclasses change one or both."""

    def request(self, request: Request, origin: Origin) -> Request | LocalResponse:
        """Return the request for the backend, or a response that replaces it."""
        return request

    def response(self, headers: Sequence[Header], request: Request) -> Sequence[Header]:
        """Return the headers of the response. ``request`` is as the client sent it."""
        return headers


def make_filter(spec: Spec, path_match: Spec) -> Filter:
    """Create the filter that ``spec`` describes, for a route that matches paths by ``path_match``."""
    match spec.get("type"):
        case "RequestHeaderModifier":
            return RequestHeaderModifier(spec.get("requestHeaderModifier", {}))
        case "ResponseHeaderModifier":
            return ResponseHeaderModifier(spec.get("responseHeaderModifier", {}))
        case "RequestRedirect":
            return Redirect(spec.get("requestRedirect", {}), path_match)
        case "URLRewrite":
            return Rewrite(spec.get("urlRewrite", {}), path_match)
        case "CORS":
            return Cors(spec.get("cors", {}))
    return Filter()


class _HeaderModifier(Filter):
    def __init__(self, spec: Spec) -> None:
        replaced, added = (
            [header(entry["name"], entry.get("value", "")) for entry in spec.get(action, ())]
            for action in ("set", "add")
        )
        self._new = [*replaced, *added]
        self._dropped = {name.lower().encode() for name in spec.get("remove", ())} | {name for _, _, name in replaced}

    def modify(self, headers: Iterable[Header]) -> list[Header]:
        return [*(entry for entry in headers if entry[2] not in self._dropped), *self._new]


class RequestHeaderModifier(_HeaderModifier):
    """Sets, adds and removes headers of the request."""

    def request(self, request: Request, origin: Origin) -> Request:
        """See Filter."""
        return request._replace(headers=RequestHeaders.of(self.modify(request.headers)))


class ResponseHeaderModifier(_HeaderModifier):
    """Sets, adds and removes headers of the response."""

    def response(self, headers: Sequence[Header], request: Request) -> Sequence[Header]:
        """See Filter."""
        return self.modify(headers)


class Rewrite(Filter):
    """Replaces the host or the path of the request."""

    def __init__(self, spec: Spec, path_match: Spec) -> None:
        self._path = spec.get("path")
        self._path_match = path_match
        host = [{"name": "Host", "value": spec["hostname"]}] if spec.get("hostname") else []
        self._host = RequestHeaderModifier({"set": host}) if host else Filter()

    def request(self, request: Request, origin: Origin) -> Request | LocalResponse:
        """See Filter."""
        if (template := (self._path or {}).get("template", "")).startswith(("http://", "https://")):
            return _redirect(302, _expand(template, request.target, self._path_match))
        target = modify_path(request.target, self._path, self._path_match)
        try:  # with /static(.*) and /files/$1, the path /static../admin becomes /files/../admin
            paths.refuse_dot_segments(target.partition(b"?")[0])
        except paths.InvalidPath as err:
            return LocalResponse(400, str(err))
        return self._host.request(request._replace(target=target), origin)


class Redirect(Filter):
    """Responds with a redirect. What the filter does not specify is taken from the request.

    A client that has used a shifted port gets a shifted one. ``nodePorts`` maps a requested port to the one to name.
    """

    def __init__(self, spec: Spec, path_match: Spec) -> None:
        self._spec = spec
        self._path_match = path_match

    def request(self, request: Request, origin: Origin) -> LocalResponse:
        """See Filter."""
        spec = self._spec
        name, requested_port = split_host((value_of(request.headers, b"host") or b"").decode(errors="replace"))
        scheme = spec.get("scheme", origin.scheme.decode())
        # The requested port differs from the listener's behind a node port or a port forwarder.
        port = spec.get("port") or (DEFAULT_PORTS[scheme] if "scheme" in spec else requested_port or origin.port)
        if "hostname" not in spec and ("port" in spec or "scheme" in spec):
            if requested_port == origin.port + SHIFT and origin.port < PRIVILEGED:  # a cluster without root
                port = shift_port(port, PRIVILEGED)
            port = spec.get("nodePorts", {}).get(str(requested_port), port)
        authority = spec.get("hostname", name) + ("" if port == DEFAULT_PORTS[scheme] else f":{port}")
        location = f"{scheme}://{authority}".encode() + modify_path(request.target, spec.get("path"), self._path_match)
        return _redirect(spec.get("statusCode", 302), location)


def _redirect(status: int, location: bytes) -> LocalResponse:
    text = f"redirecting to {location.decode(errors='replace')}"
    return LocalResponse(status, text, [(b"location", location, b"location")])


def modify_path(target: bytes, modifier: Spec | None, path_match: Spec) -> bytes:
    """Apply a path modifier to the target of a request that ``path_match`` has matched. The query is kept."""
    if modifier is None:
        return target
    path, mark, query = target.partition(b"?")
    if modifier.get("type") == "ReplacePrefixMatch":
        prefix = paths.merge_slashes(path_match.get("value", "")).rstrip("/")
        if (path + b"/").startswith(encoded := _encode(f"{prefix}/")):
            rest = path[len(encoded) - 1 :]
        else:  # the client has percent-encoded characters of the prefix
            rest = _encode(paths.decode(path)[len(prefix) :])
        path = quote(modifier.get("replacePrefixMatch", "").rstrip("/"), safe=f"{UNQUOTED}%").encode() + rest
    elif modifier.get("type") == "ReplaceWithGroups":
        path, mark, query = _expand(modifier["template"], target, path_match).partition(b"?")
    else:
        path = quote(modifier.get("replaceFullPath", ""), safe=f"{UNQUOTED}%").encode()
    return (path if path.startswith(b"/") else b"/" + path) + mark + query


def _expand(template: str, target: bytes, path_match: Spec) -> bytes:
    """The request's query follows that of the template, unless the template ends with a question mark."""
    path, _, query = target.partition(b"?")
    text = paths.decode(path)
    is_pattern = path_match["type"] == "RegularExpressionPrefix"
    groups = [text, *(compile_pattern(path_match["value"], is_prefix=True).groups(text) if is_pattern else ())]

    def substitute(part: str, safe: str) -> bytes:
        values = [quote(group, safe, errors="surrogateescape") for group in groups]
        literal = quote(part, safe=f"{UNQUOTED}%?#[]")
        return GROUP.sub(lambda found: values[int(found[1])] if int(found[1]) < len(values) else "", literal).encode()

    new_path, _, new_query = template.removesuffix("?").partition("?")
    queries = (substitute(new_query, "/:@!$'()*,=~"), b"" if template.endswith("?") else query)
    joined = b"&".join(filter(None, queries))
    return substitute(new_path, UNQUOTED) + (b"?" + joined if joined else b"")


def _encode(path: str) -> bytes:
    return quote_from_bytes(path.encode(errors="surrogateescape"), safe=UNQUOTED).encode()


class Cors(Filter):
    """Responds to preflight requests, and adds the CORS headers to responses for allowed origins."""

    def __init__(self, spec: Spec) -> None:
        self._spec = spec
        self._origins = [_split_origin(origin) for origin in spec.get("allowOrigins", ())]

    def request(self, request: Request, origin: Origin) -> Request | LocalResponse:
        """See Filter."""
        return LocalResponse(200, "") if _is_preflight(request) else request

    def response(self, headers: Sequence[Header], request: Request) -> Sequence[Header]:
        """See Filter."""
        retained = [
            *(entry for entry in headers if not entry[2].startswith(b"access-control-")),
            header("vary", "Origin"),
        ]
        origin = (value_of(request.headers, b"origin") or b"").decode(errors="replace")
        if not origin or not self._allows(origin):
            return retained
        values = {"allow-origin": origin, "expose-headers": ", ".join(self._spec.get("exposeHeaders", ()))}
        if self._spec.get("allowCredentials"):
            values["allow-credentials"] = "true"
        if _is_preflight(request):
            values["allow-methods"] = self._allowed_value("allowMethods", request, b"access-control-request-method")
            values["allow-headers"] = self._allowed_value("allowHeaders", request, b"access-control-request-headers")
            values["max-age"] = str(self._spec.get("maxAge", 5))
        return [*retained, *(header(f"access-control-{name}", value) for name, value in values.items() if value)]

    def _allowed_value(self, field: str, request: Request, requested: bytes) -> str:
        """A wildcard is replaced by what the client requests, because browsers ignore it when they send credentials."""
        allowed = self._spec.get(field, ())
        if "*" in allowed:
            return (value_of(request.headers, requested) or b"").decode(errors="replace")
        return ", ".join(allowed)

    def _allows(self, origin: str) -> bool:
        if "*" in self._spec.get("allowOrigins", ()):
            return True
        scheme, name, port = _split_origin(origin)
        return any(
            (scheme, port) == (allowed_scheme, allowed_port)
            and (name.endswith(pattern[1:]) if pattern.startswith("*") else name == pattern)
            for allowed_scheme, pattern, allowed_port in self._origins
        )


def _split_origin(origin: str) -> tuple[str, str, int]:
    scheme, _, authority = origin.lower().partition("://")
    name, port = split_host(authority)
    return scheme, name, port or DEFAULT_PORTS.get(scheme, 0)


def _is_preflight(request: Request) -> bool:
    required = (b"origin", b"access-control-request-method")
    return request.method == b"OPTIONS" and all(value_of(request.headers, name) for name in required)
