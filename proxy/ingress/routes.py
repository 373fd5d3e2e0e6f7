"""Find the service port for a request, by the rules of the Ingress API (networking.k8s.io/v1). Pure.

Among the paths that match, the one with the most specific host wins (full name, wildcard, none), then the longest path,
then an exact one.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from proxy.ingress.patterns import Pattern, compiled

HOSTS_MAX = 1024
"""Names of hosts whose routes are remembered."""
UNQUOTED = "/:@!$&'()*+,;=~"


class Route(NamedTuple):
    """One path of one host. ``host``: a name, ``*.name``, or "" for all."""

    host: str
    path: str
    is_exact: bool
    target: str
    only_tls: bool = False
    """Whether requests without TLS are redirected."""
    rewrite: str = ""
    """Replaces ``path`` in the request to the backend; "" leaves it."""
    whole_rewrite: str = ""
    """Replaces the whole path in the request to the backend; "" leaves it. ``$1`` is the pattern's first group."""
    pattern: Pattern | None = None
    """The regular expression that ``path`` is, for the beginning of a request's path, as in nginx."""

    @property
    def rank(self) -> tuple[int, int, bool]:
        """Routes of higher rank are tried first."""
        return host_rank(self.host), len(self.path), self.is_exact

    def matches(self, host: str, path: str) -> bool:
        """Whether the route is for this request."""
        return is_host(self.host, host) and self.leads(path)

    def leads(self, path: str) -> bool:
        """Whether the route is for this path."""
        if self.pattern is not None:
            return self.pattern.match(path) is not None
        if self.is_exact:
            return path == self.path
        prefix = self.path.rstrip("/")
        return path == prefix or path.startswith(f"{prefix}/")

    def rewritten(self, target: bytes) -> bytes:
        """The path and query for the backend, of a request for ``target`` that this route matches."""
        if not (self.rewrite or self.whole_rewrite):
            return target
        path, mark, query = target.partition(b"?")
        if self.whole_rewrite:
            return self._replaced(path) + mark + query
        prefix = self.path.rstrip("/").encode()
        if path.startswith(prefix):
            rest = path[len(prefix) :]
        else:  # the client has encoded letters of the prefix
            rest = quote_from_bytes(unquote_to_bytes(path)[len(prefix) :], safe=UNQUOTED).encode()
        return (self.rewrite.rstrip("/").encode() + rest or b"/") + mark + query

    def _replaced(self, path: bytes) -> bytes:
        """The new path of a request for ``path``, which is the template with the groups of the pattern."""
        text = unquote_to_bytes(path).decode(errors="surrogateescape")
        match = self.pattern.match(text) if self.pattern is not None else None
        groups = (text, *match.groups("")) if match is not None else (text,)
        new = GROUP.sub(lambda each: groups[int(each[1])] if int(each[1]) < len(groups) else "", self.whole_rewrite)
        quoted = quote_from_bytes(new.encode(errors="surrogateescape"), safe=UNQUOTED).encode()
        return quoted if quoted.startswith(b"/") else b"/" + quoted


GROUP = re.compile(r"\$(\d)")


def host_rank(pattern: str) -> int:
    """How specific a host is: 0 for none, 1 for a wildcard, 2 for a full name."""
    return 0 if not pattern else 1 if pattern.startswith("*.") else 2


def is_host(pattern: str, host: str) -> bool:
    """Whether ``host`` matches ``pattern``. A wildcard stands for one label."""
    if pattern.startswith("*."):
        return host.partition(".")[2] == pattern[2:]
    return pattern in ("", host)


class Router:
    """The routes, and the target ``default`` for requests that match none of them; "" if there is none."""

    def __init__(self, routes: Iterable[Sequence[object]] = (), default: str = "") -> None:
        """``routes``: the members of each ``Route``, with ``pattern`` true if its path is a regular expression. If
        routes are equal, the first one counts."""
        self._by_host: dict[str, list[Route]] = defaultdict(list)
        for route in sorted(map(_route, routes), key=lambda route: route.rank, reverse=True):
            self._by_host[route.host].append(route)
        self._default = Route("", "/", False, default)
        self._of_name: dict[str, list[Route]] = {}  # the cache of ``_of``

    def find(self, host: str, path: str) -> str:
        """Return the target of a request; "" if there is none. ``host`` as the client sent it, with or without port."""
        return self.route(host, path).target

    def route(self, host: str, path: str) -> Route:
        """Return the route of a request; its target is "" if there is none."""
        for route in self._of_name.get(host) or self._of(host):
            if route.leads(path):
                return route
        return self._default

    def _of(self, host: str) -> list[Route]:
        """The routes of a host, those of higher rank first."""
        name = without_port(host).lower().rstrip(".")
        patterns = (name, f"*.{name.partition('.')[2]}", "") if name else ("",)
        candidates = [route for pattern in patterns for route in self._by_host.get(pattern, ())]
        if len(self._of_name) >= HOSTS_MAX:  # clients may say what they like
            self._of_name.clear()
        self._of_name[host] = candidates
        return candidates


def _route(members: Sequence[object]) -> Route:
    route = Route(*members)  # type: ignore[arg-type]
    return route._replace(pattern=compiled(route.path) if route.pattern else None)


def without_port(host: str) -> str:
    """``example.com`` of ``example.com:8080``."""
    name, colon, port = host.rpartition(":")
    return name if colon and port.isdecimal() else host
