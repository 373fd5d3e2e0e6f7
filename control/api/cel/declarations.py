"""Variable declarations and expression validation for admission policies, webhooks and device selectors.

Source: the API references of ValidatingAdmissionPolicy, MutatingAdmissionPolicy, MatchCondition and CELDeviceSelector.
"""

from collections.abc import Iterable
from typing import Any

from knarr.control.api.cel.budget import EXPRESSION_COST_MAX, ExpressionError
from knarr.control.api.cel.checker import CheckResult, Scope, check
from knarr.control.api.cel.cost import estimate_cost
from knarr.control.api.cel.library.authorizer import PREFIX
from knarr.control.api.cel.types import (
    BOOL,
    DYN,
    INT,
    NULL,
    STRING,
    TIMESTAMP,
    Type,
    is_dynamic,
    list_of,
    map_of,
    object_of,
)
from knarr.control.api.checks.field_errors import FieldErrors

SELECTOR_BYTES_MAX = 10 * 1024


def _strings(names: str) -> dict[str, Type]:
    return dict.fromkeys(names.split(), STRING)


_KIND = object_of("kubernetes.GroupVersionKind", **_strings("group version kind"))
_RESOURCE = object_of("kubernetes.GroupVersionResource", **_strings("group version resource"))
_USER = object_of(
    "kubernetes.UserInfo", **_strings("username uid"), groups=list_of(STRING), extra=map_of(STRING, list_of(STRING))
)
REQUEST = object_of(
    "kubernetes.AdmissionRequest",
    **_strings("subResource requestSubResource name namespace __namespace__ operation"),
    kind=_KIND,
    requestKind=_KIND,
    resource=_RESOURCE,
    requestResource=_RESOURCE,
    userInfo=_USER,
    dryRun=BOOL,
    options=DYN,
)
_CONDITION = object_of(
    "kubernetes.NamespaceCondition", **_strings("status type message reason"), lastTransitionTime=TIMESTAMP
)
NAMESPACE = object_of(
    "kubernetes.Namespace",
    metadata=object_of(
        "kubernetes.NamespaceMetadata",
        **_strings("name generateName namespace uid UID resourceVersion"),
        **dict.fromkeys(("labels", "annotations"), map_of(STRING, STRING)),
        **dict.fromkeys(("creationTimestamp", "deletionTimestamp"), TIMESTAMP),
        **dict.fromkeys(("generation", "deletionGracePeriodSeconds"), INT),
        finalizers=list_of(STRING),
    ),
    spec=object_of("kubernetes.NamespaceSpec", finalizers=list_of(STRING)),
    status=object_of("kubernetes.NamespaceStatus", conditions=list_of(_CONDITION), phase=STRING),
)
ADMISSION = {
    **dict.fromkeys(("object", "oldObject"), DYN),
    "request": REQUEST,
    "namespaceObject": NAMESPACE,
    "authorizer": Type(f"{PREFIX}.Authorizer"),
    "authorizer.requestResource": Type(f"{PREFIX}.ResourceCheck"),
}
OBJECT = Type("Object")
JSON_PATCH = object_of("JSONPatch", **_strings("op from path"), value=DYN)
MUTATION = {"Object{}": OBJECT, "JSONPatch{}": JSON_PATCH}
RESULTS = {
    "condition": (BOOL,),
    "message": (STRING,),
    "annotation": (STRING, NULL),
    "applyConfiguration": (OBJECT,),
    "jsonPatch": (list_of(JSON_PATCH),),
    "variable": (),
}
"""The allowed result types for each use of an expression. An empty tuple allows any type."""


def _by_domain(value: Type) -> Type:
    return map_of(STRING.with_size(63), map_of(STRING.with_size(32), value, 32), 32)


DEVICE = object_of(
    "kubernetes.DRADevice",
    driver=STRING.with_size(63),
    allowMultipleAllocations=BOOL,
    attributes=_by_domain(DYN.with_size(64)),
    capacity=_by_domain(Type("kubernetes.Quantity")),
)


def policy_scope(spec: Any, object_: Type = DYN, params: Type = DYN) -> dict[str, Type]:
    """Return the types of the built-in variables, such as ``object``, that a policy's expressions can use."""
    return ADMISSION | {"object": object_, "oldObject": object_} | ({"params": params} if spec.paramKind.kind else {})


def with_variables(scope: Scope, variables: Iterable[Any], errors: FieldErrors) -> dict[str, Type]:
    """Check the ``variables`` of a policy, and add them to a scope. A variable can refer to earlier ones."""
    types: dict[str, Type] = {}
    scope = {**scope, "variables": Type("kubernetes.variables", fields=types.get)}
    for index, variable in enumerate(variables):
        path = f"spec.variables[{index}].expression"
        types[variable.Name] = validate_expression(variable.Expression, "variable", scope, path, errors)
    return scope


def validate_expression(text: str, purpose: str, scope: Scope, path: str, errors: FieldErrors) -> Type:
    """Type-check an expression and return its type. ``purpose``, such as "condition", determines the allowed types."""
    if purpose == "message":
        scope = {name: type_ for name, type_ in scope.items() if not name.startswith("authorizer")}
    checked = _try_check(text, scope, path, errors)
    expected = RESULTS[purpose]
    if checked is not None and expected and checked.type not in expected:
        description = expected[0] if len(expected) == 1 else f"one of [{' '.join(map(str, expected))}]"
        errors.invalid(path, text, f"must evaluate to {description} but got {checked.type}")
    return DYN if checked is None else checked.type


def validate_selector(text: str, path: str, errors: FieldErrors) -> None:
    """Check the expression of a device selector."""
    if len(text.encode()) > SELECTOR_BYTES_MAX:
        errors.too_long(path, SELECTOR_BYTES_MAX)
    elif checked := _try_check(text, {"device": DEVICE}, path, errors):
        if checked.type != BOOL and not is_dynamic(checked.type):
            errors.invalid(path, text, f"must evaluate to bool or the unknown type, not {checked.type}")
        elif estimate_cost(checked, DEVICE) > EXPRESSION_COST_MAX:
            errors.forbidden(path, "too complex, exceeds cost limit")


def _try_check(text: str, scope: Scope, path: str, errors: FieldErrors) -> CheckResult | None:
    if not text.strip():
        field = "valueExpression" if path.endswith(".valueExpression") else "expression"
        errors.required(path, f"{field} is not specified")
        return None
    try:
        return check(text, scope)
    except ExpressionError as err:
        errors.invalid(path, text, f"compilation failed: {err}")
        return None
