"""Implements the filters of HTTP routes: header modifiers, redirects, rewrites and CORS.

Filters are configured like the Gateway API's ``HTTPRouteFilter``. An extra path modifier, ``ReplaceWithGroups``,
supports ingress-nginx's rewrites. It replaces the path with a template, in which ``$1`` is the first capture group of
the route's regular expression. As in nginx, the template may include a query, or be a URL to redirect to.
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
    """The scheme and port of the listener that received a request."""

    @property
    def scheme(self) -> bytes:
        """``http`` or ``https``."""

    @property
    def port(self) -> int:
        """The port of the Gateway's listener."""


class Filter:
    """The base class of HTTP route filters. By default it changes neither the request nor the response."""

    def request(self, request: Request, origin: Origin) -> Request | LocalResponse:
        """Return the request to forward to the backend, or a response to send to the client instead."""
        return request

    def response(self, headers: Sequence[Header], request: Request) -> Sequence[Header]:
        """Return the response headers to send to the client. ``request`` is the original, unfiltered request."""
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
        """Return the request with its headers modified."""
        return request._replace(headers=RequestHeaders.of(self.modify(request.headers)))


class ResponseHeaderModifier(_HeaderModifier):
    """Sets, adds and removes headers of the response."""

    def response(self, headers: Sequence[Header], request: Request) -> Sequence[Header]:
        """Return the modified response headers."""
        return self.modify(headers)


class Rewrite(Filter):
    """Replaces the host or the path of the request."""

    def __init__(self, spec: Spec, path_match: Spec) -> None:
        self._path = spec.get("path")
        self._path_match = path_match
        host = [{"name": "Host", "value": spec["hostname"]}] if spec.get("hostname") else []
        self._host = RequestHeaderModifier({"set": host}) if host else Filter()

    def request(self, request: Request, origin: Origin) -> Request | LocalResponse:
        """Return the rewritten request, or a redirect if the rewrite target is a full URL."""
        if (template := (self._path or {}).get("template", "")).startswith(("http://", "https://")):
            return _redirect(302, _expand(template, request.target, self._path_match))
        target = modify_path(request.target, self._path, self._path_match)
        try:  # with /static(.*) and /files/$1, the path /static../admin becomes /files/../admin
            paths.refuse_dot_segments(target.partition(b"?")[0])
        except paths.InvalidPath as err:
            return LocalResponse(400, str(err))
        return self._host.request(request._replace(target=target), origin)


class Redirect(Filter):
    """Responds with a redirect. Parts of the URL that the filter does not set are copied from the request.

    The port is adjusted so that the client can reach it. For example, a rootless cluster redirects from port 20080 to
    20443. For node ports, ``nodePorts`` in the spec maps the request's port to the redirect's port.
    """

    def __init__(self, spec: Spec, path_match: Spec) -> None:
        self._spec = spec
        self._path_match = path_match

    def request(self, request: Request, origin: Origin) -> LocalResponse:
        """Build the redirect response for a request."""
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
    """Rewrite the path of a request URL as ``modifier`` specifies, keeping the query string.

    ``path_match`` is the route's path rule, which supplies the prefix or the capture groups.
    """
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
    """Replace ``$1``, ``$2`` and so on in a rewrite template with the groups captured from the request path.

    As in nginx, the request's query string is appended unless the template ends with a question mark.
    """
    path, _, query = target.partition(b"?")
    text = paths.decode(path)
    has_groups = path_match["type"] == "RegularExpressionPrefix" and "(" in path_match["value"]
    groups = [text, *(compile_pattern(path_match["value"], is_prefix=True).groups(text) if has_groups else ())]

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
        """Respond to a CORS preflight request directly, and let other requests through."""
        return LocalResponse(200, "") if _is_preflight(request) else request

    def response(self, headers: Sequence[Header], request: Request) -> Sequence[Header]:
        """Replace the backend's CORS headers with the configured ones."""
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
        """Return the value for the CORS header that lists the allowed methods or headers.

        Instead of ``*``, echo what the client requested, because browsers ignore the wildcard when they send
        credentials.
        """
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
