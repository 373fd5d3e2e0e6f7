"""Validation of probes and lifecycle hooks."""

from typing import Any

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.intstr_pb2 import IntOrString

HANDLERS = ("exec", "httpGet", "tcpSocket", "grpc", "sleep")


def validate_probe(name: str, probe: core.Probe, path: str, errors: FieldErrors) -> None:
    """Check a probe's handler, times and thresholds."""
    validate_handler(probe.handler, path, 0, errors)
    for field in ("initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"):
        errors.at_least(f"{path}.{field}", getattr(probe, field), 0)
    at = f"{path}.terminationGracePeriodSeconds"
    grace_s = probe.terminationGracePeriodSeconds
    has_grace = probe.HasField("terminationGracePeriodSeconds")
    if has_grace and grace_s <= 0:
        errors.invalid(at, grace_s, "must be greater than 0")
    if name == "readinessProbe":
        if has_grace:
            errors.invalid(at, grace_s, "must not be set for readinessProbes")
    elif probe.successThreshold != 1:
        errors.invalid(f"{path}.successThreshold", probe.successThreshold, "must be 1")


def validate_handler(
    handler: core.ProbeHandler | core.LifecycleHandler, path: str, grace_s: int, errors: FieldErrors
) -> None:
    """Check that a probe or hook has exactly one valid action. ``grace_s`` is the pod's grace period."""
    known = handler.DESCRIPTOR.fields_by_name
    present = [name for name in HANDLERS if name in known and handler.HasField(name)]
    for name in present[:1]:
        _validate_action(name, getattr(handler, name), f"{path}.{name}", grace_s, errors)
    for name in present[1:]:
        errors.forbidden(f"{path}.{name}", "may not specify more than 1 handler type")
    if not present:
        errors.required(path, "must specify a handler type")


def _validate_action(name: str, action: Any, path: str, grace_s: int, errors: FieldErrors) -> None:
    if name == "exec" and not action.command:
        errors.required(f"{path}.command")
    elif name == "httpGet":
        validate_target(action.port, f"{path}.port", errors)
        errors.enum(path, action, "scheme")
        for header in action.httpHeaders:
            errors.invalid_for_each(f"{path}.httpHeaders", header.name, names.header(header.name))
    elif name == "tcpSocket":
        validate_target(action.port, f"{path}.port", errors)
    elif name == "grpc":
        errors.invalid_for_each(f"{path}.port", action.port, names.port(action.port))
    elif name == "sleep" and not 0 <= action.seconds <= grace_s:
        message = f"must be non-negative and less than terminationGracePeriodSeconds ({grace_s})"
        errors.invalid(path, action.seconds, message)


def validate_target(target: IntOrString, path: str, errors: FieldErrors) -> None:
    """Check a port that is specified by number or by name."""
    if target.type == 1:
        errors.invalid_for_each(path, target.strVal, names.port_name(target.strVal))
    else:
        errors.invalid_for_each(path, target.intVal, names.port(target.intVal))
