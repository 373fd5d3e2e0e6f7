"""Finds the route for an HTTP request. ``plan.py`` describes the routing table's format.

Each listening port has a router. The request's Host header selects one of the router's virtual hosts. Within that host,
routes with a more specific hostname are tried first, and ties follow the order of the table.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any
from urllib.parse import parse_qsl

from knarr.control.api.networking import hostnames
from knarr.control.api.networking.route_patterns import EXPRESSION
from knarr.network import ranges
from knarr.proxy.ingress import paths
from knarr.proxy.ingress.access import Access
from knarr.proxy.ingress.filters import Filter, make_filter
from knarr.proxy.ingress.messages import Request
from knarr.proxy.ingress.patterns import compile_pattern

HOSTS_MAX = 1024
"""The number of Host headers whose routes are cached."""

Test = Callable[[str], object]


@dataclass(slots=True)
class Destination:
    """One weighted backend of a route, with its filters.

    If ``target`` is empty, requests get a 500 error unless a filter responds to them.
    """

    target: str
    weight: int
    filters: Sequence[Filter]
    credit: int = 0


class Route:
    """A routing rule: the conditions that a request must match, and the backends that receive it."""

    def __init__(self, entry: Mapping[str, Any], access: Access | None = None) -> None:
        match = entry.get("match", {})
        self.access = access
        self.stops_search: bool = entry.get("stop", False)
        self.private: Mapping[str, Any] | None = entry.get("private")
        self.timeout_s: float = entry.get("timeout_s", 0)
        self.matches_path = _path_test(match.get("path"))
        self._method: bytes = match.get("method", "").encode()
        self._headers = _value_tests(match.get("headers", ()), str.lower)
        self._query = _value_tests(match.get("queryParams", ()), str)
        self.has_conditions = bool(self._method or self._headers or self._query)
        """Whether the route depends on more than the host and the path."""
        self._destinations = [
            Destination(
                backend["target"],
                backend.get("weight", 1),
                [make_filter(spec, match.get("path", {})) for spec in backend.get("filters", ())],
            )
            for backend in entry.get("backends", ())
        ]

    def is_closed_to(self, client: str) -> bool:
        """Return whether this is a local-only route that network policies deny to the IPv4 address ``client``."""
        return self.private is not None and ranges.contains(self.private["closed_to"], ranges.number(client))

    def matches_conditions(self, request: Request) -> bool:
        """Whether the method, the headers and the query of a request match."""
        if self._method and request.method != self._method:
            return False
        for name, test in self._headers.items():
            key = name.encode()
            values = [value for _, value, lower in request.headers if lower == key]
            if not values or not test(b",".join(values).decode(errors="replace")):
                return False
        if not self._query:
            return True
        pairs = parse_qsl(request.target.partition(b"?")[2].decode(errors="replace"), keep_blank_values=True)
        query = dict(reversed(pairs))  # the first value of a repeated parameter counts
        return all(name in query and test(query[name]) for name, test in self._query.items())

    def pick(self) -> Destination:
        """Choose a backend by smooth weighted round-robin, which follows the weights even over a few requests."""
        if len(self._destinations) == 1:
            return self._destinations[0]
        for destination in self._destinations:
            destination.credit += destination.weight
        selected = max(self._destinations, key=lambda destination: destination.credit)
        selected.credit -= sum(destination.weight for destination in self._destinations)
        return selected


def _path_test(path: Mapping[str, str] | None) -> Test:
    if path is None:
        return lambda requested: True
    kind = path["type"]
    value = path["value"]
    if kind == "Exact":
        return paths.merge_slashes(value).__eq__
    if kind == "PathPrefix":
        prefix = paths.merge_slashes(value).rstrip("/")
        below = f"{prefix}/"
        return lambda requested: requested.startswith(below) or requested == prefix
    if kind == "RegularExpressionPrefix" and not EXPRESSION.search(value):  # it needs no time limit, and re is faster
        return re.compile(paths.merge_slashes(value), re.ASCII | re.IGNORECASE).match
    return compile_pattern(value, is_prefix=kind == "RegularExpressionPrefix").match


def _value_tests(matches: Sequence[Mapping[str, str]], normalize: Callable[[str], str]) -> dict[str, Test]:
    """Build a matcher function for each header or query parameter. If a name is repeated, its first rule wins."""
    tests: dict[str, Test] = {}
    for match in matches:
        value = match.get("value", "")
        test = compile_pattern(value).match if match.get("type") == "RegularExpression" else value.__eq__
        tests.setdefault(normalize(match.get("name", "")), test)
    return tests


class Router:
    """Selects the route for each HTTP request that arrives on one Service port."""

    def __init__(
        self, hosts: Mapping[str, Sequence[Mapping[str, Any]]], access_of: Callable[[Any], Access] = Access
    ) -> None:
        """``hosts`` maps hostname patterns to their routes. ``access_of`` builds an ``Access`` from a route's rules."""
        self._hosts: dict[str, dict[str, list[Route]]] = {}
        self.has_restrictions = False
        for pattern, entries in hosts.items():
            by_hostname = self._hosts[pattern] = defaultdict(list)
            for entry in entries:
                access = access_of(entry["access"]) if entry.get("access") else None
                self.has_restrictions |= access is not None
                by_hostname[entry.get("hostname", "")].append(Route(entry, access))
        self._cache: dict[str, list[Route]] = {}

    def route(self, host: str, path: str, request: Request) -> Route | None:
        """Return the first route that matches a request, or None. Raises MatchTimeout.

        ``host`` is the Host header, and ``path`` must already be decoded by ``paths.decode``.
        """
        for route in self._cache.get(host) or self._candidates(host):
            if route.matches_path(path) and (not route.has_conditions or route.matches_conditions(request)):
                return route
        return None

    def is_misdirected(self, server_name: str, host: str) -> bool:
        """Return whether the Host header selects a different virtual host than the TLS server name (SNI) did."""
        if len(self._hosts) == 1 and "" in self._hosts:
            return False
        requested = hostnames.most_specific(self._hosts, hostnames.normalize(host))
        return requested is not None and requested is not hostnames.most_specific(self._hosts, server_name)

    def _candidates(self, host: str) -> list[Route]:
        name = hostnames.normalize(host)
        by_hostname = hostnames.most_specific(self._hosts, name) or {}
        routes = [route for pattern in hostnames.patterns_of(name) for route in by_hostname.get(pattern, ())]
        routes = list(takewhile(lambda route: not route.stops_search, routes))
        if len(self._cache) >= HOSTS_MAX:  # clients can send any number of different hosts
            self._cache.clear()
        self._cache[host] = routes
        return routes
