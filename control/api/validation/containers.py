"""Validation of the containers of a pod. Source: the Pod API reference."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.mounts import validate_devices, validate_mounts
from knarr.control.api.validation.probes import validate_handler, validate_probe
from knarr.control.api.validation.references import validate_value_from
from knarr.control.api.validation.resize import validate_resize_policy
from knarr.control.api.validation.resources import validate_requirements
from knarr.control.api.validation.security import validate_container_security
from knarr.control.api.validation.volumes import PULL_POLICIES
from knarr.protos.k8s import core_v1_pb2 as core

TERMINATION_POLICIES = enum_of(core.Container, "terminationMessagePolicy")
RESTARTS = enum_of(core.Container, "restartPolicy")
RULES_MAX, EXIT_CODES_MAX = 20, 255
PROBES = ("livenessProbe", "readinessProbe", "startupProbe")
ONLY_SIDECARS = "may not be set for init containers without restartPolicy=Always"
EPHEMERAL = [
    "name",
    "image",
    "command",
    "args",
    "workingDir",
    "envFrom",
    "env",
    "volumeMounts",
    "volumeDevices",
    "terminationMessagePath",
    "terminationMessagePolicy",
    "imagePullPolicy",
    "securityContext",
    "stdin",
    "stdinOnce",
    "tty",
]
"""The fields that an ephemeral container can have."""
NOT_EPHEMERAL = "cannot be set for an Ephemeral Container"


@dataclass(frozen=True)
class Pod:
    """The information about the enclosing pod that is needed to validate a container."""

    volumes: Mapping[str, core.VolumeSource]
    claims: frozenset[str]
    spec: core.PodSpec

    @property
    def has_host_users(self) -> bool:
        """Whether user IDs are the same in the pod and on the node."""
        return not self.spec.HasField("hostUsers") or self.spec.hostUsers


def validate_containers(pod: Pod, path: str, errors: FieldErrors) -> None:
    """Validate a pod's regular, init and ephemeral containers."""
    containers = pod.spec.containers
    at = f"{path}.containers"
    if not containers:
        errors.required(at)
    seen: set[str] = set()
    for index, container in enumerate(containers):
        _validate_container(container, f"{at}[{index}]", pod, errors)
        _check_unique_name(container.name, f"{at}[{index}]", seen, errors)
        _validate_hooks_and_probes(container, f"{at}[{index}]", pod, errors)
        _validate_restarts(container, f"{at}[{index}]", errors)
    _validate_host_ports(containers, at, errors)
    _validate_init(pod, f"{path}.initContainers", seen, errors)
    _validate_ephemeral(pod, f"{path}.ephemeralContainers", errors)


def _check_unique_name(name: str, path: str, seen: set[str], errors: FieldErrors) -> None:
    """Record the name of a container, and report it if it is not unique in the pod."""
    if name in seen:
        errors.duplicate(f"{path}.name", name)
    seen.add(name)


def _validate_init(pod: Pod, path: str, seen: set[str], errors: FieldErrors) -> None:
    for index, container in enumerate(pod.spec.initContainers):
        at = f"{path}[{index}]"
        _validate_container(container, at, pod, errors)
        _validate_restarts(container, at, errors)
        _check_unique_name(container.name, at, seen, errors)
        _validate_host_ports([container], path, errors)
        if container.restartPolicy == "Always":
            _validate_hooks_and_probes(container, at, pod, errors)
            continue
        for name in ("lifecycle", *PROBES):
            if container.HasField(name):
                errors.forbidden(f"{at}.{name}", ONLY_SIDECARS)
        for number, policy in enumerate(container.resizePolicy):
            if policy.restartPolicy == "RestartContainer":
                message = "must not be set to 'RestartContainer' for non-sidecar initContainers"
                errors.invalid(f"{at}.resizePolicy[{number}].restartPolicy", policy.restartPolicy, message)


