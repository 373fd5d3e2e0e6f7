"""Turns Ingresses into an ordered list of paths for each host. Both the proxies and ``ctl why`` use this module.

The rules are those by which ingress-nginx 1.15 builds its servers and locations:

- A request is matched only against the paths of the most specific host, which all Ingresses of that host share.
- An exact path comes first, and then the longest prefix. Among equal paths, that of the oldest Ingress wins.
- If one path of a host is rewritten or has ``use-regex``, all paths of the host become regular expressions, whatever
  their type. They are then tried from the longest to the shortest.
- Each host has an implicit path ``/``, which leads to a default backend or to status 404.

A few of ingress-nginx's rules contradict Kubernetes' documentation. They apply only to an Ingress that
``is_for_nginx``.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.networking.hostnames import patterns_of
from knarr.control.api.networking.ingress import is_for_nginx, is_served
from knarr.control.api.networking.ingress_annotations import (
    FALSE,
    NGINX,
    is_canary,
    is_expression,
    is_switched_on,
    rewrite_target,
)
from knarr.control.api.networking.route_patterns import EXPRESSION
from knarr.protos.k8s.core_v1_pb2 import Service, ServicePort
from knarr.protos.k8s.networking_v1_pb2 import HTTPIngressPath, Ingress, IngressBackend, IngressClass

REWRITE = "knarr.dev/rewrite-target"
"""The Ingress annotation whose value replaces the rule's path in requests to the backend."""
SSL_REDIRECT = "knarr.dev/ssl-redirect"
"""The Ingress annotation that redirects plain HTTP requests to HTTPS when it is set to ``true``."""
ACME_CHALLENGE = "/.well-known/acme-challenge"
"""The path at which a certificate authority checks a host. It does that over plain HTTP."""
ROOT = {"type": "PathPrefix", "value": "/"}
ONLY_ROOT = {"type": "Exact", "value": "/"}
PROTOCOLS = {"HTTPS": "https", "GRPC": "h2c", "GRPCS": "h2"}
"""Maps values of the ``backend-protocol`` annotation to the proxy's protocol names. The default is HTTP/1.1."""
H2C = "kubernetes.io/h2c"
"""``appProtocol`` of a service port whose pods speak HTTP/2 without TLS."""


class IngressPath(NamedTuple):
    """One path of an Ingress rule. ``match`` is a dict such as ``{"type": "PathPrefix", "value": "/shop"}``."""

    ingress: Ingress
    hostname: str
    match: dict[str, str]
    backend: IngressBackend | None
    """The backend, or None if requests get status 404 unless they are redirected."""
    rewrite: str = ""
    """The ``rewrite-target`` of ingress-nginx, if it has an effect on this path."""
    is_default: bool = False
    """Whether this is the host's implicit path ``/``."""


def served_ingresses(ingresses: Iterable[Ingress], classes: Mapping[str, IngressClass]) -> list[Ingress]:
    """Return the Ingresses to which knarr routes requests, oldest first.

    Ingresses of the same age are ordered by name, which ingress-nginx does in reverse.
    """
    served = sorted((item for item in ingresses if is_served(item, classes) and not is_canary(item)), key=meta.key)
    by_name = [*(item for item in served if not is_for_nginx(item)), *filter(is_for_nginx, reversed(served))]
    return sorted(by_name, key=lambda ingress: ingress.metadata.creationTimestamp.seconds)


def hosts_of(ingress: Ingress) -> list[str]:
    """Return the host patterns that an Ingress serves. The pattern "" matches the hosts that no other one matches."""
    return [*dict.fromkeys(rule.host.lower() for rule in ingress.spec.rules)] or [""]


def paths_by_host(served: Iterable[Ingress]) -> dict[str, list[IngressPath]]:
    """Return the paths of each host pattern, in the order in which they are tried."""
    by_host: dict[str, list[Ingress]] = {}
    for ingress in served:
        for host in hosts_of(ingress):
            by_host.setdefault(host, []).append(ingress)
    return {host: _order(_paths_of_host(host, ingresses)) for host, ingresses in by_host.items()}


def _paths_of_host(host: str, ingresses: Sequence[Ingress]) -> list[IngressPath]:
    paths = [
        IngressPath(ingress, host, _literal_match(path), path.backend, _effective_rewrite(ingress, path))
        for ingress in ingresses
        for rule in ingress.spec.rules
        if rule.host.lower() == host
        for path in rule.ingressRuleValue.http.paths
    ]
    default = _default_of_host(host, ingresses) if host else _catch_all(ingresses)
    if not host and default.backend is not None and is_for_nginx(default.ingress):
        return [default, *paths]  # ingress-nginx does not let a rule for / replace it
    return [*paths, default]


def _default_of_host(host: str, ingresses: Sequence[Ingress]) -> IngressPath:
    """Return a host's implicit path. ingress-nginx takes it from the oldest Ingress, even without a default backend."""
    candidates = (ingress for ingress in ingresses if ingress.spec.HasField("defaultBackend") or is_for_nginx(ingress))
    owner = next(candidates, ingresses[0])
    backend = owner.spec.defaultBackend if owner.spec.HasField("defaultBackend") else None
    return IngressPath(owner, host, ROOT, backend, _effective_rewrite(owner, HTTPIngressPath()), is_default=True)


