"""Validation of a device's ``requestPolicy``, which restricts the amounts of a capacity that claims can request.

Source: validateRequestPolicy in Kubernetes' pkg/apis/resource/validation.
"""

from fractions import Fraction
from itertools import pairwise
from math import ceil

from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.formats import quantity
from knarr.protos.k8s import resource_v1_pb2 as resource
from knarr.protos.k8s.resource_pb2 import Quantity

VALUES_MAX = 10


def validate_request_policy(capacity: resource.DeviceCapacity, path: str, errors: FieldErrors) -> None:
    """Check that the policy has either a list or a range of amounts, which must include its default."""
    policy = capacity.requestPolicy
    if policy.validValues and policy.HasField("validRange"):
        message = 'exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time'
        errors.forbidden(path, message)
    elif policy.validValues or policy.HasField("validRange"):
        field = "validValues" if policy.validValues else "validRange"
        if not policy.HasField("default"):
            errors.required(f"{path}.default", f"required when {field} is defined")
        elif policy.validValues:
            _validate_values(capacity, f"{path}.{field}", errors)
        else:
            _validate_range(capacity, f"{path}.{field}", errors)


def _validate_values(capacity: resource.DeviceCapacity, path: str, errors: FieldErrors) -> None:
    policy = capacity.requestPolicy
    errors.max_items(path, policy.validValues, VALUES_MAX)
    for index, (before, option) in enumerate(pairwise(policy.validValues), 1):
        if _value(option) < _value(before):
            errors.invalid(f"{path}[{index}]", option.string, "values must be sorted in ascending order")
    for index, option in enumerate(policy.validValues):
        _at_most(option, capacity.value, f"{path}[{index}]", "option is larger than capacity value", errors)
    errors.unique(path, (str(ceil(_value(option))) for option in policy.validValues))
    if _value(policy.default) not in map(_value, policy.validValues):
        errors.invalid(path, policy.default.string, "default value is not valid according to the requestPolicy")


def _validate_range(capacity: resource.DeviceCapacity, path: str, errors: FieldErrors) -> None:
    default = capacity.requestPolicy.default
    bounds = capacity.requestPolicy.validRange
    if not bounds.HasField("min"):
        errors.required(f"{path}.min", "required when validRange is defined")
        return
    _at_most(bounds.min, capacity.value, f"{path}.min", "min is larger than capacity value", errors)
    if _value(default) < _value(bounds.min):
        errors.invalid(f"{path}.default", default.string, f"default is less than min: {bounds.min.string}")
    if bounds.HasField("max"):
        _at_most(bounds.min, bounds.max, f"{path}.max", "min is larger than max", errors)
        _at_most(bounds.max, capacity.value, f"{path}.max", "max is larger than capacity value", errors)
        _at_most(default, bounds.max, f"{path}.default", "default is more than max", errors)
    if bounds.HasField("step"):
        amounts = {"default": default} | {field.name: amount for field, amount in bounds.ListFields()}
        _validate_step(amounts, capacity.value, path, errors)


def _validate_step(amounts: dict[str, Quantity], capacity: Quantity, path: str, errors: FieldErrors) -> None:
    """Check that whole steps lead from the minimum to the default and the maximum, which are all in ``amounts``.

    As in Kubernetes without the feature gate DRAFractionalCapacityRange, the amounts are rounded up for this check.
    """
    step = amounts["step"]
    least = amounts["min"]
    if _value(step) <= 0:
        errors.invalid(f"{path}.step", step.string, "must be greater than zero")
        return
    second = _value(least) + _value(step)
    if second > _value(capacity):
        first_term = least if _value(least) else step
        text = quantity.format_value(second, "binary" if first_term.string.endswith("i") else "decimal")
        message = f"one step {text} is larger than capacity value: {capacity.string or 0}"
        errors.invalid(f"{path}.step", step.string, message)
    for name, amount in amounts.items():
        if _value(amount) < 0:
            errors.invalid(f"{path}.{name}", amount.string, "must be greater than or equal to 0")
        elif name in ("default", "max") and (ceil(_value(amount)) - ceil(_value(least))) % ceil(_value(step)):
            message = f"value is not a multiple of a given step ({step.string}) from ({least.string})"
            errors.invalid(f"{path}.step", amount.string, message)


def _at_most(amount: Quantity, limit: Quantity, path: str, message: str, errors: FieldErrors) -> None:
    if _value(amount) > _value(limit):
        errors.invalid(path, amount.string, f"{message}: {limit.string or 0}")


def _value(amount: Quantity) -> Fraction:
    return quantity.parse(amount.string or "0")
