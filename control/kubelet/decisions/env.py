"""A container's environment: literal values, references, whole ConfigMaps and Secrets, and service variables.

``$(NAME)`` in a value refers to a variable defined before it, ``$$`` is a dollar sign (Kubernetes' expansion).
An error names the variable and the object that is missing.

This module is pure (it does no I/O).
"""

import math
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from knarr.control.api.checks.field_errors import go_quote
from knarr.control.api.formats import quantity
from knarr.control.kubelet.decisions import envfile
from knarr.formats.references import Expander, ExpansionError
from knarr.protos.k8s import core_v1_pb2 as core

FIELD_KEY = re.compile(r"metadata\.(labels|annotations)\['(.+)'\]")


TokenKey = tuple[str, int]
"""A service account token's audience and lifetime in seconds. "" and 0 select the API server's defaults."""


class ConfigError(Exception):
    """The pod's spec refers to something that does not exist. A retry may succeed (CreateContainerConfigError)."""


@dataclass(frozen=True)
class Credential:
    """A pod's private key and its certificate chain, both as PEM."""

    key: bytes = field(repr=False)
    chain: bytes


@dataclass
class Sources:
    """The API objects and node data that a pod's environment and volumes are built from. Missing objects are None."""

    config_maps: Mapping[str, core.ConfigMap | None] = field(default_factory=dict)
    secrets: Mapping[str, core.Secret | None] = field(default_factory=dict)
    claimed: Mapping[str, core.PersistentVolume | None] = field(default_factory=dict)
    """The PersistentVolume of each claim, by claim name. An unbound claim maps to None."""
    tokens: Mapping[TokenKey, str] = field(default_factory=dict)
    trust_bundles: Mapping[int, bytes] = field(default_factory=dict)
    """The PEM data for each clusterTrustBundle source of a projected volume, keyed by the source's index."""
    credentials: Mapping[int, Credential] = field(default_factory=dict)
    """The key and certificates for each podCertificate source of a projected volume, keyed by the source's index."""
    services: Iterable[core.Service] = ()
    host_ip: str = ""
    node_name: str = ""
    keeps_id: bool = False
    pod_ips: tuple[str, ...] = ()
    allocatable: Mapping[str, str] = field(default_factory=dict)
    env_files: Mapping[tuple[str, str], bytes] = field(default_factory=dict)
    """The content of one container's env files, by (volume name, path)."""


def environment(pod: core.Pod, spec: core.Container, sources: Sources) -> dict[str, str | bytes]:
    """Return a container's environment variables in definition order. Raises ConfigError."""
    enabled = pod.spec.enableServiceLinks if pod.spec.HasField("enableServiceLinks") else True
    result: dict[str, str | bytes] = dict(service_variables(pod.metadata.namespace, sources.services, enabled))
    for source in spec.envFrom:
        result.update(_env_from(pod.metadata.namespace, source, sources))
    expand_value = expander(result)
    for variable in spec.env:
        is_literal = not variable.HasField("valueFrom")
        value = expand_value(variable.value) if is_literal else _value(pod, spec, variable, sources)
        if value is not None:
            result[variable.name] = value
    return result


def expander(variables: Mapping[str, str | bytes]) -> Callable[[str], str]:
    """Return a function that expands ``$(NAME)``. It raises ConfigError once all its calls have inserted too much."""
    shared = Expander(variables.get)

    def expand_text(text: str) -> str:
        try:
            return shared.expand(text)
        except ExpansionError as err:
            raise ConfigError(str(err)) from None

    return expand_text


def expand(text: str, variables: Mapping[str, str | bytes]) -> str:
    """Replace each ``$(NAME)`` with the variable's value. References to unknown variables are left unchanged."""
    return expander(variables)(text)


def probe_command(spec: core.Container, probe: core.Probe) -> list[str]:
    """Return an exec probe's command with ``$(NAME)`` expanded. Variables that use ``valueFrom`` expand to "".

    Raises ExpansionError, a ValueError.
    """
    variables = {variable.name: variable.value for variable in spec.env}
    return [*map(Expander(variables.get).expand, probe.handler.exec.command)]


def _env_from(namespace: str, source: core.EnvFromSource, sources: Sources) -> dict[str, str | bytes]:
    if source.HasField("configMapRef"):
        name = source.configMapRef.localObjectReference.name
        optional = source.configMapRef.optional
        config_map = _require(sources.config_maps, "configmap", name, optional)
        data: dict[str, str | bytes] = dict(config_map.data) if config_map is not None else {}
    else:
        name = source.secretRef.localObjectReference.name
        optional = source.secretRef.optional
        secret = _require(sources.secrets, "secret", name, optional)
        data = {**secret.data} if secret is not None else {}
    return {source.prefix + key: value for key, value in data.items()}


def _value(pod: core.Pod, spec: core.Container, variable: core.EnvVar, sources: Sources) -> str | bytes | None:
    source = variable.valueFrom
    if source.HasField("fieldRef"):
        return field_value(pod, source.fieldRef.fieldPath, sources)
    if source.HasField("resourceFieldRef"):
        return resource_value(pod, spec, source.resourceFieldRef, sources.allocatable)
    if source.HasField("configMapKeyRef"):
        ref = source.configMapKeyRef
        config_map = _require(sources.config_maps, "configmap", ref.localObjectReference.name, ref.optional)
        return _key(
            config_map.data if config_map is not None else {},
            ref.key,
            "ConfigMap",
            ref.localObjectReference.name,
            ref.optional,
            pod,
        )
    if source.HasField("secretKeyRef"):
        secret_ref = source.secretKeyRef
        secret = _require(sources.secrets, "secret", secret_ref.localObjectReference.name, secret_ref.optional)
        return _key(
            secret.data if secret is not None else {},
            secret_ref.key,
            "Secret",
            secret_ref.localObjectReference.name,
            secret_ref.optional,
            pod,
        )
    if source.HasField("fileKeyRef"):
        return _file_key(source.fileKeyRef, sources)
    raise ConfigError(f"env {variable.name}: valueFrom has no source that this kubelet supports")


