"""Admission policies: CEL expressions that validate a request or mutate its object.

A policy is in force once a binding names it. Source: Kubernetes' pages "Validating Admission Policy" and "Mutating
Admission Policy".
"""

import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from operator import methodcaller
from typing import TYPE_CHECKING, Any

from knarr.control.api import errors, meta
from knarr.control.api.admission.matching import EXEMPT, Resource, matches_rules
from knarr.control.api.cel.budget import ExpressionError
from knarr.control.api.codec import DecodeError, to_json
from knarr.control.api.fieldmanager import structure
from knarr.control.api.formats.selectors import from_message
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import UnknownKind, by_name
from knarr.control.api.patching import patch
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.admission.admission_review import matched_kind, namespace_of, replace_object, review_of
from knarr.control.apiserver.admission.warnings import add
from knarr.control.apiserver.requests import audit
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of, prefix_of
from knarr.control.apiserver.store.webhook_client import WebhookClient
from knarr.protos.k8s.admissionregistration_v1_pb2 import (
    MatchResources,
    MutatingAdmissionPolicy,
    MutatingAdmissionPolicyBinding,
    Mutation,
    NamedRuleWithOperations,
    ParamRef,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionPolicyBinding,
)
lazy from knarr.control.apiserver.admission.expressions import run

if TYPE_CHECKING:
    from knarr.control.apiserver.admission.expressions import Expressions


VALIDATING = by_name("validatingadmissionpolicies"), by_name("validatingadmissionpolicybindings")
MUTATING = by_name("mutatingadmissionpolicies"), by_name("mutatingadmissionpolicybindings")
CODES = {"Invalid": 422, "Forbidden": 403, "Unauthorized": 401, "RequestEntityTooLarge": 413}
FAILURES = "validation.policy.admission.k8s.io/validation_failure"
ANNOTATION_MAX = 10 * 1024


@dataclass(frozen=True)
class BoundPolicy:
    """A policy and binding that match a request.

    ``kind`` is the matched version, and ``params`` is the optional parameter object.
    """

    policy: Any
    binding: Any
    kind: Kind
    params: Any


@dataclass
class Verdict:
    """The result of a validating policy. Each failure is a (validation index, message, reason) tuple."""

    failures: list[tuple[int, str, str]] = field(default_factory=list)
    annotations: dict[str, str] = field(default_factory=dict)


async def _run[T](
    work: Callable[[Expressions], T], bound: BoundPolicy, request: Request, feed: Feed, client: WebhookClient
) -> T:
    """Call ``work`` with a CEL evaluator for the policy. Raises ExpressionError."""
    inputs = {"params": bound.params, "namespaceObject": namespace_of(request, feed)}
    inputs = {name: None if obj is None else to_json(obj) for name, obj in inputs.items()}
    inputs["request"] = await review_of(request, bound.kind, client)
    return await run(work, inputs, request, feed, bound.policy.spec.variables)


async def validate(request: Request, feed: Feed, client: WebhookClient) -> None:
    """Check a request against all validating policies. Raises ApiError."""
    for bound in _matching_policies(VALIDATING, request, feed):
        spec = bound.policy.spec
        try:
            verdict = await _run(partial(_verdict, bound), bound, request, feed, client)
        except ExpressionError as err:
            verdict = Verdict([] if spec.failurePolicy == "Ignore" else [(0, str(err), "")])
        _enforce(bound, request, verdict)


def _verdict(bound: BoundPolicy, expressions: Expressions) -> Verdict:
    """Evaluate a validating policy. Raises ExpressionError if a match condition cannot be evaluated."""
    spec = bound.policy.spec
    verdict = Verdict()
    if not expressions.match(spec.matchConditions):
        return verdict
    unevaluated = [] if spec.failurePolicy == "Ignore" else verdict.failures
    for index, rule in enumerate(spec.validations):
        try:
            if expressions.value(rule.Expression) is not True:
                message = expressions.message(rule.messageExpression) or rule.message.strip()
                verdict.failures.append(
                    (index, message or f"failed expression: {rule.Expression.strip()}", rule.reason)
                )
        except ExpressionError as err:
            unevaluated.append((index, str(err), ""))
        if verdict.failures and "Deny" in bound.binding.spec.validationActions:
            break
    for annotation in spec.auditAnnotations:
        try:
            if isinstance(value := expressions.value(annotation.valueExpression), str) and value.strip():
                verdict.annotations[annotation.key] = value.strip()[:ANNOTATION_MAX]
        except ExpressionError as err:
            unevaluated.append((0, str(err), ""))
    return verdict


def _enforce(bound: BoundPolicy, request: Request, verdict: Verdict) -> None:
    """Audit, warn or deny, according to the binding's actions. Raises ApiError."""
    policy = bound.policy.metadata.name
    binding = bound.binding.metadata.name
    actions = bound.binding.spec.validationActions
    names = f"ValidatingAdmissionPolicy '{policy}' with binding '{binding}'"
    for key, value in verdict.annotations.items():
        audit.annotate(f"{policy}/{key}", value)
    if "Audit" in actions and verdict.failures:
        details = {"policy": policy, "binding": binding, "validationActions": [*actions]}
        failures = [{"message": message, "expressionIndex": index, **details} for index, message, _ in verdict.failures]
        audit.annotate(FAILURES, json.dumps(failures))
    for _, message, reason in verdict.failures:
        if "Warn" in actions:
            add(f"Validation failed for {names}: {message}")
        if "Deny" in actions:
            denial = f"{names} denied request: {message}"  # kubectl prints only the causes of an Invalid status
            error = errors.forbidden(request.kind, request.name, denial, [errors.Cause("", denial)])
            error.code = CODES.get(reason, 422)
            error.reason = reason or "Invalid"
            raise error


