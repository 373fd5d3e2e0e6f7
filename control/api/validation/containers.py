"""Validation of the containers of a pod. Source: the Pod API reference."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from control.api.validation import names
from control.api.validation.amounts import validate_requirements
from control.api.validation.faults import Faults
from control.api.validation.mounts import validate_devices, validate_mounts
from control.api.validation.probes import validate_handler, validate_probe
from control.api.validation.references import validate_value_from
from control.api.validation.resize import validate_resize_policy
from control.api.validation.security import validate_container_security
from control.api.validation.volumes import PULL_POLICIES
from protos.k8s import core_v1_pb2 as core

TERMINATION_POLICIES = ("File", "FallbackToLogsOnError")
RESTARTS = ("Always", "Never", "OnFailure")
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
    """The context that container rules depend on: the pod's volumes by name, its resource claim names, and its spec."""

    volumes: Mapping[str, core.VolumeSource]
    claims: frozenset[str]
    spec: core.PodSpec

    @property
    def has_host_users(self) -> bool:
        """Whether user IDs are the same in the pod and on the node."""
        return not self.spec.HasField("hostUsers") or self.spec.hostUsers


def validate_containers(pod: Pod, path: str, faults: Faults) -> None:
    """Check the containers of all three lists."""
    containers, at = pod.spec.containers, f"{path}.containers"
    if not containers:
        faults.required(at)
    seen: set[str] = set()
    for index, container in enumerate(containers):
        _validate_container(container, f"{at}[{index}]", pod, faults)
        _note(container.name, f"{at}[{index}]", seen, faults)
        _validate_hooks_and_probes(container, f"{at}[{index}]", pod, faults)
        _validate_restarts(container, f"{at}[{index}]", faults)
    _validate_host_ports(containers, at, faults)
    _validate_init(pod, f"{path}.initContainers", seen, faults)
    _validate_ephemeral(pod, f"{path}.ephemeralContainers", faults)


def _note(name: str, path: str, seen: set[str], faults: Faults) -> None:
    """Record the name of a container, and report it if it is not unique in the pod."""
    if name in seen:
        faults.duplicate(f"{path}.name", name)
    seen.add(name)


def _validate_init(pod: Pod, path: str, seen: set[str], faults: Faults) -> None:
    for index, container in enumerate(pod.spec.initContainers):
        at = f"{path}[{index}]"
        _validate_container(container, at, pod, faults)
        _validate_restarts(container, at, faults)
        _note(container.name, at, seen, faults)
        _validate_host_ports([container], path, faults)
        if container.restartPolicy == "Always":
            _validate_hooks_and_probes(container, at, pod, faults)
            continue
        for name in ("lifecycle", *PROBES):
            if container.HasField(name):
                faults.forbidden(f"{at}.{name}", ONLY_SIDECARS)
        for number, policy in enumerate(container.resizePolicy):
            if policy.restartPolicy == "RestartContainer":
                message = "must not be set to 'RestartContainer' for non-sidecar initContainers"
                faults.invalid(f"{at}.resizePolicy[{number}].restartPolicy", policy.restartPolicy, message)


def _validate_ephemeral(pod: Pod, path: str, faults: Faults) -> None:
    others = {container.name for container in (*pod.spec.containers, *pod.spec.initContainers)}
    seen = {*others}
    for index, ephemeral in enumerate(pod.spec.ephemeralContainers):
        at, container = f"{path}[{index}]", core.Container()
        container.ParseFromString(ephemeral.ephemeralContainerCommon.SerializeToString())
        _validate_container(container, at, pod, faults)
        _validate_image(container, at, faults)
        _note(container.name, at, seen, faults)
        if ephemeral.targetContainerName and ephemeral.targetContainerName not in others:
            faults.not_found(f"{at}.targetContainerName", ephemeral.targetContainerName)
        for field, value in container.ListFields():
            is_empty = field.name == "resources" and not value.ListFields()
            if field.name not in EPHEMERAL and not is_empty:
                faults.forbidden(f"{at}.{field.name}", NOT_EPHEMERAL)
        for number, mount in enumerate(container.volumeMounts):
            for name in ("subPath", "subPathExpr"):
                if getattr(mount, name):
                    faults.forbidden(f"{at}.volumeMounts[{number}].{name}", NOT_EPHEMERAL)