def _file_key(ref: core.FileKeySelector, sources: Sources) -> bytes | None:
    """The value of a key in an env file. As in Kubernetes, an empty value counts as a missing key."""
    content = sources.env_files.get((ref.volumeName, ref.path))
    file = f'env file "{ref.path}" in volume {ref.volumeName}'
    try:
        value = envfile.lookup(content or b"", ref.key)
    except ValueError as err:
        raise ConfigError(f"couldn't parse {file}: {err}") from err
    if b"\0" in value:
        raise ConfigError(f'key "{ref.key}" of {file} contains a NUL byte')
    if not value and not ref.optional:
        raise ConfigError(f"{file} not found" if content is None else f'key "{ref.key}" not found in {file}')
    return value or None


def _require[T](objects: Mapping[str, T | None], kind: str, name: str, optional: bool) -> T | None:
    value = objects.get(name)
    if value is None and not optional:
        raise ConfigError(f'{kind} "{name}" not found')
    return value


def _key(
    data: Mapping[str, str] | Mapping[str, bytes], key: str, kind: str, name: str, optional: bool, pod: core.Pod
) -> str | bytes | None:
    if key in data:
        return data[key]
    if optional:
        return None
    raise ConfigError(f"couldn't find key {key} in {kind} {pod.metadata.namespace}/{name}")


def field_value(pod: core.Pod, path: str, sources: Sources) -> str:
    """Return the value of a downward API field. Raises ConfigError for an unsupported field path."""
    meta = pod.metadata
    spec = pod.spec
    plain = {
        "metadata.name": meta.name,
        "metadata.namespace": meta.namespace,
        "metadata.uid": meta.uid,
        "spec.nodeName": spec.nodeName or sources.node_name,
        "spec.serviceAccountName": spec.serviceAccountName,
        "status.hostIP": sources.host_ip,
        "status.hostIPs": sources.host_ip,
        "status.podIP": sources.pod_ips[0] if sources.pod_ips else "",
        "status.podIPs": ",".join(sources.pod_ips),
    }
    if path in plain:
        return plain[path]
    if path == "metadata.labels":
        return _pairs(meta.labels)
    if path == "metadata.annotations":
        return _pairs(meta.annotations)
    match = FIELD_KEY.fullmatch(path)
    if match is None:
        raise ConfigError(f"unsupported fieldPath: {path}")
    return (meta.labels if match[1] == "labels" else meta.annotations).get(match[2], "")


def _pairs(pairs: Mapping[str, str]) -> str:
    return "\n".join(f"{key}={go_quote(value)}" for key, value in sorted(pairs.items()))


def resource_value(
    pod: core.Pod, spec: core.Container, ref: core.ResourceFieldSelector, allocatable: Mapping[str, str]
) -> str:
    """Return the request or limit that a resourceFieldRef selects, divided by its divisor and rounded up."""
    named = [c for c in (*pod.spec.initContainers, *pod.spec.containers) if c.name == ref.containerName]
    selected = named[0] if named else spec
    kind, _, name = ref.resource.partition(".")
    value = quantity.resource_value(
        selected.resources.limits if kind == "limits" else selected.resources.requests, name
    )
    if kind == "limits" and not value:  # the container is limited by its pod, or else by the node
        value = quantity.resource_value(pod.spec.resources.limits, name) or quantity.parse(allocatable.get(name, "0"))
    divisor = quantity.parse(ref.divisor.string or "0") or quantity.parse("1")
    return str(math.ceil(value / divisor))


def service_variables(namespace: str, services: Iterable[core.Service], enabled: bool) -> dict[str, str]:
    """Return the service link variables for a namespace, such as ``NAME_SERVICE_HOST``.

    The ``KUBERNETES_*`` variables are included even if ``enabled`` is false.
    """
    result: dict[str, str] = {}
    for service in sorted(services, key=lambda s: s.metadata.name):
        master = service.metadata.namespace == "default" and service.metadata.name == "kubernetes"
        is_linked = enabled and service.metadata.namespace == namespace
        if service.spec.clusterIP not in ("", "None") and (master or is_linked):
            result.update(_variables_of(service))
    return result


def _variables_of(service: core.Service) -> dict[str, str]:
    prefix = service.metadata.name.upper().replace("-", "_")
    host = service.spec.clusterIP
    ports = service.spec.ports
    result = {f"{prefix}_SERVICE_HOST": host}
    if ports:
        first = ports[0]
        result[f"{prefix}_SERVICE_PORT"] = str(first.port)
        for port in ports:
            if port.name:
                result[f"{prefix}_SERVICE_PORT_{port.name.upper().replace('-', '_')}"] = str(port.port)
        result[f"{prefix}_PORT"] = f"{(first.protocol or 'TCP').lower()}://{host}:{first.port}"
    for port in ports:
        protocol = port.protocol or "TCP"
        name = f"{prefix}_PORT_{port.port}_{protocol}"
        result[name] = f"{protocol.lower()}://{host}:{port.port}"
        result[f"{name}_PROTO"] = protocol.lower()
        result[f"{name}_PORT"] = str(port.port)
        result[f"{name}_ADDR"] = host
    return result
