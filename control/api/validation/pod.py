"""Validate pods and pod templates, reporting errors in the same order as Kubernetes.

Containers, volumes, placement and security have their own modules. Updates are checked in podupdates.py.
"""

import re
from collections.abc import Mapping

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.checks.go_format import go_json
from knarr.control.api.formats.quantity import QuantityError
from knarr.control.api.pods import apparmor
from knarr.control.api.pods.pod_level import container_totals
from knarr.control.api.pods.resources import HUGE_PAGES, amount, amounts
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.containers import (
    Pod,
    all_containers,
    validate_containers,
    validate_images,
    validate_network,
)
from knarr.control.api.validation.objectmeta import validate_annotations, validate_labels
from knarr.control.api.validation.operating_system import validate_for_system, validate_windows_options
from knarr.control.api.validation.placement import validate_affinity, validate_spread, validate_tolerations
from knarr.control.api.validation.references import validate_env_volumes
from knarr.control.api.validation.resources import validate_requirements
from knarr.control.api.validation.security import validate_pod_security
from knarr.control.api.validation.volumes import validate_volumes
from knarr.protos.k8s import core_v1_pb2 as core

RESTART_POLICIES = enum_of(core.PodSpec, "restartPolicy")
DNS_POLICIES = enum_of(core.PodSpec, "dnsPolicy")
PREEMPTION_POLICIES = enum_of(core.PodSpec, "preemptionPolicy")
SYSTEMS = enum_of(core.PodOS, "name")
DEADLINE_S_MAX = 2**31 - 1
HOSTNAME_MAX = 64
NAMESERVERS_MAX, SEARCHES_MAX, SEARCH_CHARS_MAX = 3, 32, 2048

MIRROR = "kubernetes.io/config.mirror"
DELETION_COST = "controller.kubernetes.io/pod-deletion-cost"
SECCOMP = ("seccomp.security.alpha.kubernetes.io/pod", "container.seccomp.security.alpha.kubernetes.io/")
"""The deprecated seccomp annotation for pods, and the prefix of the equivalent annotation for containers."""


def validate_pod(pod: core.Pod, errors: FieldErrors) -> None:
    """Validate a pod. Its defaults must already be applied."""
    spec = pod.spec
    _validate_annotations(pod.metadata.annotations, spec, "metadata.annotations", errors)
    validate_pod_spec(spec, "spec", errors, pod)
    if not spec.serviceAccountName:
        for index, volume in enumerate(spec.volumes):
            for number, source in enumerate(volume.volumeSource.projected.sources):
                if source.HasField("serviceAccountToken"):
                    at = f"spec.volumes[{index}].projected.sources[{number}].serviceAccountToken"
                    errors.forbidden(at, "must not be specified when serviceAccountName is not set")
    validate_images(spec, "spec", errors)
    if spec.resourceClaims and MIRROR in pod.metadata.annotations:
        errors.forbidden("[]", "static pods do not support resource claims")


def validate_new_pod(pod: core.Pod, errors: FieldErrors) -> None:
    """Check the fields that cannot be set when a pod is created."""
    if pod.spec.ephemeralContainers:
        errors.forbidden("spec.ephemeralContainers", "cannot be set on create")
    if pod.spec.nodeName and pod.spec.schedulingGates:
        errors.forbidden("spec.nodeName", "cannot be set until all schedulingGates have been cleared")
    _validate_apparmor_agrees(pod.metadata.annotations, pod.spec, "spec", errors)


def _validate_apparmor_agrees(
    annotations: Mapping[str, str], spec: core.PodSpec, path: str, errors: FieldErrors
) -> None:
    for at, container in all_containers(spec, path) if annotations else ():
        own = container.securityContext.appArmorProfile
        at = f"{at}.securityContext.appArmorProfile"
        profile = own if own.type else spec.securityContext.appArmorProfile
        annotated = apparmor.annotated_profile(annotations, container.name)
        if annotated is None or profile.type not in enum_of(profile, "type"):
            continue
        if annotated.type != profile.type:
            errors.forbidden(f"{at}.type", "apparmor type in annotation and field must match")
        elif profile.type == "Localhost" and annotated != profile:
            errors.forbidden(f"{at}.localhostProfile", "apparmor profile in annotation and field must match")