def _catch_all(ingresses: Sequence[Ingress]) -> IngressPath:
    """Return the implicit path for unknown hosts. ingress-nginx takes it only from an Ingress without rules."""
    for ingress in ingresses:
        if ingress.spec.HasField("defaultBackend") and not (ingress.spec.rules and is_for_nginx(ingress)):
            return IngressPath(ingress, "", ROOT, ingress.spec.defaultBackend, is_default=True)
    return IngressPath(ingresses[0], "", ROOT, None, is_default=True)


def _literal_match(path: HTTPIngressPath) -> dict[str, str]:
    return {"type": "Exact" if path.pathType == "Exact" else "PathPrefix", "value": path.path or "/"}


def _effective_rewrite(ingress: Ingress, path: HTTPIngressPath) -> str:
    """Return the ``rewrite-target`` for a path, or "" if it equals the path of nginx's location and so has no effect.

    The location of the prefix ``/a`` is ``/a/``. The target ``/a`` therefore does rewrite the paths below it.
    """
    target = "" if ingress.metadata.annotations.get(REWRITE) else rewrite_target(ingress)
    keeps_path = target.endswith("/") or path.pathType == "Exact" or is_switched_on(ingress, f"{NGINX}use-regex")
    return "" if target == (path.path or "/") and keeps_path else target


def _order(paths: Sequence[IngressPath]) -> list[IngressPath]:
    """Sort the paths of one host by precedence, and turn them into regular expressions if one of them needs that."""
    winners = {(path.match["type"], path.match["value"]): path for path in reversed(paths)}
    if not any(map(_needs_expressions, winners.values())):
        return sorted(paths, key=lambda path: (path.match["type"] == "Exact", len(path.match["value"])), reverse=True)
    ordered = sorted(paths, key=_expression_rank, reverse=True)
    return [expression for path in ordered for expression in _as_expressions(path)]


def _needs_expressions(path: IngressPath) -> bool:
    if path.is_default and not path.hostname:
        return False
    is_requested = is_switched_on(path.ingress, f"{NGINX}use-regex") or is_expression(path.ingress, path.match["value"])
    return is_requested or bool(path.rewrite)


def _expression_rank(path: IngressPath) -> tuple[int, str, bool, bool]:
    text = path.match["value"]
    return len(text), text, _stays_exact(path), path.match == ROOT


def _stays_exact(path: IngressPath) -> bool:
    """Return whether this is an exact path ``/`` that keeps working. In ingress-nginx, the prefix ``/`` hides it."""
    return path.match == ONLY_ROOT and not is_for_nginx(path.ingress)


def _as_expressions(path: IngressPath) -> Iterator[IngressPath]:
    """Yield the regular expressions that replace a path on a host that uses them."""
    text = path.match["value"]
    is_own = is_expression(path.ingress, text)
    replaces_prefix = bool(path.ingress.metadata.annotations.get(REWRITE)) and not is_own
    if path.match == ROOT or replaces_prefix or _stays_exact(path):
        yield path
        return
    if EXPRESSION.search(text) and not is_own:
        yield path  # another Ingress must not disable a path such as /$metadata, along with its restrictions
    if path.rewrite == text:  # see _effective_rewrite
        yield path._replace(match={"type": "RegularExpressionPrefix", "value": f"{text}/"})
        path = path._replace(rewrite="")
    yield path._replace(match={"type": "RegularExpressionPrefix", "value": text})


def slash_redirects(paths: Sequence[IngressPath]) -> list[str]:
    """Return the request paths that nginx redirects, such as ``/a`` if the host has a path ``/a/`` but no ``/a``."""
    literal = [path for path in paths if path.match["type"] != "RegularExpressionPrefix"]
    shortened = {path.match["value"].removesuffix("/") for path in literal if is_for_nginx(path.ingress)}
    return sorted(shortened - {path.match["value"] for path in paths} - {""})


def tls_hosts(served: Iterable[Ingress]) -> set[str]:
    """Return the hosts of all Ingresses that have ``spec.tls``, even the hosts that are not listed there."""
    return {host for ingress in served if ingress.spec.tls for host in hosts_of(ingress)} - {""}


def redirects_to_tls(path: IngressPath, secured: set[str]) -> bool:
    """Return whether plain HTTP requests for a path are redirected to HTTPS. ``secured`` comes from ``tls_hosts``."""
    ingress = path.ingress
    if path.is_default and not path.hostname:
        return False
    if is_switched_on(ingress, SSL_REDIRECT):
        return True
    if path.match["value"].startswith(ACME_CHALLENGE):
        return False
    if is_switched_on(ingress, f"{NGINX}force-ssl-redirect"):
        return True
    has_tls = not secured.isdisjoint(patterns_of(path.hostname))
    if is_for_nginx(ingress):
        return has_tls and ingress.metadata.annotations.get(f"{NGINX}ssl-redirect") not in FALSE
    has_tls_for_all_hosts = any(not entry.hosts for entry in ingress.spec.tls)
    return (has_tls or has_tls_for_all_hosts) and is_switched_on(ingress, f"{NGINX}ssl-redirect")


def find_port(service: Service, requested: int | str) -> ServicePort | None:
    """The TCP port of a Service with this number or name."""
    ports = (port for port in service.spec.ports if port.protocol in ("", "TCP"))
    return next((port for port in ports if requested in (port.port, port.name)), None)


def backend_protocol(ingress: Ingress) -> str:
    """Return the protocol that the ``backend-protocol`` annotation selects, or "" to use the port's ``appProtocol``."""
    return PROTOCOLS.get(ingress.metadata.annotations.get(f"{NGINX}backend-protocol", "").strip().upper(), "")
