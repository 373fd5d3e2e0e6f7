"""Validation of DeviceClasses, DeviceTaintRules, ResourceSlices, ResourceClaims and ResourceClaimTemplates.

Source: Kubernetes, pkg/apis/resource/validation.
"""

import re
from collections.abc import Sequence
from itertools import permutations
from typing import Any

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.capacities import validate_request_policy
from knarr.control.api.validation.conditions import validate_conditions
from knarr.control.api.validation.objectmeta import validate_annotations, validate_labels
from knarr.control.api.validation.placement import validate_node_selector
from knarr.control.api.validation.resources import is_extended
from knarr.control.api.validation.volume_sources import DRIVER_MAX, validate_caseless_driver, validate_driver
from knarr.protos.k8s import resource_v1_pb2 as resource
lazy from knarr.control.api.cel.declarations import validate_selector

LIST_MAX, ALTERNATIVES_MAX, DEVICES_MAX, RESERVED_MAX = 32, 8, 128, 256
ATTRIBUTES_MAX = 32
POOL_MAX = 253
STATUS_CONDITIONS_MAX = 8
ADVANCED_DEVICES_MAX = 64
"""The maximum number of devices in a ResourceSlice that uses taints or counters."""
TAINTS_MAX = 16
COUNTER_SETS_MAX = 8
CONSUMPTIONS_MAX = 2
ADDRESSES_MAX = 16
DATA_BYTES_MAX = 10 << 10
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
IDENTIFIER_MAX, VALUE_MAX, CONDITIONS_MAX = 32, 64, 4
IDENTIFIER = "[A-Za-z_][A-Za-z0-9_]*"
NOT_IDENTIFIER = names.regex_error(
    "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric "
    "characters or '_'",
    IDENTIFIER,
    "my_name",
    "MY_NAME",
    "MyName",
)
NETWORK_BYTES_MAX = {"interfaceName": 256, "hardwareAddress": 128}
SEMVER = re.compile(r"((0|[1-9]\d*)\.){2}(0|[1-9]\d*)(-[0-9A-Za-z.-]+)?(\+[0-9A-Za-z.-]+)?")
AllocatedDevice = resource.AllocatedDeviceStatus | resource.DeviceRequestAllocationResult
NODE_SELECTIONS = ("nodeName", "nodeSelector", "allNodes")
NOT_REQUEST = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'"


def validate_class(class_: resource.DeviceClass, errors: FieldErrors) -> None:
    """Check the selectors and the configuration."""
    _validate_selectors(class_.spec.selectors, "spec.selectors", errors)
    _validate_configs(class_.spec.config, "spec.config", errors)
    name = class_.spec.extendedResourceName
    if class_.spec.HasField("extendedResourceName") and not is_extended(name):
        errors.invalid("spec.extendedResourceName", name, "must be a valid extended resource name")


def validate_claim(claim: resource.ResourceClaim, errors: FieldErrors) -> None:
    """Check the device requests, the allocation and the reservations."""
    _validate_device_claim(claim.spec.devices, "spec.devices", errors)
    status = claim.status
    if status.reservedFor and not status.HasField("allocation"):
        errors.forbidden("status.reservedFor", "may not be specified when `allocated` is not set")
    errors.max_items("status.reservedFor", status.reservedFor, RESERVED_MAX)
    errors.unique("status.reservedFor", (consumer.uid for consumer in status.reservedFor), status.reservedFor)
    for index, consumer in enumerate(status.reservedFor):
        for name in ("resource", "name", "uid"):
            if not getattr(consumer, name):
                errors.required(f"status.reservedFor[{index}].{name}")
    allocated = {*map(_device_id, status.allocation.devices.results)}
    errors.unique("status.devices", map(_device_id, status.devices), status.devices)
    for index, device in enumerate(status.devices):
        _validate_device_status(device, f"status.devices[{index}]", errors)
        if _device_id(device) not in allocated:
            errors.invalid(f"status.devices[{index}]", None, "must be an allocated device in the claim")


