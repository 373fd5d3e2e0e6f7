"""Find the route of a request in the routing table, whose format ``plan.py`` describes. Pure.

A router serves one port of the Ingresses or of a Gateway. The request's host selects one of its virtual hosts. There,
the routes with the most specific hostname are tried first, each group in the order of the table.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl

from knarr.control.api.networking import hostnames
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
    """A backend of a route, with its filters. Without a ``target``, requests that no filter responds to get 500."""

    target: str
    weight: int
    filters: Sequence[Filter]
    credit: int = 0


class Route:
    """One match of one hostname, and what happens to the requests that it matches."""

    def __init__(self, entry: Mapping[str, Any], access: Access | None = None) -> None:
        match = entry.get("match", {})
        self.access = access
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
            for backend in entry["backends"]
        ]

    def is_closed_to(self, client: str) -> bool:
        """Whether network policies keep the client at an IPv4 address from this private route."""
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
        """Choose a destination by smooth weighted round-robin, so that even few requests follow the weights."""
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
    return compile_pattern(value, is_prefix=kind == "RegularExpressionPrefix").match


def _value_tests(matches: Sequence[Mapping[str, str]], normalize: Callable[[str], str]) -> dict[str, Test]:
    """The test for each header or parameter. Of several matches for one name, only the first counts."""
    tests: dict[str, Test] = {}
    for match in matches:
        value = match.get("value", "")
        test = compile_pattern(value).match if match.get("type") == "RegularExpression" else value.__eq__
        tests.setdefault(normalize(match.get("name", "")), test)
    return tests


class Router:
    """The routes of one port."""

    def __init__(
        self, hosts: Mapping[str, Sequence[Mapping[str, Any]]], access_of: Callable[[Any], Access] = Access
    ) -> None:
        """``hosts`` has the routes of each virtual host. ``access_of`` converts the access rules of a route."""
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
        """The route of a request. ``host`` is its Host header, and ``path`` a result of ``paths.decode``.

        Raises MatchTimeout.
        """
        for route in self._cache.get(host) or self._candidates(host):
            if route.matches_path(path) and (not route.has_conditions or route.matches_conditions(request)):
                return route
        return None

    def is_misdirected(self, server_name: str, host: str) -> bool:
        """Whether a request belongs to another virtual host than the TLS connection that it came on."""
        if len(self._hosts) == 1 and "" in self._hosts:
            return False
        requested = hostnames.most_specific(self._hosts, hostnames.normalize(host))
        return requested is not None and requested is not hostnames.most_specific(self._hosts, server_name)

    def _candidates(self, host: str) -> list[Route]:
        name = hostnames.normalize(host)
        by_hostname = hostnames.most_specific(self._hosts, name) or {}
        routes = [route for pattern in hostnames.patterns_of(name) for route in by_hostname.get(pattern, ())]
        if len(self._cache) >= HOSTS_MAX:  # clients can send any number of different hosts
            self._cache.clear()
        self._cache[host] = routes
        return routes
