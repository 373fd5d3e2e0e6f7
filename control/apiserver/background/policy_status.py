"""Type-check the expressions of each ValidatingAdmissionPolicy, and report the result in ``status.typeChecking``.

Type errors are only warnings, and do not disable the policy. Source: Kubernetes' page "Validating Admission Policy".
"""

import logging
from collections.abc import Iterator
from contextlib import suppress

from knarr.concurrency.offload import TooLong, compute
from knarr.control.api import errors, meta
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import UnknownKind
from knarr.control.apiserver.admission.policies import VALIDATING
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.store.preconditions import NOTHING, Basis
from knarr.protos.k8s.admissionregistration_v1_pb2 import (
    ExpressionWarning,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionPolicySpec,
)
lazy from knarr.control.api.cel.budget import ExpressionError
lazy from knarr.control.api.cel.checker import check
lazy from knarr.control.api.cel.declarations import policy_scope, with_variables
lazy from knarr.control.api.cel.types import DYN, Type
lazy from knarr.control.api.checks.field_errors import FieldErrors
lazy from knarr.control.api.custom.cel_types import type_of
lazy from knarr.control.api.openapi import name_of, schemas_of

log = logging.getLogger(__name__)

KINDS_MAX = 10


async def run_policy_status(registry: Registry) -> None:
    """Check each policy again when its spec has changed. Runs until canceled."""
    kind = VALIDATING[0]
    cache = registry.feed.cache(kind)
    await registry.feed.ready.wait()
    while True:
        changes = cache.changes
        for item in list(cache.items(kind.registry_prefix)):
            if item.obj.status.observedGeneration != item.obj.metadata.generation:
                await _update(registry, meta.copy_of(item.obj))
        await cache.changed(changes)


async def _update(registry: Registry, policy: ValidatingAdmissionPolicy) -> None:
    await complete_policy(registry, policy)
    try:
        await registry.update(policy, "status")
    except errors.NotFound, errors.Conflict:
        return  # it has changed: the next round sees it
    except errors.ApiError as err:
        log.info("cannot update the status of a policy", extra={"policy": policy.metadata.name, "cause": err.message})


async def complete_policy(server: Registry, policy: ValidatingAdmissionPolicy) -> Basis:
    """Type-check a policy's expressions and put the warnings in its status, without storing the policy."""
    spec = policy.spec
    table = server.feed.kinds
    rules = [resource_rule.ruleWithOperations.rule for resource_rule in spec.matchConstraints.resourceRules]
    kinds = [
        kind
        for kind in table.served()
        if any(
            kind.plural in r.resources and kind.group in r.apiGroups and kind.version in r.apiVersions for r in rules
        )
    ]
    kinds.sort(key=lambda kind: (kind.group, kind.version, kind.kind))
    params = None
    with suppress(UnknownKind):
        params = table.by_kind(spec.paramKind.apiVersion, spec.paramKind.kind) if spec.paramKind.kind else None
    with suppress(TooLong):
        warnings = await compute(lambda: [*_warnings(spec, kinds[:KINDS_MAX], params)])
        policy.status.observedGeneration = policy.metadata.generation
        policy.status.typeChecking.Clear()
        policy.status.typeChecking.expressionWarnings.extend(warnings)
    return NOTHING


def _warnings(
    spec: ValidatingAdmissionPolicySpec, kinds: list[Kind], params: Kind | None
) -> Iterator[ExpressionWarning]:
    def cel_type(kind: Kind | None) -> Type:
        schemas = schemas_of([kind] if kind else [])
        return (kind and type_of(schemas[name_of(kind)], name_of(kind), schemas)) or DYN

    scopes = [
        with_variables(policy_scope(spec, cel_type(kind), cel_type(params)), spec.variables, FieldErrors())
        for kind in kinds
    ]
    for index, validation in enumerate(spec.validations):
        for field, text in (("expression", validation.Expression), ("messageExpression", validation.messageExpression)):
            problems = []
            if text:
                for kind, scope in zip(kinds, scopes, strict=True):
                    try:
                        check(text, scope)
                    except ExpressionError as err:
                        problems.append(f"{kind.group}/{kind.version}, Kind={kind.kind}: {err}\n")
            if problems:
                yield ExpressionWarning(fieldRef=f"spec.validations[{index}].{field}", warning="\n".join(problems))