def validate_claim_update(new: resource.ResourceClaim, old: resource.ResourceClaim, errors: FieldErrors) -> None:
    """Forbid changes to a ResourceClaim's spec or existing allocation, and validate a new allocation."""
    validate_spec_update(new, old, errors)
    has_new_consumers = any(consumer not in old.status.reservedFor for consumer in new.status.reservedFor)
    if has_new_consumers and old.metadata.HasField("deletionTimestamp"):
        message = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set"
        errors.forbidden("status.reservedFor", message)
    if old.status.HasField("allocation") and new.status.HasField("allocation"):
        message = "field cannot be modified once set"
        errors.unchanged("status.allocation", new.status.allocation, old.status.allocation, message)
    elif new.status.HasField("allocation"):
        _validate_allocation(new.status.allocation, new.spec.devices, "status.allocation", errors)


def _validate_allocation(
    allocation: resource.AllocationResult, claim: resource.DeviceClaim, path: str, errors: FieldErrors
) -> None:
    errors.max_items(f"{path}.devices.results", allocation.devices.results, LIST_MAX)
    for index, result in enumerate(allocation.devices.results):
        at = f"{path}.devices.results[{index}]"
        _validate_request_name(result.request, claim, f"{at}.request", errors)
        _validate_device_id(result, at, errors)
        _validate_binding_conditions(result, at, errors)
        _validate_tolerations(result.tolerations, f"{at}.tolerations", errors)
    _validate_configs(allocation.devices.config, f"{path}.devices.config", errors, 2 * LIST_MAX)
    for index, config in enumerate(allocation.devices.config):
        at = f"{path}.devices.config[{index}]"
        errors.one_of(f"{at}.source", config.source, enum_of(config, "source"))
        _validate_request_names(config.requests, claim, f"{at}.requests", errors)
    if allocation.HasField("nodeSelector"):
        validate_node_selector(allocation.nodeSelector, f"{path}.nodeSelector", errors)


def _device_id(device: AllocatedDevice) -> tuple[str, ...]:
    return device.driver, device.pool, device.device, *[device.shareID] * device.HasField("shareID")


def _validate_device_id(device: AllocatedDevice, path: str, errors: FieldErrors) -> None:
    validate_driver(device.driver, f"{path}.driver", errors)
    _validate_pool_name(device.pool, f"{path}.pool", errors)
    errors.invalid_for_each(f"{path}.device", device.device, names.dns_label(device.device))
    if device.HasField("shareID") and not UUID.fullmatch(device.shareID):
        message = "must be a lowercase UUID in 8-4-4-4-12 format"
        errors.invalid(f"{path}.shareID", device.shareID, message)


def _validate_pool_name(name: str, path: str, errors: FieldErrors) -> None:
    if not name:
        errors.required(path)
        return
    if len(name) > POOL_MAX:
        errors.too_long(path, POOL_MAX)
    for part in name.split("/"):
        errors.invalid_for_each(path, part, names.dns_subdomain(part))


def _validate_device_status(device: resource.AllocatedDeviceStatus, path: str, errors: FieldErrors) -> None:
    _validate_device_id(device, path, errors)
    errors.max_items(f"{path}.conditions", device.conditions, STATUS_CONDITIONS_MAX)
    validate_conditions(device.conditions, errors, f"{path}.conditions")
    if device.data.raw:
        _validate_data(device.data.raw, f"{path}.data", errors)
    errors.max_items(f"{path}.networkData.ips", device.networkData.ips, ADDRESSES_MAX)
    for name, limit in NETWORK_BYTES_MAX.items():
        if len(getattr(device.networkData, name).encode()) > limit:
            errors.too_long(f"{path}.networkData.{name}", limit)
    errors.unique(f"{path}.networkData.ips", device.networkData.ips)
    for index, address in enumerate(device.networkData.ips):
        if names.cidr(address):
            message = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)"
            errors.invalid(f"{path}.networkData.ips[{index}]", address, message)


def _validate_item_names(items: Sequence[Any], path: str, errors: FieldErrors, shows_items: bool = True) -> None:
    errors.unique(path, (item.name for item in items), items if shows_items else ())
    for index, item in enumerate(items):
        errors.invalid_for_each(f"{path}[{index}].name", item.name, names.dns_label(item.name))


