"""Finds Ingress paths and route rules that get no requests because another rule takes precedence.

The precedence is the same as in the proxy. User-supplied regular expressions are never run, because they could take
very long. This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from knarr.control.api import meta
from knarr.control.api.gateway.gateways import resolve_gateways
from knarr.control.api.gateway.precedence import RouteMatch, host_pattern, ordered_matches
from knarr.control.api.gateway.routes import Parent, Route, attach_routes
from knarr.control.api.meta import ApiObject
from knarr.control.api.networking.hostnames import most_specific
from knarr.control.api.networking.precedence import ONLY_ROOT, IngressPath, hosts_of, paths_by_host, served_ingresses
from knarr.control.api.networking.route_patterns import EXPRESSION
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import kind_name, namespace_flag, object_arg
from knarr.protos.k8s.networking_v1_pb2 import Ingress

CHECK = "route precedence"
MATCHES_ALL = re.compile(r"\^?(/\??)?(\.\*|\(\.\*\))\$?")
"""Recognizes common regular expressions that match every path, such as ``/.*``."""

Match = Mapping[str, Any]


def covers(first: Match, second: Match) -> bool | None:
    """Return whether ``first`` matches every request that ``second`` matches.

    Return None if this cannot be determined because of a regular expression.
    """
    if first.get("method") not in (None, second.get("method")):
        return False
    if any(item not in second.get(field, ()) for field in ("headers", "queryParams") for item in first.get(field, ())):
        return False
    path = first["path"]
    other = second["path"]
    if path == other:
        return True
    if path["type"] == "RegularExpressionPrefix" and not EXPRESSION.search(path["value"] + other["value"]):
        return bool(other["value"].lower().startswith(path["value"].lower()))
    if path["type"].startswith("RegularExpression"):
        return True if MATCHES_ALL.fullmatch(path["value"]) else None
    if path["type"] == "Exact":
        return False
    prefix = path["value"].rstrip("/")
    if other["type"].startswith("RegularExpression"):
        return not prefix or None
    return f"{other['value']}/".startswith(f"{prefix}/")


def _issue(obj: ApiObject, requests: str, winner: ApiObject) -> Issue:
    if winner is obj:
        step = f"ctl edit {object_arg(obj)}{namespace_flag(obj)}", "remove one of the two rules, or change its path"
        return Issue(f"has a rule for {requests} that gets no requests: another of its rules takes precedence", [step])
    name = winner.metadata.name if winner.metadata.namespace == obj.metadata.namespace else meta.key(winner)
    steps = [
        (f"ctl edit {object_arg(obj)}{namespace_flag(obj)}", "use another hostname or path"),
        (f"ctl delete {object_arg(winner)}{namespace_flag(winner)}", "or delete the other one, if it is obsolete"),
    ]
    return Issue(
        f"gets no requests for {requests}: {kind_name(winner)} {name} matches them and takes precedence", steps
    )


def _only_root(obj: ApiObject, hostname: str, fix: str) -> Issue:
    step = f"ctl edit {object_arg(obj)}{namespace_flag(obj)}", f"use {fix} to serve all paths"
    return Issue(f"the only path of {hostname or 'its hosts'} is / itself, because the match is exact", [step])


def _record(checks: Checklist, plural: str, results: Iterable[bool | None], cluster: ClusterView) -> None:
    checks.checked.append(CHECK)
    if None in results:
        checks.skip("precedence of regular expressions", "they are not evaluated")
    if cluster.visible(plural) is None:
        checks.skip("precedence in other namespaces", f"you may not list their {plural.partition('.')[0]}")


# -- Ingresses -------------------------------------------------------------------------------------------------------


def visible_ingresses(cluster: ClusterView, namespace: str) -> list[Ingress]:
    """Return the Ingresses that knarr serves and the user may list, oldest first."""
    classes = {item.metadata.name: item for item in cluster.visible("ingressclasses") or ()}
    return served_ingresses(cluster.nearby("ingresses", namespace), classes)


def _paths_by_hostname(cluster: ClusterView, namespace: str) -> dict[str, list[IngressPath]]:
    return paths_by_host(cluster.cached(visible_ingresses, namespace))


def check_ingress(checks: Checklist, ingress: Ingress, cluster: ClusterView) -> None:
    """Check that no path of an Ingress is completely hidden by a path with higher precedence."""
    namespace = ingress.metadata.namespace
    key = meta.key(ingress)
    results = set[bool | None]()
    groups = cluster.cached(_paths_by_hostname, namespace)
    for host in hosts_of(ingress):
        paths = groups.get(host, [])
        matches = [path.match for path in paths if path.backend is not None]
        if matches and all(match == ONLY_ROOT for match in matches):
            checks.warnings.append(_only_root(ingress, paths[0].hostname, "pathType: Prefix"))
        for index, path in enumerate(paths):
            if meta.key(path.ingress) != key or path.is_default:
                continue
            for earlier in paths[:index]:
                results.add(result := covers({"path": earlier.match}, {"path": path.match}))
                if result and earlier.backend is None:
                    checks.issues.append(_hidden_root(ingress, host))
                elif result and (earlier.ingress is not path.ingress or earlier.backend != path.backend):
                    checks.issues.append(
                        _issue(path.ingress, f"{path.hostname or '*'}{path.match['value']}", earlier.ingress)
                    )
                if result:
                    break
    if ingress.spec.HasField("defaultBackend"):
        _check_default_backend(checks, ingress, groups)
    _record(checks, "ingresses", results, cluster)


def _hidden_root(ingress: Ingress, host: str) -> Issue:
    step = f"ctl edit {object_arg(ingress)}{namespace_flag(ingress)}", "use pathType: Prefix, or the expression /$"
    cause = "as in ingress-nginx, the exact path / does not work on a host with rewrites or regular expressions"
    return Issue(f"gets no requests for {host or '*'}/: {cause}", [step])


def _check_default_backend(checks: Checklist, ingress: Ingress, groups: Mapping[str, Sequence[IngressPath]]) -> None:
    """Check that the default backend of an Ingress is used for at least one of its hosts."""
    paths = [path for host in hosts_of(ingress) for path in groups.get(host, ())]
    owners = [path.ingress for path in paths if path.is_default and (path.hostname or path.backend is not None)]
    if owners and meta.key(ingress) not in map(meta.key, owners):
        checks.issues.append(_issue(ingress, "its default backend", owners[0]))
    elif paths and not owners:
        step = f"ctl edit {object_arg(ingress)}{namespace_flag(ingress)}", "replace it with a rule for the path /"
        text = "its default backend is ignored, as in ingress-nginx, because its rules have no host"
        checks.warnings.append(Issue(text, [step]))


# -- routes ----------------------------------------------------------------------------------------------------------


class _VisibleCluster:
    """Adapts a ClusterView to the interface that the Gateway API resolution code expects."""

    def __init__(self, cluster: ClusterView, namespace: str) -> None:
        self._cluster = cluster
        self._namespace = namespace

    def list(self, resource: str) -> Iterable[Any]:
        return self._cluster.nearby(resource, self._namespace)

    def get(self, resource: str, key: str) -> Any | None:
        return self._cluster.peek(resource, key)


def _attached_routes(cluster: ClusterView, namespace: str) -> list[Route]:
    visible = _VisibleCluster(cluster, namespace)
    return attach_routes(visible, resolve_gateways(visible))


def check_route(checks: Checklist, obj: ApiObject, resource: str, cluster: ClusterView) -> None:
    """Check that each match of a route gets some requests, on at least one of its listeners."""
    routes = cluster.cached(_attached_routes, obj.metadata.namespace)
    route = next((item for item in routes if item.kind == kind_name(obj) and meta.key(item.obj) == meta.key(obj)), None)
    if route is None or not any(parent.listeners for parent in route.parents):
        checks.skip(CHECK, "it is not attached to a Gateway of knarr that you may list")
        return
    outcomes = dict[tuple[int, str, str], list[Issue | None]]()
    results = set[bool | None]()
    for parent in route.parents:
        for listener in parent.listeners:
            entries = ordered_matches(listener, routes)
            for hostname in {entry.hostname for entry in entries if entry.route is route}:
                if all(entry.match["path"] == ONLY_ROOT for entry in entries if entry.hostname in (hostname, "")):
                    checks.warnings.append(_only_root(obj, hostname, "type: PathPrefix"))
            for index, entry in enumerate(entries):
                if entry.route is route:
                    issue = _other_listener(entry, listener, parent) or _earlier_match(entry, entries[:index], results)
                    outcomes.setdefault((id(entry.rule), entry.hostname, str(entry.match)), []).append(issue)
    checks.issues += [issues[0] for issues in outcomes.values() if issues[0] is not None and all(issues)]
    _record(checks, resource, results, cluster)


def _describe(entry: RouteMatch) -> str:
    return f"{entry.hostname.replace('**', '*') or '*'}{entry.match['path']['value']}"


def _earlier_match(entry: RouteMatch, earlier: Sequence[RouteMatch], results: set[bool | None]) -> Issue | None:
    for other in (other for other in earlier if other.hostname == entry.hostname and other.rule is not entry.rule):
        results.add(result := covers(other.match, entry.match))
        if result:
            return _issue(entry.route.obj, _describe(entry), other.route.obj)
    return None


def _other_listener(entry: RouteMatch, listener: Any, parent: Parent) -> Issue | None:
    """Return an issue if a listener with a more specific hostname receives a route's requests instead."""
    listeners = {host_pattern(item.hostname): item for item in parent.gateway.listeners if item.port == listener.port}
    chosen = most_specific(listeners, entry.hostname) if entry.hostname and "*" not in entry.hostname else listener
    if chosen is None or chosen is listener or entry.route.is_attached_to(chosen):
        return None
    obj = entry.route.obj
    step = f"ctl edit {object_arg(obj)}{namespace_flag(obj)}", f"attach it to the listener {chosen.name}"
    return Issue(
        f"gets no requests for {_describe(entry)}: they go to the more specific listener {chosen.name}", [step]
    )