def _validate_ephemeral(pod: Pod, path: str, errors: FieldErrors) -> None:
    others = {container.name for container in (*pod.spec.containers, *pod.spec.initContainers)}
    seen = {*others}
    for index, ephemeral in enumerate(pod.spec.ephemeralContainers):
        at = f"{path}[{index}]"
        container = core.Container()
        container.ParseFromString(ephemeral.ephemeralContainerCommon.SerializeToString())
        _validate_container(container, at, pod, errors)
        _validate_image(container, at, errors)
        _check_unique_name(container.name, at, seen, errors)
        if ephemeral.targetContainerName and ephemeral.targetContainerName not in others:
            errors.not_found(f"{at}.targetContainerName", ephemeral.targetContainerName)
        for field, value in container.ListFields():
            is_empty = field.name == "resources" and not value.ListFields()
            if field.name not in EPHEMERAL and not is_empty:
                errors.forbidden(f"{at}.{field.name}", NOT_EPHEMERAL)
        for number, mount in enumerate(container.volumeMounts):
            for name in ("subPath", "subPathExpr"):
                if getattr(mount, name):
                    errors.forbidden(f"{at}.volumeMounts[{number}].{name}", NOT_EPHEMERAL)


def _validate_container(container: core.Container, path: str, pod: Pod, errors: FieldErrors) -> None:
    """Apply the checks that regular, init and ephemeral containers have in common."""
    if not container.name:
        errors.required(f"{path}.name")
    else:
        errors.invalid_for_each(f"{path}.name", container.name, names.dns_label(container.name))
    if not container.image:
        errors.required(f"{path}.image")
    policy = container.terminationMessagePolicy
    errors.one_of(f"{path}.terminationMessagePolicy", policy, TERMINATION_POLICIES, in_order=True)
    _validate_ports(container.ports, f"{path}.ports", errors)
    _validate_env(container, path, errors)
    validate_mounts(container, f"{path}.volumeMounts", pod.volumes, errors)
    validate_devices(container, f"{path}.volumeDevices", pod.volumes, errors)
    errors.one_of(f"{path}.imagePullPolicy", container.imagePullPolicy, PULL_POLICIES)
    validate_requirements(container.resources, f"{path}.resources", errors, pod.claims)
    validate_resize_policy(container.resizePolicy, pod.spec.restartPolicy, f"{path}.resizePolicy", errors)
    if container.HasField("securityContext"):
        validate_container_security(container.securityContext, f"{path}.securityContext", pod.has_host_users, errors)


def validate_images(spec: core.PodSpec, path: str, errors: FieldErrors) -> None:
    """Reject image names with leading or trailing whitespace. This rule applies to pods, but not to templates."""
    for name in ("containers", "initContainers"):
        for index, container in enumerate(getattr(spec, name)):
            _validate_image(container, f"{path}.{name}[{index}]", errors)


def _validate_image(container: core.Container, path: str, errors: FieldErrors) -> None:
    if container.image != container.image.strip():
        errors.invalid(f"{path}.image", container.image, "must not have leading or trailing whitespace")


def _validate_hooks_and_probes(container: core.Container, path: str, pod: Pod, errors: FieldErrors) -> None:
    grace_s = pod.spec.terminationGracePeriodSeconds
    lifecycle = container.lifecycle
    for name in ("postStart", "preStop"):
        if lifecycle.HasField(name):
            validate_handler(getattr(lifecycle, name), f"{path}.lifecycle.{name}", grace_s, errors)
    for name in PROBES:
        if container.HasField(name):
            validate_probe(name, getattr(container, name), f"{path}.{name}", errors)


def _validate_restarts(container: core.Container, path: str, errors: FieldErrors) -> None:
    """Check the container's own restart policy and its rules, which depend on exit codes."""
    rules = container.restartPolicyRules
    if not container.HasField("restartPolicy"):
        if rules:
            errors.required(f"{path}.restartPolicy", "must specify restartPolicy when restart rules are used")
    elif container.restartPolicy not in RESTARTS:
        errors.not_supported(f"{path}.restartPolicy", container.restartPolicy, RESTARTS)
    if len(rules) > RULES_MAX:
        errors.too_many(f"{path}.restartPolicyRules", len(rules), RULES_MAX)
    for index, rule in enumerate(rules):
        at = f"{path}.restartPolicyRules[{index}]"
        errors.enum(at, rule, "action")
        if not rule.HasField("exitCodes"):
            errors.required(f"{at}.exitCodes", "must be specified")
            continue
        errors.enum(f"{at}.exitCodes", rule.exitCodes, "operator")
        if len(rule.exitCodes.values) > EXIT_CODES_MAX:
            errors.too_many(f"{at}.exitCodes.values", len(rule.exitCodes.values), EXIT_CODES_MAX)