def validate_template(template: resource.ResourceClaimTemplate, errors: FieldErrors) -> None:
    """Check the device requests of the template."""
    validate_labels(template.spec.metadata.labels, "spec.metadata.labels", errors)
    validate_annotations(template.spec.metadata.annotations, "spec.metadata.annotations", errors)
    _validate_device_claim(template.spec.spec.devices, "spec.spec.devices", errors)


def validate_spec_update(
    new: resource.ResourceClaim | resource.ResourceClaimTemplate,
    old: resource.ResourceClaim | resource.ResourceClaimTemplate,
    errors: FieldErrors,
) -> None:
    """Forbid any change to ``spec``."""
    errors.unchanged("spec", new.spec, old.spec)


def _validate_device_claim(claim: resource.DeviceClaim, path: str, errors: FieldErrors) -> None:
    errors.max_items(f"{path}.requests", claim.requests, LIST_MAX)
    _validate_item_names(claim.requests, f"{path}.requests", errors)
    for index, request in enumerate(claim.requests):
        at = f"{path}.requests[{index}]"

        rule = "exactly one of `exactly` or `firstAvailable` is required"
        if request.HasField("exactly") and request.firstAvailable:
            errors.invalid(at, NULL, f"{rule}, but multiple fields are set")
            continue
        if not request.HasField("exactly") and not request.firstAvailable:
            errors.required(at, rule)
        if request.HasField("exactly"):
            _validate_request(request.exactly, f"{at}.exactly", errors)
        errors.max_items(f"{at}.firstAvailable", request.firstAvailable, ALTERNATIVES_MAX)
        _validate_item_names(request.firstAvailable, f"{at}.firstAvailable", errors)
        for number, alternative in enumerate(request.firstAvailable):
            subrequest_path = f"{at}.firstAvailable[{number}]"

            _validate_request(alternative, subrequest_path, errors)
    errors.max_items(f"{path}.constraints", claim.constraints, LIST_MAX)
    for index, constraint in enumerate(claim.constraints):
        _validate_request_names(constraint.requests, claim, f"{path}.constraints[{index}].requests", errors)
        field = "matchAttribute" if constraint.HasField("matchAttribute") else "distinctAttribute"
        if constraint.HasField(field):
            _validate_qualified_attribute(getattr(constraint, field), f"{path}.constraints[{index}].{field}", errors)
        else:
            message = 'exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields are set'
            errors.required(f"{path}.constraints[{index}]", message)
    _validate_configs(claim.config, f"{path}.config", errors)
    for index, config in enumerate(claim.config):
        _validate_request_names(config.requests, claim, f"{path}.config[{index}].requests", errors)


def _validate_request(
    request: resource.ExactDeviceRequest | resource.DeviceSubRequest, path: str, errors: FieldErrors
) -> None:
    """Check the class, the selectors, the count and the tolerations of a device request."""
    rule = names.long_name if isinstance(request, resource.DeviceSubRequest) else names.dns_subdomain
    errors.name(f"{path}.deviceClassName", request.deviceClassName, rule)
    _validate_selectors(request.selectors, f"{path}.selectors", errors)
    errors.one_of(f"{path}.allocationMode", request.allocationMode, enum_of(request, "allocationMode"))
    if request.allocationMode == "All" and request.count:
        errors.invalid(f"{path}.count", request.count, "must not be specified when allocationMode is 'All'")
    if request.allocationMode == "ExactCount" and request.count <= 0:
        errors.invalid(f"{path}.count", request.count, "must be greater than zero")
    for name in request.capacity.requests:
        _validate_attribute_name(name, f"{path}.capacity.requests", errors)
    _validate_tolerations(request.tolerations, f"{path}.tolerations", errors)


def _validate_tolerations(tolerations: Sequence[resource.DeviceToleration], path: str, errors: FieldErrors) -> None:
    for index, toleration in enumerate(tolerations):
        at = f"{path}[{index}]"
        if toleration.key:
            errors.name(f"{at}.key", toleration.key, names.qualified)
        if toleration.operator == "Equal":
            errors.invalid_for_each(f"{at}.value", toleration.value, names.label_value(toleration.value))
        errors.one_of(f"{at}.operator", toleration.operator, enum_of(toleration, "operator"))
        errors.one_of(f"{at}.effect", toleration.effect, enum_of(toleration, "effect"), required=False)
        if toleration.operator == "Exists" and toleration.value:
            errors.invalid(f"{at}.value", toleration.value, "must be empty for operator `Exists`")