def validate_template(template: core.PodTemplateSpec, path: str, errors: FieldErrors) -> None:
    """Check the template from which a workload creates its pods."""
    validate_labels(template.metadata.labels, f"{path}.labels", errors)
    validate_annotations(template.metadata.annotations, f"{path}.annotations", errors)
    _validate_annotations(template.metadata.annotations, template.spec, f"{path}.annotations", errors)
    validate_pod_spec(template.spec, f"{path}.spec", errors)
    _validate_apparmor_agrees(template.metadata.annotations, template.spec, f"{path}.spec", errors)
    if template.spec.ephemeralContainers:
        errors.forbidden(f"{path}.spec.ephemeralContainers", "ephemeral containers not allowed in pod template")


def _validate_annotations(annotations: Mapping[str, str], spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    if MIRROR in annotations and not spec.nodeName:
        message = "must set spec.nodeName if mirror pod annotation is set"
        errors.invalid(f"{path}[{MIRROR}]", annotations[MIRROR], message)
    cost = annotations.get(DELETION_COST, "0")
    if not re.fullmatch("0|-?[1-9][0-9]{0,9}", cost) or not -(2**31) <= int(cost) < 2**31:
        errors.invalid(f"{path}[{DELETION_COST}]", cost, "must be a 32bit integer")
    for key in annotations:
        if key.startswith(SECCOMP) and not re.fullmatch(
            "(runtime|docker)/default|unconfined|localhost/.*", annotations[key]
        ):
            errors.invalid(f"{path}.{key}", annotations[key], "must be a valid seccomp profile")
        name = key.removeprefix(apparmor.APPARMOR_CONTAINER)
        if name != key and name not in {container.name for _, container in all_containers(spec, "")}:
            errors.invalid(f"{path}[{key}]", name, "container not found")
        if name != key and not re.fullmatch("|runtime/default|unconfined|localhost/.*", profile := annotations[key]):
            errors.invalid(f"{path}[{key}]", profile, f'invalid AppArmor profile name: "{profile}"')


def validate_pod_spec(spec: core.PodSpec, path: str, errors: FieldErrors, pod: core.Pod | None = None) -> None:
    """Validate a pod spec. ``pod`` is the enclosing Pod, or None if the spec is part of a template."""
    volumes = validate_volumes(spec.volumes, f"{path}.volumes", errors, pod.metadata.name if pod else "")
    _validate_claims(spec, f"{path}.resourceClaims", errors)
    claims = frozenset(claim.name for claim in spec.resourceClaims if claim.name)
    validate_containers(Pod(volumes, claims, spec), path, errors)
    _validate_resources(spec, f"{path}.resources", errors)
    validate_network(spec, path, errors, pod is not None)
    errors.one_of(f"{path}.restartPolicy", spec.restartPolicy, RESTART_POLICIES, in_order=True)
    errors.one_of(f"{path}.dnsPolicy", spec.dnsPolicy, DNS_POLICIES, in_order=True)
    validate_labels(spec.nodeSelector, f"{path}.nodeSelector", errors)
    validate_pod_security(spec, path, errors)
    validate_windows_options(spec, path, errors)
    if spec.HasField("affinity"):
        validate_affinity(spec.affinity, f"{path}.affinity", errors)
    _validate_dns(spec, f"{path}.dnsConfig", errors)
    _validate_gates(spec, path, errors)
    validate_spread(spec.topologySpreadConstraints, f"{path}.topologySpreadConstraints", errors)
    _validate_users(spec, path, errors)
    _validate_hostname(spec, f"{path}.hostnameOverride", errors)
    _validate_names(spec, path, errors)
    for at, container in all_containers(spec, path):
        validate_env_volumes(container.env, spec.volumes, f"{at}.env", errors)


def _validate_claims(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Check that each entry in ``resourceClaims`` refers to either a ResourceClaim or a ResourceClaimTemplate."""
    seen: set[str] = set()
    for index, claim in enumerate(spec.resourceClaims):
        at = f"{path}[{index}]"
        errors.unique_name(f"{at}.name", claim.name, names.dns_label, seen)
        sources = [name for name in ("resourceClaimName", "resourceClaimTemplateName") if claim.HasField(name)]
        if len(sources) > 1:
            message = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified"
            errors.invalid(at, go_json(claim), message)
        if not sources:
            errors.invalid(at, go_json(claim), "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`")
        for name in sources:
            errors.invalid_for_each(f"{at}.{name}", getattr(claim, name), names.dns_subdomain(getattr(claim, name)))


def _validate_resources(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Validate the pod-level ``spec.resources``."""
    if not spec.HasField("resources"):
        return
    if spec.os.name == "windows":
        errors.forbidden(path, "may not be set for a windows pod")
        return
    if spec.resources.claims:
        errors.forbidden(f"{path}.claims", "claims may not be set for Resources at pod-level")
    validate_requirements(spec.resources, path, errors, purpose="for pods")
    try:
        _validate_containers_fit(spec, path, errors)
    except QuantityError:
        pass  # already reported at the field of the quantity


def _validate_containers_fit(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Check that the containers' resources fit within the pod-level resources.

    Requests and huge page limits are summed over all containers, while other limits are compared one container at a
    time.
    """
    pod = core.Pod(spec=spec)
    for field in ("requests", "limits"):
        pod_level = getattr(spec.resources, field)
        totals = container_totals(pod, field)
        for name, value in sorted(amounts(pod_level).items()):
            if (
                name in totals
                and amount(name, totals[name]) > value
                and (field == "requests" or name.startswith(HUGE_PAGES))
            ):
                aggregate = f"aggregate container {field} of {totals[name]}"
                errors.invalid(
                    f"{path}.{field}[{name}]", pod_level[name].string, f"must be greater than or equal to {aggregate}"
                )
    pod_limits = amounts(spec.resources.limits)
    for index, container in enumerate(spec.containers):
        for name, value in sorted(amounts(container.resources.limits).items()):
            if value > pod_limits.get(name, value):
                message = f"must be less than or equal to pod limits of {spec.resources.limits[name].string}"
                at = f"{path}.containers[{index}][{name}].limits"
                errors.invalid(at, container.resources.limits[name].string, message)


def _validate_dns(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    config = spec.dnsConfig
    if spec.dnsPolicy == "None" and not spec.HasField("dnsConfig"):
        errors.required(path, "must provide `dnsConfig` when `dnsPolicy` is None")
        return
    if spec.dnsPolicy == "None" and not config.nameservers:
        errors.required(f"{path}.nameservers", "must provide at least one DNS nameserver when `dnsPolicy` is None")
        return
    if len(config.nameservers) > NAMESERVERS_MAX:
        detail = f"must not have more than {NAMESERVERS_MAX} nameservers"
        errors.invalid(f"{path}.nameservers", list(config.nameservers), detail)
    for index, address in enumerate(config.nameservers):
        errors.invalid_for_each(f"{path}.nameservers[{index}]", address, names.ip(address))
    if len(config.searches) > SEARCHES_MAX:
        errors.invalid(
            f"{path}.searches", list(config.searches), f"must not have more than {SEARCHES_MAX} search paths"
        )
    if len(" ".join(config.searches)) > SEARCH_CHARS_MAX:
        detail = f"must not have more than {SEARCH_CHARS_MAX} characters (including spaces) in the search list"
        errors.invalid(f"{path}.searches", list(config.searches), detail)
    for index, search in enumerate(config.searches):
        bare = search.removesuffix(".")
        errors.invalid_for_each(f"{path}.searches[{index}]", bare, names.dns_search(bare) if search != "." else ())
    for index, option in enumerate(config.options):
        if not option.name:
            errors.required(f"{path}.options[{index}]", "must not be empty")
        for name, text in (("name", option.name), ("value", option.value)):
            if not text.isprintable():
                errors.invalid(f"{path}.options[{index}].{name}", text, "must not contain control characters")


def _validate_gates(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Check the readiness gates and the scheduling gates."""
    for index, gate in enumerate(spec.readinessGates):
        at = f"{path}.readinessGates[{index}].conditionType"
        errors.invalid_for_each(at, gate.conditionType, names.qualified(gate.conditionType))
    seen = set()
    for index, scheduling_gate in enumerate(spec.schedulingGates):
        at = f"{path}.schedulingGates[{index}]"
        name = scheduling_gate.name
        errors.invalid_for_each(at, name, names.qualified(name))
        if name in seen:
            errors.duplicate(at, name)
        seen.add(name)


def _validate_users(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Forbid host namespaces and raw block devices in a pod with ``hostUsers: false``."""
    if not spec.HasField("hostUsers") or spec.hostUsers:
        return
    for field, name in (("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")):
        if getattr(spec, field):
            errors.forbidden(f"{path}.{name}", "when `hostUsers` is false")
    for at, container in all_containers(spec, path):
        if container.volumeDevices:
            errors.forbidden(f"{at}.volumeDevices", "when `hostUsers` is false")


def _validate_hostname(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    if not spec.HasField("hostnameOverride"):
        return
    for field in ("setHostnameAsFQDN", "hostNetwork"):
        if getattr(spec, field):
            errors.forbidden(path, f"may not be specified when {field} is true")
    if len(spec.hostnameOverride) > HOSTNAME_MAX:
        errors.too_long(path, HOSTNAME_MAX)
    errors.invalid_for_each(path, spec.hostnameOverride, names.dns_subdomain(spec.hostnameOverride))


def _validate_names(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Validate miscellaneous pod fields, such as names, tolerations and host aliases, in Kubernetes' order."""
    _validate_name(spec, "serviceAccountName", path, errors)
    _validate_name(spec, "nodeName", path, errors)
    deadline_s = spec.activeDeadlineSeconds
    if spec.HasField("activeDeadlineSeconds"):
        errors.invalid_for_each(
            f"{path}.activeDeadlineSeconds", deadline_s, names.in_range(deadline_s, 1, DEADLINE_S_MAX)
        )
    for name in ("hostname", "subdomain"):
        value = getattr(spec, name)
        errors.invalid_for_each(f"{path}.{name}", value, names.dns_label(value) if value else ())
    validate_tolerations(spec.tolerations, f"{path}.tolerations", errors)
    for index, alias in enumerate(spec.hostAliases):
        at = f"{path}.hostAliases[{index}]"
        errors.invalid_for_each(f"{at}.ip", alias.ip, names.ip(alias.ip))
        for number, hostname in enumerate(alias.hostnames):
            errors.invalid_for_each(f"{at}.hostnames[{number}]", hostname, names.dns_subdomain(hostname))
    _validate_name(spec, "priorityClassName", path, errors)
    _validate_name(spec, "runtimeClassName", path, errors)
    if spec.HasField("preemptionPolicy"):
        errors.one_of(f"{path}.preemptionPolicy", spec.preemptionPolicy, PREEMPTION_POLICIES, in_order=True)
    if spec.overhead:
        validate_requirements(core.ResourceRequirements(limits=spec.overhead), f"{path}.overhead", errors)
    if spec.HasField("os") and not spec.os.name:
        errors.required(f"{path}.os.name")
    elif spec.HasField("os") and spec.os.name not in SYSTEMS:
        errors.not_supported(f"{path}.os", spec.os.name, SYSTEMS)
    elif spec.HasField("os"):
        validate_for_system(spec, path, errors)


def _validate_name(spec: core.PodSpec, field: str, path: str, errors: FieldErrors) -> None:
    value = getattr(spec, field)
    if value or (field == "runtimeClassName" and spec.HasField(field)):
        errors.invalid_for_each(f"{path}.{field}", value, names.dns_subdomain(value))
