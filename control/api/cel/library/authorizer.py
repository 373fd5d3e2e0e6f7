"""The ``authorizer`` variable, for permission checks. Source: Kubernetes' authorizer library."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from knarr.control.api.cel.overloads import define
from knarr.control.api.cel.values import value_class

PREFIX = "kubernetes.authorization"
CHECK_COST = 350_000
"""The CEL cost of one authorization check, as in Kubernetes. An expression can afford at most two checks."""


@value_class(f"{PREFIX}.Decision")
@dataclass(frozen=True)
class Decision:
    """The result of a check. The authorizer reads only caches, so a check never fails with an error."""

    is_allowed: bool


@value_class(f"{PREFIX}.Authorizer")
@dataclass(frozen=True)
class AuthorizationCheck:
    """An authorization check that an expression is building. ``authorize`` runs the check for a verb.

    ``account`` is the namespace and name of a service account. Without one, the check applies to the request's user.
    """

    authorize: Callable[[AuthorizationCheck, str], Decision]
    account: tuple[str, str] | None = None
    path: str = ""
    group: str = ""
    resource: str = ""
    subresource: str = ""
    namespace: str = ""
    name: str = ""
    field_selector: str = ""
    label_selector: str = ""


@value_class(f"{PREFIX}.PathCheck")
class PathCheck(AuthorizationCheck):
    """A check of a non-resource path."""


@value_class(f"{PREFIX}.GroupCheck")
class GroupCheck(AuthorizationCheck):
    """A check that has an API group, but no resource yet."""


@value_class(f"{PREFIX}.ResourceCheck")
class ResourceCheck(AuthorizationCheck):
    """A check of a resource."""


def _define_builder(receiver: str, method: str, result: type[AuthorizationCheck], field: str = "") -> None:
    """Define a builder method that sets one field of a check."""

    def step(check: AuthorizationCheck, value: str) -> AuthorizationCheck:
        if method in ("path", "resource") and not value.strip():
            raise ValueError(f"{method} must not be empty")
        fields: dict[str, Any] = {**vars(check), field or method: value}
        return result(**fields)

    define(f"{PREFIX}.{receiver}:{method}(string) {PREFIX}.{result.__name__}", step)


_define_builder("Authorizer", "path", PathCheck)
_define_builder("Authorizer", "group", GroupCheck)
for receiver in ("Authorizer", "GroupCheck"):
    _define_builder(receiver, "resource", ResourceCheck)
for method in ("subresource", "namespace", "name"):
    _define_builder("ResourceCheck", method, ResourceCheck)
for what in ("field", "label"):
    _define_builder("ResourceCheck", f"{what}Selector", ResourceCheck, f"{what}_selector")
for receiver in ("PathCheck", "ResourceCheck"):
    define(
        f"{PREFIX}.{receiver}:check(string) {PREFIX}.Decision",
        lambda check, verb: check.authorize(check, verb),
        lambda *_: CHECK_COST,
    )
define(
    f"{PREFIX}.Authorizer:serviceAccount(string, string) {PREFIX}.Authorizer",
    lambda check, namespace, name: AuthorizationCheck(check.authorize, (namespace, name)),
)
define(f"{PREFIX}.Decision:allowed() bool", lambda decision: decision.is_allowed)
define(f"{PREFIX}.Decision:reason() string", lambda _: "")
define(f"{PREFIX}.Decision:errored() bool", lambda _: False)
define(f"{PREFIX}.Decision:error() string", lambda _: "")
