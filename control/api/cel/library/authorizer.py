"""The variable ``authorizer``: questions about permissions. Source: Kubernetes' authorizer library."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from control.api.cel.overloads import define
from control.api.cel.values import value_class

PREFIX = "kubernetes.authorization"
CHECK_COST = 350_000
"""Kubernetes' cost of a question. It allows two in an expression."""


@value_class(f"{PREFIX}.Decision")
@dataclass(frozen=True)
class Decision:
    """The answer to a question. The authorizer reads only caches, so it always has one."""

    is_allowed: bool


@value_class(f"{PREFIX}.Authorizer")
@dataclass(frozen=True)
class Question:
    """A question while an expression builds it. ``ask`` answers it for a verb.

    ``account`` is the namespace and name of a service account. Without one, the question is about the request's user.
    """

    ask: Callable[["Question", str], Decision]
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
class PathCheck(Question):
    """A question about a path that leads to no object."""


@value_class(f"{PREFIX}.GroupCheck")
class GroupCheck(Question):
    """A question that has its API group, but no resource yet."""


@value_class(f"{PREFIX}.ResourceCheck")
class ResourceCheck(Question):
    """A question about a resource."""


def _step(receiver: str, method: str, result: type[Question], field: str = "") -> None:
    """Define a method that sets one field of a question."""

    def step(question: Question, value: str) -> Question:
        if method in ("path", "resource") and not value.strip():
            raise ValueError(f"{method} must not be empty")
        fields: dict[str, Any] = {**vars(question), field or method: value}
        return result(**fields)

    define(f"{PREFIX}.{receiver}:{method}(string) {PREFIX}.{result.__name__}", step)


_step("Authorizer", "path", PathCheck)
_step("Authorizer", "group", GroupCheck)
for receiver in ("Authorizer", "GroupCheck"):
    _step(receiver, "resource", ResourceCheck)
for method in ("subresource", "namespace", "name"):
    _step("ResourceCheck", method, ResourceCheck)
for what in ("field", "label"):
    _step("ResourceCheck", f"{what}Selector", ResourceCheck, f"{what}_selector")
for receiver in ("PathCheck", "ResourceCheck"):
    define(
        f"{PREFIX}.{receiver}:check(string) {PREFIX}.Decision", lambda it, verb: it.ask(it, verb), lambda *_: CHECK_COST
    )
define(
    f"{PREFIX}.Authorizer:serviceAccount(string, string) {PREFIX}.Authorizer",
    lambda question, namespace, name: Question(question.ask, (namespace, name)),
)
define(f"{PREFIX}.Decision:allowed() bool", lambda decision: decision.is_allowed)
define(f"{PREFIX}.Decision:reason() string", lambda _: "")
define(f"{PREFIX}.Decision:errored() bool", lambda _: False)
define(f"{PREFIX}.Decision:error() string", lambda _: "")