def _validate_container(container: core.Container, path: str, pod: Pod, faults: Faults) -> None:
    """Check what containers of all lists have in common."""
    if not container.name:
        faults.required(f"{path}.name")
    else:
        faults.each_invalid(f"{path}.name", container.name, names.dns_label(container.name))
    if not container.image:
        faults.required(f"{path}.image")
    policy = container.terminationMessagePolicy
    faults.one_of(f"{path}.terminationMessagePolicy", policy, TERMINATION_POLICIES, in_order=True)
    _validate_ports(container.ports, f"{path}.ports", faults)
    _validate_env(container, path, faults)
    validate_mounts(container, f"{path}.volumeMounts", pod.volumes, faults)
    validate_devices(container, f"{path}.volumeDevices", pod.volumes, faults)
    faults.one_of(f"{path}.imagePullPolicy", container.imagePullPolicy, PULL_POLICIES)
    validate_requirements(container.resources, f"{path}.resources", faults, pod.claims)
    validate_resize_policy(container.resizePolicy, pod.spec.restartPolicy, f"{path}.resizePolicy", faults)
    validate_container_security(container.securityContext, f"{path}.securityContext", pod.has_host_users, faults)


def validate_images(spec: core.PodSpec, path: str, faults: Faults) -> None:
    """Check the names of the images. Templates may have spaces around them, pods may not."""
    for name in ("containers", "initContainers"):
        for index, container in enumerate(getattr(spec, name)):
            _validate_image(container, f"{path}.{name}[{index}]", faults)


def _validate_image(container: core.Container, path: str, faults: Faults) -> None:
    if container.image != container.image.strip():
        faults.invalid(f"{path}.image", container.image, "must not have leading or trailing whitespace")


def _validate_hooks_and_probes(container: core.Container, path: str, pod: Pod, faults: Faults) -> None:
    """Check the hooks and probes."""
    grace_s, lifecycle = pod.spec.terminationGracePeriodSeconds, container.lifecycle
    for name in ("postStart", "preStop"):
        if lifecycle.HasField(name):
            validate_handler(getattr(lifecycle, name), f"{path}.lifecycle.{name}", grace_s, faults)
    for name in PROBES:
        if container.HasField(name):
            validate_probe(name, getattr(container, name), f"{path}.{name}", faults)


def _validate_restarts(container: core.Container, path: str, faults: Faults) -> None:
    """Check the container's own restart policy and its rules, which depend on exit codes."""
    rules = container.restartPolicyRules
    if not container.HasField("restartPolicy"):
        if rules:
            faults.required(f"{path}.restartPolicy", "must specify restartPolicy when restart rules are used")
    elif container.restartPolicy not in RESTARTS:
        faults.not_supported(f"{path}.restartPolicy", container.restartPolicy, RESTARTS)
    if len(rules) > RULES_MAX:
        faults.too_many(f"{path}.restartPolicyRules", len(rules), RULES_MAX)
    for index, rule in enumerate(rules):
        at = f"{path}.restartPolicyRules[{index}]"
        if rule.action not in ("Restart", "RestartAllContainers"):
            faults.not_supported(f"{at}.action", rule.action, ("Restart", "RestartAllContainers"))
        if not rule.HasField("exitCodes"):
            faults.required(f"{at}.exitCodes", "must be specified")
            continue
        if rule.exitCodes.operator not in ("In", "NotIn"):
            faults.not_supported(f"{at}.exitCodes.operator", rule.exitCodes.operator, ("In", "NotIn"))
        if len(rule.exitCodes.values) > EXIT_CODES_MAX:
            faults.too_many(f"{at}.exitCodes.values", len(rule.exitCodes.values), EXIT_CODES_MAX)


