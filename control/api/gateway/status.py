"""The status of GatewayClasses, Gateways and routes, as JSON."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api import meta
from knarr.control.api.gateway import fields, names
from knarr.control.api.gateway.gateways import Gateway, Listener, describe_listeners
from knarr.control.api.gateway.references import Problem
from knarr.control.api.gateway.routes import Parent, Route
from knarr.control.api.serialization.custom_objects import content_of

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

Status = dict[str, Any]
MESSAGE_MAX = 32_768


def status_of(obj: ApiObject) -> Status:
    """The stored status of a Gateway API object."""
    status = content_of(obj).get("status")
    return status if isinstance(status, dict) else {}


def class_status(obj: ApiObject, rejected: Problem | None, now: str) -> Status:
    """Return the desired status of a GatewayClass that knarr controls. ``now`` is an RFC 3339 timestamp."""
    stored = status_of(obj)
    return {
        "conditions": _merge(obj, stored, [_condition("Accepted", rejected)], now),
        "supportedFeatures": [{"name": name} for name in sorted(fields.FEATURES)],
    }


def gateway_status(
    gateway: Gateway, routes: Sequence[Route], addresses: Sequence[str], no_service: str, now: str
) -> Status:
    """The desired status of a Gateway.

    ``addresses`` are those of its Service. ``no_service`` is the reason why the Service could not be written, if any.
    """
    stored = status_of(gateway.obj)
    accepted = _condition("Accepted", gateway.rejected)
    if not gateway.rejected and any(listener.rejected for listener in gateway.listeners):
        accepted |= {"reason": "ListenersNotValid", "message": describe_listeners(gateway.listeners)}
    not_programmed = _check_programmed(gateway, addresses, no_service)
    listeners = {listener.get("name"): listener for listener in stored.get("listeners", ())}
    status = {
        "conditions": _merge(gateway.obj, stored, [accepted, _condition("Programmed", not_programmed)], now),
        "listeners": [
            {
                "name": listener.name,
                "supportedKinds": [{"group": names.GROUP, "kind": kind} for kind in listener.kinds],
                "attachedRoutes": sum(not route.invalid and route.is_attached_to(listener) for route in routes),
                "conditions": _merge(
                    gateway.obj, listeners.get(listener.name, {}), _listener_conditions(listener, not_programmed), now
                ),
            }
            for listener in gateway.listeners
        ],
    }
    if addresses:
        status["addresses"] = [{"type": "IPAddress", "value": address} for address in addresses]
    return status


def route_status(route: Route, now: str) -> Status:
    """The desired status of a route. It keeps the entries of other controllers, and the order of all entries."""
    stored = status_of(route.obj)
    pending = list(route.parents)
    entries = []
    for entry in stored.get("parents", ()):
        if entry.get("controllerName") != names.CONTROLLER:
            entries.append(entry)
        elif parent := next((parent for parent in pending if parent.ref == entry.get("parentRef")), None):
            pending = [other for other in pending if other is not parent]
            entries.append(_parent_status(route, parent, entry, now))
    entries += [_parent_status(route, parent, {}, now) for parent in pending]
    return {**stored, "parents": entries} if entries or "parents" in stored else stored


def _parent_status(route: Route, parent: Parent, stored: Status, now: str) -> Status:
    problems = [backend.problem for rule in route.rules for backend in rule.backends if backend.problem]
    messages = "; ".join(dict.fromkeys(problem.message for problem in problems))
    conditions = [
        _condition("Accepted", parent.rejected or route.invalid),
        _condition("ResolvedRefs", Problem(problems[0].reason, messages) if problems else None),
    ]
    return {
        "parentRef": parent.ref,
        "controllerName": names.CONTROLLER,
        "conditions": _merge(route.obj, stored, conditions, now),
    }


def _check_programmed(gateway: Gateway, addresses: Sequence[str], no_service: str) -> Problem | None:
    requested = gateway.requested_addresses
    service = f"Service {meta.split_key(gateway.service_key)[1]}"
    if gateway.rejected:
        return Problem("Invalid", gateway.rejected.message)
    if len(requested) > 1:
        return Problem("AddressNotUsable", "a Gateway can have only one address")
    if no_service:
        return Problem("NoResources", f"cannot write {service}: {no_service}")
    if requested and requested != addresses:
        return Problem("AddressNotUsable", f"{requested[0]} is not assigned to {service}; see its events")
    if not addresses:
        return Problem("AddressNotAssigned", f"{service} has no address yet; see its events")
    if all(listener.problem for listener in gateway.listeners):
        return Problem("Invalid", describe_listeners(gateway.listeners))
    return None


def _listener_conditions(listener: Listener, gateway_problem: Problem | None) -> list[Status]:
    not_programmed = Problem("Pending", gateway_problem.message) if gateway_problem else None
    if listener.problem:
        not_programmed = Problem("Invalid", listener.problem.message)
    conflicted = {"type": "Conflicted", "status": "False", "reason": "NoConflicts", "message": ""}
    if listener.conflict:
        conflicted |= {"status": "True", **listener.conflict._asdict()}
    return [
        _condition("Accepted", listener.rejected),
        conflicted,
        _condition("ResolvedRefs", listener.invalid_certificate or listener.invalid_kinds),
        _condition("Programmed", not_programmed),
    ]


def _condition(type_: str, problem: Problem | None) -> Status:
    reason, message = problem or (type_, "")
    return {"type": type_, "status": str(problem is None), "reason": reason, "message": message[:MESSAGE_MAX]}


def _merge(obj: ApiObject, stored: Mapping[str, Any], conditions: Iterable[Status], now: str) -> list[Status]:
    """Add the generation and the transition time to ``conditions``, and keep stored conditions of other types."""
    merged = {condition.get("type"): condition for condition in stored.get("conditions", ())}
    for condition in conditions:
        old = merged.get(condition["type"], {})
        is_unchanged = old.get("status") == condition["status"]
        merged[condition["type"]] = {
            **condition,
            "observedGeneration": obj.metadata.generation,
            "lastTransitionTime": old.get("lastTransitionTime", now) if is_unchanged else now,
        }
    return list(merged.values())
