"""Authorization: which user may make which request.

Members of system:masters may do everything. Nodes have the permissions in ``node_authorizer.py``. RBAC grants all other
permissions, including those of the cluster's own components (``default_roles.py``).
"""

from collections.abc import Iterable
from contextvars import ContextVar
from urllib.parse import unquote

from knarr.control.api.errors import BadRequest, Details, Forbidden
from knarr.control.api.security.rules import allows, allows_path
from knarr.control.apiserver.auth import rbac
from knarr.control.apiserver.auth.node_authorizer import is_node_allowed, is_proxy_allowed
from knarr.control.apiserver.identity import (
    ANONYMOUS,
    AUTHENTICATED,
    MASTERS,
    PROXY,
    UNAUTHENTICATED,
    User,
    account_groups,
)
from knarr.control.apiserver.requests import audit
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.apiserver.store.feed import Feed

IMPERSONATE = "impersonate-"
"""Prefix of the impersonation headers, over HTTP and gRPC."""
AUTHENTICATION = "authentication.k8s.io"

_authorized: ContextVar[tuple[User, Attributes] | None] = ContextVar("authorized", default=None)
"""The user and attributes of the current request's most recent authorization check."""


def reauthorize(feed: Feed) -> None:
    """Authorize the current request again, because roles may have changed. Raises Forbidden."""
    if (last := _authorized.get()) is not None:
        authorize(*last, feed)


def authorize(user: User, request: Attributes, feed: Feed) -> None:
    """Raise Forbidden unless ``user`` may make ``request``."""
    audit.record_attributes(user, request)
    _authorized.set((user, request))
    if not is_allowed(user, request, feed):
        details = Details(name=request.name, group=request.group, kind=request.resource.partition("/")[0])
        raise Forbidden(forbidden_message(user, request), details)


def is_allowed(user: User, request: Attributes, feed: Feed) -> bool:
    """Whether ``user`` may make ``request``."""
    if MASTERS in user.groups or is_allowed_for_component(user, request, feed):
        return True
    attributes = (request.verb, request.group, request.resource, request.name)
    return any(allows(rule, *attributes) for rule in rbac.rules_for(user, request.namespace, feed))


def is_allowed_for_component(user: User, request: Attributes, feed: Feed) -> bool:
    """Return whether ``user`` is a node or proxy that currently needs this access to do its work."""
    if node := user.node:
        return is_node_allowed(node, request, feed)
    return user.name == PROXY and is_proxy_allowed(request, feed)


def authorize_path(user: User, verb: str, path: str, feed: Feed) -> None:
    """Raise Forbidden unless ``user`` may access a non-resource URL, such as /metrics."""
    if not is_path_allowed(user, verb, path, feed):
        raise Forbidden(f'forbidden: User "{user.name}" cannot {verb} path "{path}"')


def is_path_allowed(user: User, verb: str, path: str, feed: Feed) -> bool:
    """Whether a role allows access to a non-resource URL."""
    return MASTERS in user.groups or any(allows_path(rule, verb, path) for rule in rbac.rules_for(user, "", feed))


def resolve_impersonation(user: User, headers: Iterable[tuple[str, str]], feed: Feed) -> User:
    """Return the user named by the impersonation headers, or ``user`` if there are none.

    Raises Forbidden unless ``user`` may "impersonate" the name, the uid, each group and each extra value.
    Source: Kubernetes' reference "Authenticating", user impersonation.
    """
    requested: dict[str, list[str]] = {}
    for header, value in headers:
        if header.lower().startswith(IMPERSONATE):
            requested.setdefault(header.lower().removeprefix(IMPERSONATE), []).append(value)
    name = requested.get("user", [""])[0]
    uid = requested.get("uid", [""])[0]
    groups = requested.get("group", [])
    extra = {
        unquote(key.removeprefix("extra-")): values for key, values in requested.items() if key.startswith("extra-")
    }
    if not (name or uid or groups or extra):
        return user
    audit.record_impersonator(user)
    if not name:
        raise BadRequest("requested groups, a uid or extra fields without impersonating a user")
    namespace, account = rbac.account_of(name)
    parts = [("serviceaccounts", "", namespace, account) if account else ("users", "", "", name)]
    parts += [("groups", "", "", group) for group in groups]
    parts += [(f"userextras/{key}", AUTHENTICATION, "", value) for key, values in extra.items() for value in values]
    parts += [("uids", AUTHENTICATION, "", uid)] if uid else []
    for part in parts:
        authorize(user, Attributes("impersonate", *part), feed)
    if account and not groups:
        groups = [*account_groups(namespace)]
    groups.append(UNAUTHENTICATED if name == ANONYMOUS.name or UNAUTHENTICATED in groups else AUTHENTICATED)
    return User(name, tuple(dict.fromkeys(groups)), uid=uid, extra=extra, asker=user)


def forbidden_message(user: User, request: Attributes) -> str:
    """Kubernetes' error message for a request that is not allowed."""
    name = f' "{request.name}"' if request.name else ""
    scope = f' in the namespace "{request.namespace}"' if request.namespace else " at the cluster scope"
    plural, slash, subresource = request.resource.partition("/")
    full = (f"{plural}.{request.group}" if request.group else plural) + slash + subresource
    return (
        f'{full}{name} is forbidden: User "{user.name}" cannot {request.verb} resource "{request.resource}" '
        f'in API group "{request.group}"{scope}'
        + (": a node may access only its own objects, and those that its pods use" if user.node else "")
    )
