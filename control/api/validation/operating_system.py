"""Validation of the fields of a pod that depend on its operating system."""

import re
from collections.abc import Iterator
from typing import Any

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.validation.containers import all_containers
from knarr.protos.k8s import core_v1_pb2 as core

WINDOWS_SECURITY = ("windowsOptions", "runAsNonRoot")
"""The only fields of a security context that apply to Windows."""
CREDENTIAL_KIB_MAX, DOMAIN_MAX, USER_MAX = 64, 256, 104
NETBIOS_NAME = re.compile(r'(?!\.)[^\\/:*?"<>|]{1,15}')
NOT_IN_USER = r'"/\:;|=,+*?<>@[]'


def validate_for_system(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Forbid Windows-only settings in a Linux pod, and Linux-only settings in a Windows pod."""
    owners: list[tuple[str, Any]] = [(path, spec), *all_containers(spec, path)]
    for at, owner in owners:
        for field, _ in owner.securityContext.ListFields():
            if spec.os.name == "linux" and field.name == "windowsOptions":
                errors.forbidden(f"{at}.securityContext.{field.name}", "windows options cannot be set for a linux pod")
            elif spec.os.name == "windows" and field.name not in WINDOWS_SECURITY:
                errors.forbidden(f"{at}.securityContext.{field.name}", "cannot be set for a windows pod")
    for name in ("hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"):
        if spec.os.name == "windows" and spec.HasField(name):
            errors.forbidden(f"{path}.{name}", "cannot be set for a windows pod")


def validate_windows_options(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Check the ``windowsOptions`` of a pod and its containers."""
    owners: list[tuple[str, Any]] = [(path, spec), *all_containers(spec, path)]
    if not any(owner.securityContext.HasField("windowsOptions") for _, owner in owners):
        return
    rules = {"gmsaCredentialSpecName": names.dns_subdomain, "gmsaCredentialSpec": _credential, "runAsUserName": _user}
    for at, owner in owners:
        for field, value in owner.securityContext.windowsOptions.ListFields():
            if field.name in rules:
                errors.invalid_for_each(
                    f"{at}.securityContext.windowsOptions.{field.name}", value, rules[field.name](value)
                )
    _validate_host_processes(spec, path, errors)


def _credential(text: str) -> list[str]:
    if len(text) > CREDENTIAL_KIB_MAX << 10:
        return [f"gmsaCredentialSpec size must be under {CREDENTIAL_KIB_MAX} KiB"]
    return [] if text else ["gmsaCredentialSpec cannot be an empty string"]


def _user(text: str) -> list[str]:
    if not text:
        return ["runAsUserName cannot be an empty string"]
    if not text.isprintable():
        return ["runAsUserName cannot contain control characters"]
    if text.count("\\") > 1:
        return ["runAsUserName cannot contain more than one backslash"]
    return [f"runAsUserName's {problem}" for problem in _account_problems(text)]


def _account_problems(text: str) -> Iterator[str]:
    domain, backslash, user = text.rpartition("\\")
    if len(domain) >= DOMAIN_MAX:
        yield f"Domain length must be under {DOMAIN_MAX} characters"
    if backslash and not NETBIOS_NAME.fullmatch(domain) and names.dns_subdomain(domain.lower()):
        yield "Domain doesn't match the NetBios nor the DNS format"
    if not user.strip(". "):
        yield "User cannot contain only periods or spaces" if user else "User cannot be empty"
    if len(user) > USER_MAX:
        yield f"User length must not be longer than {USER_MAX} characters"
    if {*user} & {*NOT_IN_USER}:
        yield f"User cannot contain the following characters: {NOT_IN_USER}"


def _validate_host_processes(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    shared = spec.securityContext.windowsOptions
    settings = set()
    for at, container in all_containers(spec, path):
        own = container.securityContext.windowsOptions
        is_host_process = own.hostProcess if own.HasField("hostProcess") else shared.hostProcess
        settings.add(is_host_process)
        if shared.HasField("hostProcess") and is_host_process != shared.hostProcess:
            message = (
                f"pod hostProcess value must be identical if both are specified, was {str(shared.hostProcess).lower()}"
            )
            errors.invalid(f"{at}.securityContext.windowsOptions.hostProcess", is_host_process, message)
    condition = "pod contains any hostProcess containers"
    if len(settings) > 1:
        errors.invalid(path, "", f"If {condition} then all containers must be HostProcess containers")
    if True in settings and not spec.hostNetwork:
        errors.invalid(f"{path}.hostNetwork", False, f"hostNetwork must be true if {condition}")
