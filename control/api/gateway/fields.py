"""The supported fields of the Gateway API. An object that sets any other field is not accepted.

A table maps a field to its type, to a tuple of its supported values, to a nested table, or to a list of one of these.
``dict`` stands for a map of strings.
"""

from typing import Any

from knarr.control.api.serialization.custom_objects import content_of

Fields = dict[str, Any]

FEATURES = (
    *("Gateway", "GatewayAddressEmpty", "GatewayHTTPListenerIsolation"),
    *("GatewayHTTPSListenerDetectMisdirectedRequests", "GatewayInfrastructurePropagation"),
    *("GatewayPort8080", "GatewayStaticAddresses", "GRPCRoute", "GRPCRouteNamedRouteRule", "ReferenceGrant"),
    *("HTTPRoute", "HTTPRoute303RedirectStatusCode", "HTTPRoute307RedirectStatusCode"),
    *("HTTPRoute308RedirectStatusCode", "HTTPRouteBackendProtocolH2C", "HTTPRouteBackendProtocolWebSocket"),
    *("HTTPRouteBackendRequestHeaderModification", "HTTPRouteBackendTimeout", "HTTPRouteCORS"),
    *("HTTPRouteDestinationPortMatching", "HTTPRouteHostRewrite", "HTTPRouteMethodMatching"),
    *("HTTPRouteNamedRouteRule", "HTTPRouteParentRefPort", "HTTPRoutePathRedirect", "HTTPRoutePathRewrite"),
    *("HTTPRoutePortRedirect", "HTTPRouteQueryParamMatching", "HTTPRouteRequestTimeout"),
    *("HTTPRouteResponseHeaderModification", "HTTPRouteSchemeRedirect"),
)
"""The features that knarr lists in a GatewayClass's ``status.supportedFeatures``."""

_REFERENCE = {"group": str, "kind": str, "namespace": str, "name": str}
_SELECTOR = {"matchLabels": dict, "matchExpressions": [{"key": str, "operator": str, "values": [str]}]}

GATEWAY_CLASS: Fields = {"controllerName": str, "description": str}

GATEWAY: Fields = {
    "gatewayClassName": str,
    "addresses": [{"type": str, "value": str}],
    "allowedListeners": {"namespaces": {"from": ("None",)}},
    "infrastructure": {"labels": dict, "annotations": dict},
    "listeners": [
        {
            "name": str,
            "hostname": str,
            "port": int,
            "protocol": str,
            "tls": {"mode": str, "certificateRefs": [_REFERENCE], "options": dict},
            "allowedRoutes": {
                "kinds": [{"group": str, "kind": str}],
                "namespaces": {"from": ("All", "Same", "Selector"), "selector": _SELECTOR},
            },
        }
    ],
}

GRANT: Fields = {"from": [_REFERENCE], "to": [_REFERENCE]}
POLICY: Fields = {"targetRefs": [{**_REFERENCE, "sectionName": str}]}

_MATCH_TYPES = ("Exact", "RegularExpression")
_VALUE_MATCH = {"type": _MATCH_TYPES, "name": str, "value": str}
_HEADER_MODIFIER = {"set": [{"name": str, "value": str}], "add": [{"name": str, "value": str}], "remove": [str]}
_PATH_MODIFIER = {"type": ("ReplaceFullPath", "ReplacePrefixMatch"), "replaceFullPath": str, "replacePrefixMatch": str}

_GRPC_FILTER = {
    "type": ("RequestHeaderModifier", "ResponseHeaderModifier"),
    "requestHeaderModifier": _HEADER_MODIFIER,
    "responseHeaderModifier": _HEADER_MODIFIER,
}
_HTTP_FILTER = {
    **_GRPC_FILTER,
    "type": (*_GRPC_FILTER["type"], "RequestRedirect", "URLRewrite", "CORS"),
    "requestRedirect": {
        "scheme": ("http", "https"),
        "hostname": str,
        "port": int,
        "path": _PATH_MODIFIER,
        "statusCode": (301, 302, 303, 307, 308),
    },
    "urlRewrite": {"hostname": str, "path": _PATH_MODIFIER},
    "cors": {
        **{name: [str] for name in ("allowOrigins", "allowMethods", "allowHeaders", "exposeHeaders")},
        "allowCredentials": bool,
        "maxAge": int,
    },
}


def _route(match: Fields, filter_: Fields, **more: Any) -> Fields:
    backend = {**_REFERENCE, "port": int, "weight": int, "filters": [filter_]}
    return {
        "parentRefs": [{**_REFERENCE, "sectionName": str, "port": int}],
        "hostnames": [str],
        "rules": [{"name": str, "matches": [match], "filters": [filter_], "backendRefs": [backend], **more}],
    }


_HTTP_MATCH = {
    "path": {"type": (*_MATCH_TYPES, "PathPrefix"), "value": str},
    "method": str,
    "headers": [_VALUE_MATCH],
    "queryParams": [_VALUE_MATCH],
}
_GRPC_MATCH = {"method": {"type": _MATCH_TYPES, "service": str, "method": str}, "headers": [_VALUE_MATCH]}

ROUTE: dict[str, Fields] = {
    "HTTPRoute": _route(_HTTP_MATCH, _HTTP_FILTER, timeouts={"request": str, "backendRequest": str}),
    "GRPCRoute": _route(_GRPC_MATCH, _GRPC_FILTER),
}


def read_spec(obj: Any, supported: Fields) -> tuple[dict[str, Any], list[str]]:
    """Return the supported part of a custom object's spec, and a description of each field that was left out.

    Every value in the result has its expected type, whatever schema the installed CRD has.
    """
    unsupported: list[str] = []
    spec = _prune(content_of(obj).get("spec", {}), supported, "spec", unsupported)
    return spec or {}, unsupported


def _prune(value: Any, expected: Any, path: str, unsupported: list[str]) -> Any:
    if isinstance(expected, dict) and isinstance(value, dict):
        fields = {name: _prune(item, expected.get(name), f"{path}.{name}", unsupported) for name, item in value.items()}
        return {name: item for name, item in fields.items() if item is not None}
    if isinstance(expected, list) and isinstance(value, list):
        items = [_prune(item, expected[0], f"{path}[{index}]", unsupported) for index, item in enumerate(value)]
        return [item for item in items if item is not None]
    if isinstance(expected, tuple):
        if value in expected:
            return value
    elif type(value) is expected and (expected is not dict or all(isinstance(item, str) for item in value.values())):
        return value
    unsupported.append(path if expected is None else f"{path}: {value}")
    return None
