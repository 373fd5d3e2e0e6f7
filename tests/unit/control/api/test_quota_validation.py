"""Validation of ResourceQuotas and LimitRanges, including immutable fields."""

from collections.abc import Callable
from typing import Any

import pytest

from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.codec import from_json
from knarr.control.api.validation import validate_update
from knarr.control.api.validation.quotas import validate_limit_range, validate_quota, validate_quota_update


def quota(hard: dict[str, Any] | None = None, **spec: Any) -> Any:
    metadata = {"name": "q", "namespace": "default"}
    return from_json(
        {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": hard, **spec}}
    )


def scoped_quota(scope: str, operator: str = "Exists", *values: str, **hard: str) -> Any:
    condition = {"scopeName": scope, "operator": operator, "values": list(values)}
    return quota(hard or {"pods": "1"}, scopeSelector={"matchExpressions": [condition]})


def limits(type_: str = "Container", *more: dict[str, Any], **item: Any) -> Any:
    metadata = {"name": "l", "namespace": "default"}
    spec = {"limits": [{"type": type_, **item}, *more]}
    return from_json({"apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": spec})


def error_messages(rule: Callable[..., None], *objects: Any) -> list[str]:
    errors = FieldErrors()
    rule(*objects, errors)
    return [f"{cause.field}: {cause.message}" for cause in errors.causes]


@pytest.mark.parametrize(
    "obj",
    [
        quota(
            {"cpu": "1500m", "limits.memory": "1Gi", "pods": 10, "requests.storage": "5Gi", "services.nodeports": "0"}
        ),
        quota({"count/deployments.apps": "4", "requests.nvidia.com/gpu": "2", "hugepages-2Mi": "4Mi"}),
        quota({"gold.storageclass.storage.k8s.io/requests.storage": "500Gi", "requests.hugepages-1Gi": "1Gi"}),
        quota({"pods": "1", "cpu": "2"}, scopes=["NotBestEffort", "Terminating"]),
        quota({"pods": "1", "count/secrets": "1"}, scopes=["BestEffort"]),
        scoped_quota("PriorityClass", "In", "high"),
        scoped_quota("CrossNamespacePodAffinity"),
        scoped_quota("VolumeAttributesClass", "NotIn", "gold", persistentvolumeclaims="3"),
    ],
)
def test_valid_quotas_pass(obj: Any) -> None:
    assert error_messages(validate_quota, obj) == []


@pytest.mark.parametrize(
    ("obj", "fault"),
    [
        (quota({"cpu": "-1"}), 'spec.hard[cpu]: Invalid value: "-1": must be greater than or equal to 0'),
        (quota({"pods": "1500m"}), 'spec.hard[pods]: Invalid value: "1500m": must be an integer'),
        (
            quota({"count/secrets": "0.5"}),
            'spec.hard[count/secrets]: Invalid value: "500m": must be an integer',
        ),
        (
            quota({"storage": "1"}),
            'spec.hard[storage]: Invalid value: "storage": must be a standard resource for quota',
        ),
        (quota({"pods": "1"}, scopes=["Idle"]), 'spec.scopes: Invalid value: ["Idle"]: unsupported scope'),
        (
            quota({"cpu": "1"}, scopes=["BestEffort"]),
            'spec.scopes: Invalid value: ["BestEffort"]: unsupported scope applied to resource',
        ),
        (
            quota({"secrets": "1"}, scopes=["Terminating"]),
            'spec.scopes: Invalid value: ["Terminating"]: unsupported scope applied to resource',
        ),
        (
            quota({"pods": "1"}, scopes=["Terminating", "NotTerminating"]),
            'spec.scopes: Invalid value: ["Terminating","NotTerminating"]: conflicting scopes',
        ),
        (
            scoped_quota("PriorityClass", "In"),
            "spec.scopeSelector.matchExpressions.values: Required value: "
            "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
        ),
        (
            scoped_quota("PriorityClass", "Exists", "high"),
            'spec.scopeSelector.matchExpressions.values: Invalid value: ["high"]: '
            "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
        ),
        (
            scoped_quota("PriorityClass", "Like", "high"),
            'spec.scopeSelector.matchExpressions.operator: Invalid value: "Like": not a valid selector operator',
        ),
        (
            scoped_quota("PriorityClass", secrets="1"),
            "spec.scopeSelector.matchExpressions: Invalid value: "
            '{"MatchExpressions":[{"ScopeName":"PriorityClass","Operator":"Exists","Values":null}]}: '
            "unsupported scope applied to resource",
        ),
        (
            scoped_quota("BestEffort", "DoesNotExist"),
            'spec.scopeSelector.matchExpressions.operator: Invalid value: "DoesNotExist": '
            "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, "
            "ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or "
            "ResourceQuotaScopeCrossNamespacePodAffinity",
        ),
    ],
)
def test_invalid_quotas_are_reported_by_field(obj: Any, fault: str) -> None:
    assert error_messages(validate_quota, obj) == [fault]


def test_an_unknown_resource_causes_both_errors() -> None:
    assert error_messages(validate_quota, quota({"gpus": "1"})) == [
        'spec.hard[gpus]: Invalid value: "gpus": must be a standard resource type or fully qualified',
        'spec.hard[gpus]: Invalid value: "gpus": must be a standard resource for quota',
    ]


def test_the_status_of_a_quota_obeys_the_same_rules() -> None:
    obj = quota({"pods": "1"})
    obj.status.hard["pods"].string = "-1"
    obj.status.used["cpu"].string = "many"
    hard, used = error_messages(validate_quota, obj)
    assert hard == 'status.hard[pods]: Invalid value: "-1": must be greater than or equal to 0'
    assert used.startswith("status.used[cpu]: Invalid value: \"many\": 'many' is not a quantity")


def test_the_scopes_of_a_quota_are_immutable() -> None:
    old, new = (quota({"pods": "1"}, scopes=scopes) for scopes in (["Terminating", "BestEffort"], ["BestEffort"]))
    reordered = quota({"pods": "5"}, scopes=["BestEffort", "Terminating"])
    assert error_messages(validate_quota_update, reordered, old) == []
    immutable = 'spec.scopes: Invalid value: ["BestEffort"]: field is immutable'
    assert error_messages(validate_quota_update, new, old) == [immutable]


def test_a_quota_that_predates_validation_can_be_updated() -> None:
    old = quota({"cpu": "-1"})
    new = quota({"cpu": "-1"})
    worse = quota({"cpu": "-2"})
    new.metadata.labels["a"] = "b"
    for obj in (old, new, worse):
        obj.metadata.resourceVersion = "1"
    assert validate_update(new, old) == []
    assert [cause.field for cause in validate_update(worse, old)] == ["spec.hard[cpu]"]


@pytest.mark.parametrize(
    "obj",
    [
        limits(
            min={"cpu": "100m"},
            defaultRequest={"cpu": "200m"},
            default={"cpu": "500m"},
            max={"cpu": "1"},
            maxLimitRequestRatio={"cpu": "10"},
        ),
        limits("Pod", {"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}, max={"memory": "1Gi"}),
        limits(
            max={"nvidia.com/gpu": "1", "hugepages-2Mi": "2Mi"}, min={"cpu": "0"}, maxLimitRequestRatio={"cpu": "2"}
        ),
        limits("acme.io/Volume", max={"storage": "1Gi"}),
    ],
)
def test_valid_limit_ranges_pass(obj: Any) -> None:
    assert error_messages(validate_limit_range, obj) == []


@pytest.mark.parametrize(
    ("obj", "fault"),
    [
        (limits("Node"), 'type: Invalid value: "Node": must be a standard limit type or fully qualified'),
        (
            limits("Pod", max={"pods": "1"}),
            'max[pods]: Invalid value: "pods": must be a standard resource for containers',
        ),
        (
            limits(max={"requests.acme.io/gpu": "1"}),
            'max[requests.acme.io/gpu]: Invalid value: "requests.acme.io/gpu": '
            "doesn't follow extended resource name standard",
        ),
        (limits("Pod", default={"cpu": "1"}), "default: Forbidden: may not be specified when `type` is 'Pod'"),
        (
            limits("Pod", defaultRequest={"cpu": "1"}),
            "defaultRequest: Forbidden: may not be specified when `type` is 'Pod'",
        ),
        (
            limits("PersistentVolumeClaim"),
            "limits: Required value: either minimum or maximum storage value is required, but neither was provided",
        ),
        (
            limits(min={"cpu": "2"}, max={"cpu": "1"}),
            'min[cpu]: Invalid value: "2": min value 2 is greater than max value 1',
        ),
        (
            limits(min={"cpu": "2"}, defaultRequest={"cpu": "1"}),
            'defaultRequest[cpu]: Invalid value: "1": min value 2 is greater than default request value 1',
        ),
        (
            limits(defaultRequest={"cpu": "2"}, max={"cpu": "1500m"}),
            'defaultRequest[cpu]: Invalid value: "2": default request value 2 is greater than max value 1500m',
        ),
        (
            limits(defaultRequest={"cpu": "2"}, default={"cpu": "1"}),
            'defaultRequest[cpu]: Invalid value: "2": default request value 2 is greater than default limit value 1',
        ),
        (
            limits(min={"cpu": "2"}, default={"cpu": "1"}),
            'default[cpu]: Invalid value: "1": min value 2 is greater than default value 1',
        ),
        (
            limits(default={"cpu": "2"}, max={"cpu": "1"}),
            'default[cpu]: Invalid value: "2": default value 2 is greater than max value 1',
        ),
        (
            limits(default={"acme.io/gpu": "2"}, defaultRequest={"acme.io/gpu": "1"}),
            'defaultRequest[acme.io/gpu]: Invalid value: "1": '
            "default value 2 must equal to defaultRequest value 1 in acme.io/gpu",
        ),
        (
            limits(maxLimitRequestRatio={"cpu": "900m"}),
            'maxLimitRequestRatio[cpu]: Invalid value: "900m": ratio 900m is less than 1',
        ),
        (
            limits(min={"cpu": "1"}, max={"cpu": "2"}, maxLimitRequestRatio={"cpu": "3"}),
            'maxLimitRequestRatio[cpu]: Invalid value: "3": ratio 3 is greater than max/min = 2.000000',
        ),
    ],
)
def test_invalid_limit_ranges_are_reported_by_field(obj: Any, fault: str) -> None:
    assert error_messages(validate_limit_range, obj) == [f"spec.limits[0].{fault}"]


def test_a_duplicate_limit_type_is_rejected() -> None:
    obj = limits("Pod", {"type": "Pod"}, max={"cpu": "1"})
    assert error_messages(validate_limit_range, obj) == ['spec.limits[1].type: Duplicate value: "Pod"']