def _validate_selectors(selectors: Sequence[resource.DeviceSelector], path: str, errors: FieldErrors) -> None:
    errors.max_items(path, selectors, LIST_MAX)
    for index, selector in enumerate(selectors):
        if not selector.HasField("cel"):
            errors.required(f"{path}[{index}].cel")
            continue
        validate_selector(selector.cel.expression, f"{path}[{index}].cel.expression", errors)


def _validate_configs(configs: Sequence[Any], path: str, errors: FieldErrors, limit: int = LIST_MAX) -> None:
    errors.max_items(path, configs, limit)
    for index, config in enumerate(configs):
        at = f"{path}[{index}].opaque"
        if not config.deviceConfiguration.HasField("opaque"):
            errors.required(at)
            continue
        opaque = config.deviceConfiguration.opaque
        validate_caseless_driver(opaque.driver, f"{at}.driver", errors)
        _validate_data(opaque.parameters.raw, f"{at}.parameters", errors)


def _validate_data(raw: bytes, path: str, errors: FieldErrors) -> None:
    """Check that the data for a driver is a small JSON object."""
    if not raw:
        errors.required(path)
    elif len(raw) > DATA_BYTES_MAX:
        errors.too_long(path, DATA_BYTES_MAX)
    elif not raw.lstrip().startswith(b"{"):
        errors.invalid(path, "<value omitted>", "must be a valid JSON object")


def _validate_request_names(
    requests: Sequence[str], claim: resource.DeviceClaim, path: str, errors: FieldErrors
) -> None:
    errors.max_items(path, requests, LIST_MAX)
    errors.unique(path, requests)
    for index, name in enumerate(requests):
        _validate_request_name(name, claim, f"{path}[{index}]", errors)


def _validate_request_name(name: str, claim: resource.DeviceClaim, path: str, errors: FieldErrors) -> None:
    """Check that the name refers to a request in the claim, or to a subrequest as ``request/subrequest``."""
    known = {request.name for request in claim.requests}
    known |= {
        f"{request.name}/{subrequest.name}" for request in claim.requests for subrequest in request.firstAvailable
    }
    for part in name.split("/"):
        errors.invalid_for_each(path, part, names.dns_label(part))
    if name not in known:
        errors.invalid(path, name, NOT_REQUEST)


def validate_slice(resource_slice: resource.ResourceSlice, errors: FieldErrors) -> None:
    """Check the driver, the pool, the node selection, and each device."""
    spec = resource_slice.spec
    validate_driver(spec.driver, "spec.driver", errors)
    _validate_pool_name(spec.pool.name, "spec.pool.name", errors)
    if spec.pool.generation < 0:
        errors.invalid("spec.pool.generation", spec.pool.generation, "must be greater than or equal to zero")
    if spec.pool.resourceSliceCount <= 0:
        errors.invalid("spec.pool.resourceSliceCount", spec.pool.resourceSliceCount, "must be greater than zero")
    _validate_nodes(spec, (*NODE_SELECTIONS, "perDeviceNodeSelection"), "spec", errors)
    if spec.HasField("nodeSelector") and len(terms := spec.nodeSelector.nodeSelectorTerms) != 1:
        errors.invalid("spec.nodeSelector.nodeSelectorTerms", terms, "must have exactly one node selector term")
    if spec.sharedCounters and spec.devices:
        errors.invalid("spec", "", "only one of `sharedCounters` or `devices` is allowed")
    _validate_counters(spec.sharedCounters, "name", "spec.sharedCounters", errors)
    errors.max_items("spec.sharedCounters", spec.sharedCounters, COUNTER_SETS_MAX)
    is_advanced = any(device.taints or device.consumesCounters for device in spec.devices)
    errors.max_items("spec.devices", spec.devices, ADVANCED_DEVICES_MAX if is_advanced else DEVICES_MAX)
    _validate_item_names(spec.devices, "spec.devices", errors, shows_items=False)
    for index, device in enumerate(spec.devices):
        _validate_device(device, f"spec.devices[{index}]", errors)
        if spec.perDeviceNodeSelection:
            _validate_nodes(device, NODE_SELECTIONS, f"spec.devices[{index}]", errors)
        elif any(map(device.HasField, NODE_SELECTIONS)):
            condition = "if `perDeviceNodeSelection` is set to true in the ResourceSlice spec"
            errors.invalid(
                f"spec.devices[{index}]", NULL, f"`nodeName`, `nodeSelector` and `allNodes` can only be set {condition}"
            )


