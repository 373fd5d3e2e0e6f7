"""Validation of security contexts: users, profiles and sysctls.

Source: the Pod API reference, "Security context".
"""

import re

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.checks.go_format import go_json
from knarr.control.api.serialization.fields import enum_of
from knarr.protos.k8s import core_v1_pb2 as core

ID_MAX = 2**31 - 1
"""The largest user or group ID that the kernel and all tools support."""
PROFILES = enum_of(core.SeccompProfile, "type")
PROFILE_PATH_MAX = 4095
SYSCTL = re.compile(r"([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?")
SYSCTL_MAX = 253
IPC_SYSCTLS = ("kernel/shm", "kernel/msg", "fs/mqueue/", "kernel/sem")
NET_SYSCTLS = ("net/",)


def validate_pod_security(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Check the security context that all containers of a pod have in common."""
    security = spec.securityContext
    at = f"{path}.securityContext"
    for name in ("fsGroup", "runAsUser", "runAsGroup"):
        _validate_id(getattr(security, name), f"{at}.{name}", errors)
    for index, group in enumerate(security.supplementalGroups):
        _validate_id(group, f"{at}.supplementalGroups[{index}]", errors)
    if spec.shareProcessNamespace and spec.hostPID:
        message = "ShareProcessNamespace and HostPID cannot both be enabled"
        errors.invalid(f"{path}.shareProcessNamespace", True, message)
    _validate_sysctls(spec, f"{at}.sysctls", errors)
    errors.enum(at, security, "fsGroupChangePolicy")
    _validate_profiles(security, at, errors)
    errors.enum(at, security, "supplementalGroupsPolicy")
    errors.enum(at, security, "seLinuxChangePolicy")


def validate_container_security(
    security: core.SecurityContext, path: str, host_users: bool, errors: FieldErrors
) -> None:
    """Check the security context of one container."""
    for name in ("runAsUser", "runAsGroup"):
        _validate_id(getattr(security, name), f"{path}.{name}", errors)
    if security.HasField("procMount"):
        errors.enum(path, security, "procMount")
        if security.procMount == "Unmasked" and host_users:
            errors.invalid(f"{path}.procMount", "Unmasked", "`hostUsers` must be false to use `Unmasked`")
    _validate_seccomp(security, f"{path}.seccompProfile", errors)
    if security.HasField("allowPrivilegeEscalation") and not security.allowPrivilegeEscalation:
        message = "cannot set `allowPrivilegeEscalation` to false and "
        if security.privileged:
            errors.invalid(path, go_json(security), f"{message}`privileged` to true")
        if "CAP_SYS_ADMIN" in security.capabilities.add:
            errors.invalid(path, go_json(security), f"{message}`capabilities.Add` CAP_SYS_ADMIN")
    _validate_apparmor(security, f"{path}.appArmorProfile", errors)


def _validate_id(number: int, path: str, errors: FieldErrors) -> None:
    errors.invalid_for_each(path, number, names.in_range(number, 0, ID_MAX))


def _validate_profiles(
    security: core.SecurityContext | core.PodSecurityContext, path: str, errors: FieldErrors
) -> None:
    _validate_seccomp(security, f"{path}.seccompProfile", errors)
    _validate_apparmor(security, f"{path}.appArmorProfile", errors)


def _validate_seccomp(security: core.SecurityContext | core.PodSecurityContext, path: str, errors: FieldErrors) -> None:
    if not security.HasField("seccompProfile"):
        return
    profile = security.seccompProfile
    at = f"{path}.localhostProfile"
    if not profile.type:
        errors.required(f"{path}.type", "type is required when seccompProfile is set")
    elif profile.type not in PROFILES:
        errors.not_supported(f"{path}.type", profile.type, PROFILES)
    if profile.type != "Localhost":
        if profile.HasField("localhostProfile"):
            errors.invalid(at, go_json(profile), "can only be set when seccomp type is Localhost")
    elif not profile.HasField("localhostProfile"):
        errors.required(at, "must be set when seccomp type is Localhost")
    else:
        errors.invalid_for_each(at, profile.localhostProfile, names.relative_path(profile.localhostProfile))


def _validate_apparmor(
    security: core.SecurityContext | core.PodSecurityContext, path: str, errors: FieldErrors
) -> None:
    if not security.HasField("appArmorProfile"):
        return
    profile = security.appArmorProfile
    at = f"{path}.localhostProfile"
    name = profile.localhostProfile
    if not profile.type:
        errors.required(f"{path}.type", "type is required when appArmorProfile is set")
    elif profile.type not in PROFILES:
        errors.not_supported(f"{path}.type", profile.type, PROFILES)
    elif profile.type != "Localhost":
        if profile.HasField("localhostProfile"):
            errors.invalid(at, name, "can only be set when AppArmor type is Localhost")
    elif name != name.strip():
        errors.invalid(at, name, "must not be padded with whitespace")
    elif not name:
        errors.required(at, "must be set when AppArmor type is Localhost")
    elif len(name) > PROFILE_PATH_MAX:
        errors.too_long(at, PROFILE_PATH_MAX)


def _validate_sysctls(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    seen = set()
    for index, entry in enumerate(spec.securityContext.sysctls):
        at = f"{path}[{index}].name"
        name = entry.name
        if not name:
            errors.required(at)
        elif len(name) > SYSCTL_MAX or not SYSCTL.fullmatch(name):
            message = f"must have at most {SYSCTL_MAX} characters and match regex ^{SYSCTL.pattern}$"
            errors.invalid(at, name, message)
        elif name in seen:
            errors.duplicate(at, name)
        seen.add(name)
        plain = name.replace(".", "/")
        if spec.hostNetwork and plain.startswith(NET_SYSCTLS):
            errors.invalid(at, name, "may not be specified when 'hostNetwork' is true")
        elif spec.hostIPC and plain.startswith(IPC_SYSCTLS):
            errors.invalid(at, name, "may not be specified when 'hostIPC' is true")
