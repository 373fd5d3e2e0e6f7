"""Read Gateway API objects for ``ctl why``, ``tree`` and ``url``.

Whether an object works is taken from its status conditions and never recomputed. So the result needs no further
permissions, and holds for the GatewayClasses of any controller.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from knarr.control.api import meta
from knarr.control.api.gateway import fields, names
from knarr.control.api.gateway.references import Reference, intersect
from knarr.control.api.gateway.status import status_of
from knarr.control.api.kinds import type_name
from knarr.control.api.meta import ApiObject

RESOURCES = {"GatewayClass": names.CLASSES, "Gateway": names.GATEWAYS, **names.ROUTES}
"""Maps each Gateway API kind that ``ctl why`` can explain to its resource name."""
SPECS = {"GatewayClass": fields.GATEWAY_CLASS, "Gateway": fields.GATEWAY, **fields.ROUTE}
UNHEALTHY_IF_TRUE = ("Conflicted", "PartiallyInvalid")

Json = Mapping[str, Any]


def gateway_kind(obj: ApiObject) -> str:
    """Return the kind of a supported Gateway API object, or "" for any other object."""
    version, kind = type_name(obj) or ("", "")
    return kind if version.startswith(f"{names.GROUP}/") and kind in RESOURCES else ""


def spec_of(obj: ApiObject) -> Json:
    """The known fields of an object's spec, each with its expected type."""
    return fields.read_spec(obj, SPECS[gateway_kind(obj)])[0]


def _entries(parent: object, name: str) -> list[Json]:
    """Return the dicts in a list field, ignoring malformed data. A CRD without a schema allows any JSON."""
    value = parent.get(name) if isinstance(parent, dict) else None
    return [entry for entry in value if isinstance(entry, dict)] if isinstance(value, list) else []


class Status:
    """The status conditions of a Gateway API object, of a listener, or of a route's parent reference."""

    def __init__(self, obj: ApiObject, entry: Json) -> None:
        self.entry = entry
        self._generation = obj.metadata.generation
        known = (item for item in _entries(entry, "conditions") if item.get("status") in ("True", "False"))
        self._conditions = {str(condition.get("type")): condition for condition in known}

    @property
    def is_reported(self) -> bool:
        """Whether a controller has set any condition to True or False."""
        return bool(self._conditions)

    @property
    def outdated(self) -> str:
        """A message if the status describes an older generation of the spec, or else an empty string."""
        observed = [item.get("observedGeneration") for item in self._conditions.values()]
        newest = max((number for number in observed if isinstance(number, int)), default=self._generation)
        if newest >= self._generation:
            return ""
        return f"its status is for generation {newest}, but its spec is at generation {self._generation}"

    def is_true(self, type_: str) -> bool:
        """Whether a condition is reported as True."""
        return self._conditions.get(type_, {}).get("status") == "True"

    def reason(self, type_: str) -> str:
        """The machine-readable reason of a condition."""
        return str(self._conditions.get(type_, {}).get("reason", ""))

    def failure(self, *types: str) -> str:
        """Return the message of the first given condition that reports a problem, or "" if there is no problem."""
        for type_ in types:
            condition = self._conditions.get(type_)
            if condition is not None and self.is_true(type_) == (type_ in UNHEALTHY_IF_TRUE):
                text = condition.get("message") or condition.get("reason") or f"{type_} is {condition['status']}"
                return " ".join(str(text).split()).removesuffix(".")
        return ""


def own_status(obj: ApiObject) -> Status:
    """The status of a GatewayClass or a Gateway."""
    return Status(obj, status_of(obj))


# -- Gateways --------------------------------------------------------------------------------------------------------


class Listener(NamedTuple):
    """A listener of a Gateway."""

    name: str
    protocol: str
    port: int
    hostname: str
    certificates: list[Reference]
    status: Status

    @property
    def failure(self) -> str:
        """The reason why the listener is not working, or "" if no condition reports a problem."""
        return self.status.failure("Conflicted", "Accepted", "ResolvedRefs", "Programmed")

    def __str__(self) -> str:
        details = (self.protocol, f"port {self.port}", self.hostname)
        return f"{self.name} ({', '.join(filter(None, details))})"


def listeners_of(gateway: ApiObject) -> list[Listener]:
    """The listeners in a Gateway's spec."""
    statuses = {str(entry.get("name")): entry for entry in _entries(status_of(gateway), "listeners")}
    return [
        Listener(
            name=spec.get("name", ""),
            protocol=spec.get("protocol", ""),
            port=spec.get("port", 0),
            hostname=spec.get("hostname", ""),
            certificates=[
                Reference.parse(ref, gateway.metadata.namespace, "Secret")
                for ref in spec.get("tls", {}).get("certificateRefs", ())
            ],
            status=Status(gateway, statuses.get(spec.get("name", ""), {})),
        )
        for spec in spec_of(gateway).get("listeners", ())
    ]


def addresses_of(gateway: ApiObject) -> list[str]:
    """The IP addresses and hostnames in a Gateway's status."""
    return [str(entry["value"]) for entry in _entries(status_of(gateway), "addresses") if entry.get("value")]


def service_key(gateway: ApiObject) -> str:
    """Return the ``namespace/name`` of the Service that knarr creates for a Gateway."""
    return f"{gateway.metadata.namespace}/{names.service_name(gateway.metadata.name)}"


# -- routes ----------------------------------------------------------------------------------------------------------