# -- ports -------------------------------------------------------------------------------------------------------


def _validate_ports(ports: Sequence[core.ContainerPort], path: str, faults: Faults) -> None:
    seen: set[str] = set()
    for index, port in enumerate(ports):
        at = f"{path}[{index}]"
        problems = names.port_name(port.name) if port.name else []
        faults.each_invalid(f"{at}.name", port.name, problems)
        if port.name and not problems:
            if port.name in seen:
                faults.duplicate(f"{at}.name", port.name)
            seen.add(port.name)
        if not port.containerPort:
            faults.required(f"{at}.containerPort")
        else:
            faults.each_invalid(f"{at}.containerPort", port.containerPort, names.port(port.containerPort))
        if port.hostPort:
            faults.each_invalid(f"{at}.hostPort", port.hostPort, names.port(port.hostPort))
        faults.one_of(f"{at}.protocol", port.protocol, names.PROTOCOLS)


def _validate_host_ports(containers: Sequence[core.Container], path: str, faults: Faults) -> None:
    """A host port can be used by only one container."""
    seen = set()
    for number, container in enumerate(containers):
        for index, port in enumerate(container.ports):
            claim = f"{port.protocol}/{port.hostIP}/{port.hostPort}"
            if port.hostPort and claim in seen:
                faults.duplicate(f"{path}[{number}].ports[{index}].hostPort", claim)
            seen.add(claim)


def validate_network(spec: core.PodSpec, path: str, faults: Faults, is_pod: bool) -> None:
    """With ``hostNetwork``, the host port must equal the container port."""
    for number, container in enumerate(spec.containers if spec.hostNetwork else ()):
        for index, port in enumerate(container.ports):
            if port.hostPort != port.containerPort and (port.hostPort or is_pod):
                at = f"{path}.containers[{number}].ports[{index}].hostPort"
                faults.invalid(at, port.hostPort, "must match `containerPort` when `hostNetwork` is true")


# -- environment -------------------------------------------------------------------------------------------------


def _validate_env(container: core.Container, path: str, faults: Faults) -> None:
    for index, variable in enumerate(container.env):
        at = f"{path}.env[{index}]"
        if not variable.name:
            faults.required(f"{at}.name")
        else:
            faults.each_invalid(f"{at}.name", variable.name, names.env_name(variable.name))
        if variable.HasField("valueFrom"):
            validate_value_from(variable, at, faults)
    for index, source in enumerate(container.envFrom):
        _validate_env_from(source, f"{path}.envFrom", index, faults)


def _validate_env_from(source: core.EnvFromSource, path: str, index: int, faults: Faults) -> None:
    if source.prefix:
        faults.each_invalid(f"{path}[{index}].prefix", source.prefix, names.env_name(source.prefix))
    present = [name for name in ("configMapRef", "secretRef") if source.HasField(name)]
    for kind in present:
        at, name = f"{path}[{index}].{kind}.name", getattr(source, kind).localObjectReference.name
        if not name:
            faults.required(at)
        else:
            faults.each_invalid(at, name, names.dns_subdomain(name))
    if not present:
        faults.invalid(path, "", "must specify one of: `configMapRef` or `secretRef`")
    elif len(present) > 1:
        faults.invalid(path, "", "may not have more than one field specified at a time")


def all_containers(spec: core.PodSpec, path: str) -> list[tuple[str, Any]]:
    """The path and the container for every container of a pod."""
    lists = [(name, getattr(spec, name)) for name in ("initContainers", "containers")]
    lists.append(
        ("ephemeralContainers", [container.ephemeralContainerCommon for container in spec.ephemeralContainers])
    )
    return [(f"{path}.{name}[{index}]", container) for name, items in lists for index, container in enumerate(items)]