# -- ports -------------------------------------------------------------------------------------------------------


def _validate_ports(ports: Sequence[core.ContainerPort], path: str, errors: FieldErrors) -> None:
    seen: set[str] = set()
    for index, port in enumerate(ports):
        at = f"{path}[{index}]"
        problems = names.port_name(port.name) if port.name else []
        errors.invalid_for_each(f"{at}.name", port.name, problems)
        if port.name and not problems:
            if port.name in seen:
                errors.duplicate(f"{at}.name", port.name)
            seen.add(port.name)
        if not port.containerPort:
            errors.required(f"{at}.containerPort")
        else:
            errors.invalid_for_each(f"{at}.containerPort", port.containerPort, names.port(port.containerPort))
        if port.hostPort:
            errors.invalid_for_each(f"{at}.hostPort", port.hostPort, names.port(port.hostPort))
        errors.one_of(f"{at}.protocol", port.protocol, enum_of(port, "protocol"))


def _validate_host_ports(containers: Sequence[core.Container], path: str, errors: FieldErrors) -> None:
    """Check that no host port is used twice."""
    seen = set()
    for number, container in enumerate(containers):
        for index, port in enumerate(container.ports):
            claim = f"{port.protocol}/{port.hostIP}/{port.hostPort}"
            if port.hostPort and claim in seen:
                errors.duplicate(f"{path}[{number}].ports[{index}].hostPort", claim)
            seen.add(claim)


def validate_network(spec: core.PodSpec, path: str, errors: FieldErrors, is_pod: bool) -> None:
    """Check that each hostPort equals its containerPort if the pod uses ``hostNetwork``."""
    for number, container in enumerate(spec.containers if spec.hostNetwork else ()):
        for index, port in enumerate(container.ports):
            if port.hostPort != port.containerPort and (port.hostPort or is_pod):
                at = f"{path}.containers[{number}].ports[{index}].hostPort"
                errors.invalid(at, port.hostPort, "must match `containerPort` when `hostNetwork` is true")


# -- environment -------------------------------------------------------------------------------------------------


def _validate_env(container: core.Container, path: str, errors: FieldErrors) -> None:
    for index, variable in enumerate(container.env):
        at = f"{path}.env[{index}]"
        if not variable.name:
            errors.required(f"{at}.name")
        else:
            errors.invalid_for_each(f"{at}.name", variable.name, names.env_name(variable.name))
        if variable.HasField("valueFrom"):
            validate_value_from(variable, at, errors)
    for index, source in enumerate(container.envFrom):
        _validate_env_from(source, f"{path}.envFrom", index, errors)


def _validate_env_from(source: core.EnvFromSource, path: str, index: int, errors: FieldErrors) -> None:
    if source.prefix:
        errors.invalid_for_each(f"{path}[{index}].prefix", source.prefix, names.env_name(source.prefix))
    present = [name for name in ("configMapRef", "secretRef") if source.HasField(name)]
    for kind in present:
        at = f"{path}[{index}].{kind}.name"
        name = getattr(source, kind).localObjectReference.name
        if not name:
            errors.required(at)
        else:
            errors.invalid_for_each(at, name, names.dns_subdomain(name))
    if not present:
        errors.invalid(path, "", "must specify one of: `configMapRef` or `secretRef`")
    elif len(present) > 1:
        errors.invalid(path, "", "may not have more than one field specified at a time")


def all_containers(spec: core.PodSpec, path: str) -> list[tuple[str, core.Container | core.EphemeralContainerCommon]]:
    """Return (field path, container) for all init, regular and ephemeral containers of a pod."""
    lists = [(name, getattr(spec, name)) for name in ("initContainers", "containers")]
    lists.append(
        ("ephemeralContainers", [container.ephemeralContainerCommon for container in spec.ephemeralContainers])
    )
    return [(f"{path}.{name}[{index}]", container) for name, items in lists for index, container in enumerate(items)]
