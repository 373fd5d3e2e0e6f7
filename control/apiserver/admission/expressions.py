"""Evaluates the CEL expressions of a policy or webhook for one request, without blocking the event loop."""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from knarr.concurrency.offload import TooLong, compute
from knarr.control.api.cel.budget import Budget, CostLimitExceeded, ExpressionError
from knarr.control.api.cel.library.authorizer import AuthorizationCheck, Decision, PathCheck, ResourceCheck
from knarr.control.api.cel.program import evaluate, message_of
from knarr.control.api.cel.values import LazyMap, as_json
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.auth.authorization import is_allowed, is_path_allowed
from knarr.control.apiserver.identity import AUTHENTICATED, User, account_groups
from knarr.control.apiserver.requests.request import Attributes, Request
from knarr.control.apiserver.store.feed import Feed

if TYPE_CHECKING:
    from knarr.protos.k8s.admissionregistration_v1_pb2 import Variable

Decisions = dict[tuple[AuthorizationCheck, str], Decision]


class _DecisionNeeded(Exception):
    """Raised when a CEL expression needs an uncached authorization decision. ``args`` holds the check and its verb."""


class Expressions:
    """Evaluates the CEL expressions of one policy or webhook, with shared variables and a shared cost budget."""

    def __init__(self, inputs: Mapping[str, Any], variables: Iterable[Any]) -> None:
        self._budget = Budget()
        self._texts = {variable.Name: variable.Expression for variable in variables}
        self._values: dict[str, Any] = {}
        self._scope = {**inputs, "variables": LazyMap(self._variable)}

    def value(self, text: str) -> Any:
        """Evaluate an expression. Raises ExpressionError."""
        try:
            return evaluate(text, self._scope, self._budget)
        except ExpressionError as err:
            raise ExpressionError(f"expression '{text.strip()}' resulted in error: {err}") from err

    def json(self, text: str) -> JSON:
        """Evaluate an expression and return the result as JSON. Raises ExpressionError."""
        return self._budget.run(as_json, self.value(text))

    def message(self, text: str) -> str:
        """Evaluate a ``messageExpression``. Return an empty string if it produces no message."""
        return message_of(text, self._scope, self._budget)

    def match(self, conditions: Iterable[Any]) -> bool:
        """Return whether all ``matchConditions`` are true.

        Raises ExpressionError if a condition cannot be evaluated, unless another condition is false.
        """
        failure = None
        for condition in conditions:
            try:
                if self.value(condition.expression) is not True:
                    return False
            except ExpressionError as err:
                failure = failure or err
        if failure is not None:
            raise failure
        return True

    def _variable(self, name: str) -> Any:
        """The value of one of a policy's ``variables``. It is computed when an expression first uses it."""
        if name not in self._values:
            text = self._texts[name]
            self._values[name] = ExpressionError("it refers to itself")
            try:
                self._values[name] = evaluate(text, self._scope, self._budget)
            except CostLimitExceeded as err:
                self._values[name] = err
                raise
            except ExpressionError as err:
                self._values[name] = err
        if isinstance(value := self._values[name], ExpressionError):
            raise ValueError(f'composited variable "{name}" fails to evaluate: {value}')
        return value


async def run[T](
    work: Callable[[Expressions], T],
    inputs: Mapping[str, Any],
    request: Request,
    feed: Feed,
    variables: Iterable[Variable] = (),
) -> T:
    """Call ``work`` with a CEL evaluator for the request, and return the result. Raises ExpressionError.

    ``inputs["request"]`` must be the AdmissionReview request. ``work`` may run in a thread, where it cannot read the
    caches. When an expression needs an authorization decision, ``work`` is therefore aborted and later restarted, so it
    must have no side effects.
    """
    decisions: Decisions = {}

    def authorize(question: AuthorizationCheck, verb: str) -> Decision:
        if (question, verb) not in decisions:
            raise _DecisionNeeded(question, verb)
        return decisions[question, verb]

    review = inputs["request"]
    kind = request.kind
    request_resource = ResourceCheck(
        authorize, None, "", kind.group, kind.plural, request.subresource, request.namespace, request.name
    )
    inputs = {
        **inputs,
        "object": review["object"],
        "oldObject": review["oldObject"],
        "authorizer": AuthorizationCheck(authorize),
        "authorizer.requestResource": request_resource,
    }
    while True:
        try:
            return await compute(lambda: work(Expressions(inputs, variables)))
        except _DecisionNeeded as err:
            question, verb = err.args
            decisions[question, verb] = _decision(question, verb, request.user, feed)
        except TooLong as err:
            raise CostLimitExceeded(f"the server is too busy for the expressions: {err}") from err


def _decision(question: AuthorizationCheck, verb: str, user: User, feed: Feed) -> Decision:
    if question.account is not None:
        namespace, name = question.account
        user = User(f"system:serviceaccount:{namespace}:{name}", (*account_groups(namespace), AUTHENTICATED))
    if isinstance(question, PathCheck):
        return Decision(is_path_allowed(user, verb, question.path, feed))
    resource = f"{question.resource}/{question.subresource}".removesuffix("/")
    where = (question.namespace, question.name, question.field_selector)
    return Decision(is_allowed(user, Attributes(verb, resource, question.group, *where), feed))