async def mutate(
    request: Request, feed: Feed, client: WebhookClient, results: dict[str, Any], is_reinvocation: bool
) -> bool:
    """Apply all mutating policies to ``request.obj``, and return whether the object changed. Raises ApiError.

    A copy of the object is saved in ``results`` after each binding. In the second pass (``is_reinvocation``), a policy
    runs only if it requests reinvocation and the object differs from the saved copy.
    """
    changed = False
    earlier = {**results}
    for bound in _matching_policies(MUTATING, request, feed):
        spec = bound.policy.spec
        binding = bound.binding.metadata.name
        if is_reinvocation and (
            spec.reinvocationPolicy != "IfNeeded" or earlier.get(binding, request.obj) == request.obj
        ):
            continue
        try:
            if not await _run(methodcaller("match", spec.matchConditions), bound, request, feed, client):
                continue
            for mutation in spec.mutations:
                data = await _run(partial(_apply_mutation, mutation, bound.kind), bound, request, feed, client)
                if data is not None:
                    await replace_object(request, data, bound.kind, client, is_strict=True)
                    changed = True
            results[binding] = meta.copy_of(request.obj)
        except (ExpressionError, DecodeError, patch.PatchError, structure.ItemKeyError) as err:
            if spec.failurePolicy == "Ignore":
                continue
            message = f"MutatingAdmissionPolicy '{bound.policy.metadata.name}' failed: {err}"
            raise errors.forbidden(request.kind, request.name, message) from err
    return changed


def _apply_mutation(mutation: Mutation, kind: Kind, expressions: Expressions) -> JSON:
    """Return the object after one mutation, or None if it is unchanged."""
    before = expressions.value("object")
    if mutation.patchType == "JSONPatch":
        data = patch.apply_operations(before, expressions.json(mutation.jsonPatch.expression))
    else:
        data = structure.merge(
            structure.of_kind(kind), before, expressions.json(mutation.applyConfiguration.expression)
        )
    return None if data == before else data


# -- matching ----------------------------------------------------------------------------------------------------


def _matching_policies(kinds: tuple[Kind, Kind], request: Request, feed: Feed) -> list[BoundPolicy]:
    """Return the policies and bindings that match the request, with one entry per parameter object. Raises ApiError."""
    if request.kind.group == EXEMPT:
        return []
    policies, bindings = kinds
    bound = []
    for item in feed.cache(bindings).items(bindings.registry_prefix):
        binding = item.obj
        policy = feed.cache(policies).get(key_of(policies, "", binding.spec.policyName))
        if policy is None:
            continue
        kind = _match_version(policy.spec.matchConstraints, request, feed)
        if kind is not None and _match_version(binding.spec.matchResources, request, feed):
            bound += [BoundPolicy(policy, binding, kind, params) for params in _params(policy, binding, request, feed)]
    return bound


def _match_version(criteria: MatchResources, request: Request, feed: Feed) -> Kind | None:
    """Return the version of the request's kind that the rules match, or None.

    An empty rule list matches any resource.
    """

    def names(rules: Iterable[NamedRuleWithOperations], resource: Resource) -> bool:
        known = (rule.ruleWithOperations for rule in rules if request.name in (rule.resourceNames or (request.name,)))
        return matches_rules(known, request.operation, resource)

    if criteria.excludeResourceRules and matched_kind(
        criteria, partial(names, criteria.excludeResourceRules), request, feed
    ):
        return None
    return matched_kind(
        criteria, lambda resource: not criteria.resourceRules or names(criteria.resourceRules, resource), request, feed
    )


def _params(
    policy: ValidatingAdmissionPolicy | MutatingAdmissionPolicy,
    binding: ValidatingAdmissionPolicyBinding | MutatingAdmissionPolicyBinding,
    request: Request,
    feed: Feed,
) -> list[Any]:
    """Return a policy's parameter objects, or ``[None]`` if it takes no parameters. Raises ApiError."""
    param_kind = policy.spec.paramKind
    reference = binding.spec.paramRef
    if not param_kind.kind or not binding.spec.HasField("paramRef"):
        return [None]
    try:
        objects = [
            *_select_params(feed.kinds.by_kind(param_kind.apiVersion, param_kind.kind), reference, request, feed)
        ]
        if objects or reference.parameterNotFoundAction == "Allow":
            return objects
        message = f"no {param_kind.kind} with its parameters was found"
    except UnknownKind as err:
        message = str(err)
    if policy.spec.failurePolicy == "Ignore":
        return []
    raise errors.forbidden(request.kind, request.name, f"policy '{policy.metadata.name}': {message}")


def _select_params(kind: Kind, reference: ParamRef, request: Request, feed: Feed) -> Iterator[Any]:
    namespace = reference.namespace or request.namespace if kind.namespaced else ""
    if not reference.name:
        selector = from_message(reference.selector)
        objects = (item.obj for item in feed.cache(kind).items(prefix_of(kind, namespace)))
        yield from (obj for obj in objects if selector.matches(obj.metadata.labels))
    elif (obj := feed.cache(kind).get(key_of(kind, namespace, reference.name))) is not None:
        yield obj