class Parent(NamedTuple):
    """A parentRef of a route. ``pointer`` is its JSON pointer."""

    target: Reference
    section: str | None
    port: int | None
    pointer: str
    status: Status

    @property
    def is_gateway(self) -> bool:
        """Whether the parent is a Gateway, and not a ListenerSet or the Service of a mesh."""
        return self.target.full_kind == f"Gateway.{names.GROUP}"


def parents_of(route: ApiObject) -> list[Parent]:
    """The parentRefs of a route, each with the status that its controller has reported."""

    def identify(ref: Json) -> tuple[Reference, str | None, int | None]:
        target = Reference.parse(ref, route.metadata.namespace, "Gateway", names.GROUP)
        return target, ref.get("sectionName"), ref.get("port")

    entries = [entry for entry in _entries(status_of(route), "parents") if isinstance(entry.get("parentRef"), dict)]
    parents = []
    for index, ref in enumerate(spec_of(route).get("parentRefs", ())):
        statuses = [Status(route, entry) for entry in entries if identify(entry["parentRef"]) == identify(ref)]
        status = min(statuses, key=lambda status: bool(status.outdated), default=Status(route, {}))
        parents.append(Parent(*identify(ref), f"/spec/parentRefs/{index}", status))
    return parents


def hostnames_on(route: ApiObject, listener: Listener) -> list[str]:
    """The hostnames that both a route and a listener match. "" matches all hostnames."""
    hostnames = [name for name in spec_of(route).get("hostnames") or [""] if intersect(listener.hostname, name)]
    return [max(name, listener.hostname, key=lambda name: len(name.lstrip("*"))) for name in hostnames]


def candidate_listeners(route: ApiObject, parent: Parent, gateway: ApiObject) -> list[Listener]:
    """Return the Gateway listeners that a route may be attached to through a parentRef.

    The result may include extra listeners, because namespace selectors are not evaluated.
    """
    specs = spec_of(gateway).get("listeners", ())
    is_local = route.metadata.namespace == gateway.metadata.namespace
    candidates = []
    for spec, listener in zip(specs, listeners_of(gateway), strict=True):
        allowed = spec.get("allowedRoutes", {})
        kinds = [entry.get("kind") for entry in allowed.get("kinds", ())]
        if (
            parent.section in (None, listener.name)
            and parent.port in (None, listener.port)
            and listener.protocol in ("HTTP", "HTTPS")
            and (not kinds or gateway_kind(route) in kinds)
            and (is_local or allowed.get("namespaces", {}).get("from", "Same") != "Same")
            and listener.status.entry.get("attachedRoutes") != 0
            and hostnames_on(route, listener)
        ):
            candidates.append(listener)
    return candidates


class Backend(NamedTuple):
    """A route's backendRef. ``share`` is the fraction of the rule's requests that the backend receives."""

    target: Reference
    port: int
    share: float
    pointer: str


class Rule(NamedTuple):
    """A rule of a route. ``has_filters`` includes the filters that knarr does not support."""

    matches: list[Json]
    backends: list[Backend]
    redirects: bool
    has_filters: bool


def rules_of(route: ApiObject) -> Iterator[Rule]:
    """The rules of a route."""
    for index, rule in enumerate(spec_of(route).get("rules", ())):
        refs = rule.get("backendRefs", ())
        weights = [max(ref.get("weight", 1), 0) for ref in refs]
        backends = [
            Backend(
                Reference.parse(ref, route.metadata.namespace, "Service"),
                ref.get("port", 0),
                weights[position] / (sum(weights) or 1),
                f"/spec/rules/{index}/backendRefs/{position}",
            )
            for position, ref in enumerate(refs)
        ]
        redirects = any("requestRedirect" in filter_ for filter_ in rule.get("filters", ()))
        yield Rule(rule.get("matches") or [{}], backends, redirects, bool(rule.get("filters")))


def describe_requests(route: ApiObject, rule: Rule, backend: Backend | None = None) -> str:
    """Describe the requests that a rule matches or a backend receives, such as "10% of shop.example/cart"."""
    hostnames = spec_of(route).get("hostnames") or ["*"]
    host = hostnames[0] if len(hostnames) == 1 else f"{{{','.join(hostnames)}}}"
    text = " or ".join(_describe_match(host, match) for match in rule.matches)
    return text if backend is None or backend.share == 1 else f"{round(100 * backend.share, 2):g}% of {text}"


def _describe_match(host: str, match: Json) -> str:
    method = match.get("method", "")
    path = match.get("path", {}).get("value", "/")
    if isinstance(method, dict):  # of a GRPCRoute
        path = f"/{method.get('service', '*')}/{method.get('method', '*')}"
        method = ""
    conditions = [f"{item.get('name')}: {item.get('value')}" for item in match.get("headers", ())]
    conditions += [f"?{item.get('name')}={item.get('value')}" for item in match.get("queryParams", ())]
    return f"{method} {host}{path}".lstrip() + (f" [{', '.join(conditions)}]" if conditions else "")


def name_from(obj: ApiObject, target: Reference) -> str:
    """Format a reference as "Kind name", adding the namespace if it differs from the namespace of ``obj``."""
    return f"{target.kind} {target.name if target.namespace == obj.metadata.namespace else target.key}"


def is_parent(gateway: ApiObject, parent: Parent) -> bool:
    """Return whether a parentRef refers to the given Gateway."""
    return parent.is_gateway and parent.target.key == meta.key(gateway)