def _validate_nodes(owner: Any, fields: Sequence[str], path: str, errors: FieldErrors) -> None:
    """Check that a ResourceSlice or device sets exactly one of the node selection ``fields``."""
    chosen = []
    for name in filter(owner.HasField, fields):
        if getattr(owner, name):
            chosen.append(f"`{name}`")
        else:
            expected = "a non-empty string" if name == "nodeName" else "true"
            errors.invalid(f"{path}.{name}", getattr(owner, name), f"must be either unset or set to {expected}")
    rule = f"exactly one of `{'`, `'.join(fields)}` is required"
    if not chosen:
        errors.required(path, rule)
    elif len(chosen) > 1:
        errors.invalid(path, f"{{{', '.join(chosen)}}}", f"{rule}, but multiple fields are set")
    if owner.nodeName:
        errors.name(f"{path}.nodeName", owner.nodeName, names.dns_subdomain)
    if owner.HasField("nodeSelector"):
        validate_node_selector(owner.nodeSelector, f"{path}.nodeSelector", errors)


def _validate_counters(sets: Sequence[Any], key: str, path: str, errors: FieldErrors) -> None:
    errors.unique(path, (getattr(item, key) for item in sets), sets)
    for index, item in enumerate(sets):
        errors.name(f"{path}[{index}].{key}", getattr(item, key), names.short_name)
        errors.max_items(f"{path}[{index}].counters", item.counters, LIST_MAX)
        for name in sorted(item.counters) or [""]:
            errors.name(f"{path}[{index}].counters", name, names.short_name)


def _validate_qualified_attribute(name: str, path: str, errors: FieldErrors) -> None:
    domain, slash, identifier = name.rpartition("/")
    if len(domain) > DRIVER_MAX:
        errors.too_long(path, DRIVER_MAX)
    if slash:
        problems = [f"prefix: {problem}" for problem in names.long_name(domain)]
        errors.invalid_for_each(path, domain, problems if domain else ["prefix must not be empty"])
    else:
        errors.invalid(path, name, "a fully qualified name must be a domain and a name separated by a slash")
    _validate_attribute_name(identifier, path, errors)


def _validate_attribute_name(name: str, path: str, errors: FieldErrors) -> None:
    domain, slash, identifier = name.rpartition("/")
    if domain:
        validate_driver(domain, path, errors)
    elif slash:
        errors.invalid(path, "", "the domain must not be empty")
    if len(identifier) > IDENTIFIER_MAX:
        errors.too_long(path, IDENTIFIER_MAX)
    if slash and not identifier:
        errors.invalid(path, "", "the name must not be empty")
    elif not re.fullmatch(IDENTIFIER, identifier):
        errors.invalid(path, identifier, NOT_IDENTIFIER)


def _validate_binding_conditions(
    device: resource.Device | resource.DeviceRequestAllocationResult, path: str, errors: FieldErrors
) -> None:
    for field, other in permutations(("bindingConditions", "bindingFailureConditions")):
        conditions = getattr(device, field)
        at = f"{path}.{field}"
        errors.max_items(at, conditions, CONDITIONS_MAX)
        errors.unique(at, conditions)
        for index, condition in enumerate(conditions):
            errors.invalid_for_each(f"{at}[{index}]", condition, names.qualified(condition))
        if not conditions and getattr(device, other):
            errors.invalid(at, NULL, f"{field} are required to use {other}")
    for index, condition in enumerate(device.bindingFailureConditions):
        if condition in device.bindingConditions[:CONDITIONS_MAX]:
            message = "bindingFailureConditions must not overlap with bindingConditions"
            errors.invalid(f"{path}.bindingFailureConditions[{index}]", condition, message)


