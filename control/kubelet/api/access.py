"""Authentication and authorization for the kubelet's HTTP API, delegated to the API server as in Kubernetes.

A client presents a certificate of the cluster's CA, or a bearer token (TokenReview). It needs permission on a
subresource of this node (SubjectAccessReview). Source: Kubernetes' reference "Kubelet authentication/authorization".
"""

import hashlib
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from knarr.control.api import errors
from knarr.control.client import Client
from knarr.protos.k8s.authentication_v1_pb2 import TokenReview
from knarr.protos.k8s.authorization_v1_pb2 import SubjectAccessReview

MASTERS = "system:masters"
AUTHENTICATED = "system:authenticated"
VERBS = {"GET": "get", "HEAD": "get", "POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
COARSE = {"stats": "stats", "metrics": "metrics", "logs": "log", "checkpoint": "checkpoint"}
"""Maps the first segment of a URL path to the node subresource that authorizes it. Other paths need ``nodes/proxy``."""
FINE_GRAINED = {"pods": "pods", "runningpods": "pods", "healthz": "healthz", "configz": "configz"}
"""Fine-grained subresources that are accepted in place of ``proxy``."""
TOKEN_S, ALLOWED_S, DENIED_S = 120.0, 300.0, 30.0
"""How many seconds to cache token reviews, allowed requests and denied requests. These are Kubernetes' defaults."""
CACHE_MAX = 4096


@dataclass(frozen=True)
class Caller:
    """The user who makes a request."""

    name: str
    groups: Sequence[str] = ()


def subresources(path: str) -> list[str]:
    """Return the ``nodes`` subresources that grant access to a URL path. Any one is sufficient."""
    first = path.strip("/").partition("/")[0]
    return [*([FINE_GRAINED[first]] if first in FINE_GRAINED else []), COARSE.get(first, "proxy")]


def caller_of(certificate: Mapping[str, Any]) -> Caller:
    """Return the user and groups in a client certificate, given in the format of ``getpeercert()``."""
    names = [pair for part in certificate.get("subject", ()) for pair in part]
    users = [value for key, value in names if key == "commonName"]
    groups = [value for key, value in names if key == "organizationName"]
    return Caller(users[0] if users else "", (*groups, AUTHENTICATED))


class Access:
    """Authenticates and authorizes requests."""

    def __init__(self, client: Client, node: str) -> None:
        self._client = client
        self._node = node
        self._decisions: dict[tuple[Any, ...], tuple[float, Any]] = {}

    async def admit(self, certificate: Mapping[str, Any] | None, authorization: str, method: str, path: str) -> None:
        """Authenticate and authorize a request. Raises Unauthorized, Forbidden or another ApiError."""
        caller = caller_of(certificate) if certificate else await self._caller_of_token(authorization)
        if MASTERS in caller.groups:
            return
        verb = VERBS.get(method, "")
        accepted = subresources(path)
        for subresource in accepted:
            if await self._is_allowed(caller, verb, subresource):
                return
        raise errors.Forbidden(
            f"Forbidden (user={caller.name}, verb={verb}, resource=nodes, subresource(s)=[{' '.join(accepted)}])"
        )

    async def _caller_of_token(self, authorization: str) -> Caller:
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() != "bearer" or not token.strip():
            raise errors.Unauthorized("Unauthorized")
        key = ("token", hashlib.sha256(token.encode()).digest())
        caller: Caller | None = self._cache_get(key)
        if caller is None:
            review = TokenReview()
            review.spec.token = token.strip()
            status = (await self._client.create(review)).status
            if not status.authenticated:
                raise errors.Unauthorized("Unauthorized")
            caller = Caller(status.user.username, tuple(status.user.groups))
            self._cache_put(key, caller, TOKEN_S)
        return caller

    async def _is_allowed(self, caller: Caller, verb: str, subresource: str) -> bool:
        key = ("access", caller, verb, subresource)
        if (known := self._cache_get(key)) is not None:
            return bool(known)
        review = SubjectAccessReview()
        review.spec.user = caller.name
        review.spec.groups.extend(caller.groups)
        attributes = review.spec.resourceAttributes
        attributes.verb = verb
        attributes.version = "v1"
        attributes.resource = "nodes"
        attributes.subresource = subresource
        attributes.name = self._node
        allowed = (await self._client.create(review)).status.allowed
        self._cache_put(key, allowed, ALLOWED_S if allowed else DENIED_S)
        return bool(allowed)

    def _cache_get(self, key: tuple[Any, ...]) -> Any:
        until, value = self._decisions.get(key, (0.0, None))
        return value if time.monotonic() < until else None

    def _cache_put(self, key: tuple[Any, ...], value: object, ttl_s: float) -> None:
        if len(self._decisions) >= CACHE_MAX:
            self._decisions.clear()
        self._decisions[key] = (time.monotonic() + ttl_s, value)