def _validate_device(device: resource.Device, path: str, errors: FieldErrors) -> None:
    if (count := len(device.attributes) + len(device.capacity)) > ATTRIBUTES_MAX:
        errors.invalid(path, count, f"the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}")
    for name, attribute in device.attributes.items():
        _validate_one_value(attribute, f"{path}.attributes[{name}]", errors)
        _validate_attribute_name(name, f"{path}.attributes", errors)
        if attribute.HasField("version") and not SEMVER.fullmatch(attribute.version):
            message = "must be a string compatible with semver.org spec 2.0.0"
            errors.invalid(f"{path}.attributes[{name}].version", attribute.version, message)
        for field, value in attribute.ListFields():
            if isinstance(value, str) and len(value.encode()) > VALUE_MAX:
                errors.too_long(f"{path}.attributes[{name}].{field.name}", VALUE_MAX)
    for name, capacity in device.capacity.items():
        _validate_attribute_name(name, f"{path}.capacity", errors)
        if capacity.HasField("requestPolicy") and not device.allowMultipleAllocations:
            errors.forbidden(f"{path}.capacity[{name}].requestPolicy", "allowMultipleAllocations must be true")
        else:
            validate_request_policy(capacity, f"{path}.capacity[{name}].requestPolicy", errors)
    errors.max_items(f"{path}.consumesCounters", device.consumesCounters, CONSUMPTIONS_MAX)
    errors.max_items(f"{path}.taints", device.taints, TAINTS_MAX)
    _validate_counters(device.consumesCounters, "counterSet", f"{path}.consumesCounters", errors)
    _validate_binding_conditions(device, path, errors)
    for index, taint in enumerate(device.taints):
        _validate_taint(taint, f"{path}.taints[{index}]", errors)


def _validate_one_value(attribute: resource.DeviceAttribute, path: str, errors: FieldErrors) -> None:
    chosen = [field.name for field, _ in attribute.ListFields()]
    choices = "one of: `int`, `bool`, `string`, `version`, `ints`, `bools`, `strings`, `versions`"
    if not chosen:
        errors.invalid(path, "", f"must specify {choices}")
    elif len(chosen) > 1:
        errors.invalid(path, f"{{{', '.join(chosen)}}}", f"must specify exactly {choices}")


def _validate_taint(taint: resource.DeviceTaint, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(f"{path}.key", taint.key, names.qualified(taint.key))
    errors.invalid_for_each(f"{path}.value", taint.value, names.label_value(taint.value))
    errors.one_of(f"{path}.effect", taint.effect, enum_of(taint, "effect"))


def validate_slice_update(new: resource.ResourceSlice, old: resource.ResourceSlice, errors: FieldErrors) -> None:
    """Forbid changes to a ResourceSlice's driver, node name and pool name."""
    errors.immutable("spec.driver", new.spec.driver, old.spec.driver)
    errors.immutable("spec.pool.name", new.spec.pool.name, old.spec.pool.name)
    errors.immutable_field("nodeName", new.spec, old.spec)


def validate_taint_rule(rule: resource.DeviceTaintRule, errors: FieldErrors) -> None:
    """Check the selector, the taint and the conditions."""
    selector = rule.spec.deviceSelector
    if selector.HasField("driver"):
        validate_driver(selector.driver, "spec.deviceSelector.driver", errors)
    if selector.HasField("pool"):
        _validate_pool_name(selector.pool, "spec.deviceSelector.pool", errors)
    if selector.HasField("device"):
        errors.invalid_for_each("spec.deviceSelector.device", selector.device, names.dns_label(selector.device))
    _validate_taint(rule.spec.taint, "spec.taint", errors)
    errors.max_items("status.conditions", rule.status.conditions, STATUS_CONDITIONS_MAX)
    validate_conditions(rule.status.conditions, errors, "status.conditions")
