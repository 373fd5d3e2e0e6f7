"""Warnings about the spec of a pod that is valid but probably a mistake.

The messages are those of Kubernetes (package pkg/api/pod), because tools match on them.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks.names import label_value
from knarr.control.api.formats import quantity
from knarr.control.api.pods.apparmor import APPARMOR_CONTAINER, annotated_profile
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta
    from knarr.protos.k8s.resource_pb2 import Quantity

DEPRECATED_LABELS = {
    "beta.kubernetes.io/arch": 'deprecated since v1.14; use "kubernetes.io/arch" instead',
    "beta.kubernetes.io/os": 'deprecated since v1.14; use "kubernetes.io/os" instead',
    "failure-domain.beta.kubernetes.io/region": 'deprecated since v1.17; use "topology.kubernetes.io/region" instead',
    "failure-domain.beta.kubernetes.io/zone": 'deprecated since v1.17; use "topology.kubernetes.io/zone" instead',
    "beta.kubernetes.io/instance-type": 'deprecated since v1.17; use "node.kubernetes.io/instance-type" instead',
    "app.kubernetes.io/created-by": "deprecated since v1.19",
    "scheduler.alpha.kubernetes.io/preferAvoidPods": "deprecated since v1.22; use Taints and Tolerations instead",
    "node-role.kubernetes.io/master": 'use "node-role.kubernetes.io/control-plane" instead',
}
_SYSCTLS = 'non-functional in v1.11+; use the "sysctls" field instead'
DEPRECATED_ANNOTATIONS = {
    "scheduler.alpha.kubernetes.io/critical-pod": 'non-functional in v1.16+; use the "priorityClassName" field instead',
    "security.alpha.kubernetes.io/sysctls": _SYSCTLS,
    "security.alpha.kubernetes.io/unsafe-sysctls": _SYSCTLS,
}
DEPRECATED_VOLUMES = {
    "photonPersistentDisk": "deprecated in v1.11, non-functional in v1.16+",
    "gitRepo": "deprecated in v1.11",
    "scaleIO": "deprecated in v1.16, non-functional in v1.22+",
    "flocker": "deprecated in v1.22, non-functional in v1.25+",
    "storageos": "deprecated in v1.22, non-functional in v1.25+",
    "quobyte": "deprecated in v1.22, non-functional in v1.25+",
    "glusterfs": "deprecated in v1.25, non-functional in v1.26+",
    "cephfs": "deprecated in v1.28, non-functional in v1.31+",
    "rbd": "deprecated in v1.28, non-functional in v1.31+",
}
DISPLAY_NAMES = {"storageos": "storageOS"}
BYTES = ("memory", "ephemeral-storage")
SECCOMP = 'non-functional in v1.27+; use the "seccompProfile" field instead'
SECCOMP_POD = "seccomp.security.alpha.kubernetes.io/pod"
SECCOMP_CONTAINER = "container.seccomp.security.alpha.kubernetes.io/"
NO_SELECTOR = "a null labelSelector results in matching no pod"


def of_pod(metadata: ObjectMeta, spec: core.PodSpec, path: str = "") -> Iterator[str]:
    """Yield the warnings for a pod or pod template. ``path`` is the field path prefix, such as ``spec.template.``."""
    annotations = f"{path}metadata.annotations"
    at = f"{path}spec"
    yield from _placement(spec, at)
    yield from _deprecated_keys(annotations, metadata.annotations, DEPRECATED_ANNOTATIONS)
    yield from _volumes(spec, at)
    yield from _duplicates(f"{at}.hostAliases", "ip", [alias.ip for alias in spec.hostAliases])
    secrets = [secret.name for secret in spec.imagePullSecrets]
    yield from _duplicates(f"{at}.imagePullSecrets", "name", secrets)
    yield from (f'{at}.imagePullSecrets[{i}].name: invalid empty name ""' for i, name in enumerate(secrets) if not name)
    yield from fractions(f"{at}.overhead", spec.overhead, BYTES)
    if SECCOMP_POD in metadata.annotations and not spec.securityContext.HasField("seccompProfile"):
        yield f"{annotations}[{SECCOMP_POD}]: {SECCOMP}"
    for container_path, container in _containers(spec, at):
        yield from _container(container_path, container, spec, metadata.annotations, annotations)
    yield from _ports([*_containers(spec, at)])
    if spec.terminationGracePeriodSeconds < 0:
        yield f"{at}.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1"


def _containers(spec: core.PodSpec, at: str) -> Iterator[tuple[str, core.Container | core.EphemeralContainerCommon]]:
    for index, container in enumerate(spec.initContainers):
        yield f"{at}.initContainers[{index}]", container
    for index, container in enumerate(spec.containers):
        yield f"{at}.containers[{index}]", container
    for index, ephemeral in enumerate(spec.ephemeralContainers):
        yield f"{at}.ephemeralContainers[{index}]", ephemeral.ephemeralContainerCommon


def _deprecated_keys(at: str, present: Iterable[str], old: Mapping[str, str]) -> Iterator[str]:
    known = set(present)
    return (f"{at}[{name}]: {message}" for name, message in old.items() if name in known)


def _duplicates(at: str, member: str, values: list[str]) -> Iterator[str]:
    seen = set()
    for index, value in enumerate(values):
        if value in seen:
            yield f'{at}[{index}].{member}: duplicate {member} "{value}"'
        seen.add(value)


def fractions(at: str, resources: Mapping[str, Quantity], names: Iterable[str]) -> Iterator[str]:
    """Warn about byte amounts that are not integers: ``100m`` is a tenth of a byte."""
    for name in names:
        if name in resources and quantity.parse(resources[name].string).denominator != 1:
            yield f'{at}[{name}]: fractional byte value "{resources[name].string}" is invalid, must be an integer'


# -- placement -----------------------------------------------------------------------------------------------------


def _placement(spec: core.PodSpec, at: str) -> Iterator[str]:
    yield from _deprecated_keys(f"{at}.nodeSelector", spec.nodeSelector, DEPRECATED_LABELS)
    node = f"{at}.affinity.nodeAffinity"
    required = spec.affinity.nodeAffinity
    for index, term in enumerate(required.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms):
        path = f"{node}.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[{index}]"
        yield from deprecated_term_labels(path, term)
    for index, preferred in enumerate(required.preferredDuringSchedulingIgnoredDuringExecution):
        path = f"{node}.preferredDuringSchedulingIgnoredDuringExecution[{index}].preference"
        yield from deprecated_term_labels(path, preferred.preference)
        yield from _invalid_values(path, preferred.preference)
    for index, spread in enumerate(spec.topologySpreadConstraints):
        path = f"{at}.topologySpreadConstraints[{index}]"
        if spread.topologyKey in DEPRECATED_LABELS:
            yield f"{path}.topologyKey: {spread.topologyKey} is {DEPRECATED_LABELS[spread.topologyKey]}"
        if not spread.HasField("labelSelector"):
            yield f"{path}.labelSelector: {NO_SELECTOR}"
    for name in ("podAffinity", "podAntiAffinity"):
        terms = getattr(spec.affinity, name)
        path = f"{at}.affinity.{name}"
        for index, term in enumerate(terms.requiredDuringSchedulingIgnoredDuringExecution):
            if not term.HasField("labelSelector"):
                yield f"{path}.requiredDuringSchedulingIgnoredDuringExecution[{index}].labelSelector: {NO_SELECTOR}"
        for index, weighted in enumerate(terms.preferredDuringSchedulingIgnoredDuringExecution):
            if not weighted.podAffinityTerm.HasField("labelSelector"):
                term_path = f"{path}.preferredDuringSchedulingIgnoredDuringExecution[{index}].podAffinityTerm"
                yield f"{term_path}.labelSelector: {NO_SELECTOR}"


def _invalid_values(at: str, term: core.NodeSelectorTerm) -> Iterator[str]:
    for index, expression in enumerate(term.matchExpressions):
        for number, value in enumerate(expression.values):
            for problem in label_value(value):
                yield f"{at}.matchExpressions[{index}].values[{number}]: {value} is invalid, {problem}"


def deprecated_term_labels(at: str, term: core.NodeSelectorTerm) -> Iterator[str]:
    """Warn about deprecated node labels."""
    for index, expression in enumerate(term.matchExpressions):
        if expression.key in DEPRECATED_LABELS:
            yield f"{at}.matchExpressions[{index}].key: {expression.key} is {DEPRECATED_LABELS[expression.key]}"


# -- containers ----------------------------------------------------------------------------------------------------


def _container(
    at: str,
    container: core.Container | core.EphemeralContainerCommon,
    spec: core.PodSpec,
    annotations: Mapping[str, str],
    annotated_at: str,
) -> Iterator[str]:
    context = container.securityContext
    seccomp = f"{SECCOMP_CONTAINER}{container.name}"
    apparmor = f"{APPARMOR_CONTAINER}{container.name}"
    if seccomp in annotations and not context.HasField("seccompProfile"):
        yield f"{annotated_at}[{seccomp}]: {SECCOMP}"
    # A pod, unlike a template, has already received the field from the annotation.
    has_own = context.HasField("appArmorProfile") and "template." in at
    if (
        apparmor in annotations
        and not has_own
        and annotated_profile(annotations, container.name) != spec.securityContext.appArmorProfile
    ):
        yield f'{annotated_at}[{apparmor}]: deprecated since v1.30; use the "appArmorProfile" field instead'
    for name in BYTES:
        yield from fractions(f"{at}.resources.limits", container.resources.limits, (name,))
        yield from fractions(f"{at}.resources.requests", container.resources.requests, (name,))
    seen: set[str] = set()
    for index, variable in enumerate(container.env):
        former = f"$({variable.name})"
        extends = former in variable.value and variable.value != former and not variable.HasField("valueFrom")
        if variable.name in seen and not extends:
            hidden = f'hides previous definition of "{variable.name}", which may be dropped when using apply'
            yield f"{at}.env[{index}]: {hidden}"
        seen.add(variable.name)


def _ports(containers: list[tuple[str, core.Container | core.EphemeralContainerCommon]]) -> Iterator[str]:
    """Warn about ports and port names that are declared more than once, and about a hostIP without hostPort."""
    ports = [(f"{at}.ports[{i}]", port) for at, container in containers for i, port in enumerate(container.ports)]
    names: dict[str, str] = {}
    for index, (at, port) in enumerate(ports):
        if port.hostIP and not port.hostPort:
            port_text = f"Name:{port.name} HostPort:0 ContainerPort:{port.containerPort} Protocol:{port.protocol}"
            yield f"{at}: hostIP set without hostPort: {{{port_text} HostIP:{port.hostIP}}}"
        check_budget(index)
        for other_path, other in ports[:index]:
            if conflict := _port_conflict(port, other):
                yield f"{at}: {conflict} port definition with {other_path}"
    for at, port in ports:
        if port.name and (first := names.setdefault(port.name, at)) != at:
            rule = f"services and probes that select ports by name will use {first}"
            yield f'{at}: duplicate port name "{port.name}" with {first}, {rule}'


def _port_conflict(port: core.ContainerPort, other: core.ContainerPort) -> str:
    if (other.containerPort, other.protocol) != (port.containerPort, port.protocol):
        return ""
    if (port.hostIP, port.hostPort) == (other.hostIP, other.hostPort):
        return "duplicate"
    if not port.hostPort or not other.hostPort:
        return "overlapping"
    ambiguous = port.hostPort == other.hostPort and bool(port.hostIP) != bool(other.hostIP)
    return "dangerously ambiguous" if ambiguous else ""


# -- volumes -------------------------------------------------------------------------------------------------------


class _Path(NamedTuple):
    """A file in a volume, and the source that provides it."""

    path: str
    source: str = ""

    def __str__(self) -> str:
        return f'"{self.path}" ({self.source})' if self.source else f'"{self.path}"'

    def overlaps(self, other: _Path) -> bool:
        """Whether both paths are equal, or one is a parent directory of the other."""
        prefix = f"{self.path}/"
        other_prefix = f"{other.path}/"
        return bool(self.path and other.path) and (prefix.startswith(other_prefix) or other_prefix.startswith(prefix))


def _volumes(spec: core.PodSpec, at: str) -> Iterator[str]:
    for index, volume in enumerate(spec.volumes):
        source = volume.volumeSource
        path = f"{at}.volumes[{index}]"
        yield from (
            f"{path}.{DISPLAY_NAMES.get(n, n)}: {message}"
            for n, message in DEPRECATED_VOLUMES.items()
            if source.HasField(n)
        )
        if source.ephemeral.HasField("volumeClaimTemplate"):
            claim = source.ephemeral.volumeClaimTemplate.spec
            yield from of_claim_spec(claim, f"{path}.ephemeral.volumeClaimTemplate.spec")
    for volume in spec.volumes:
        source = volume.volumeSource
        for title, items in (
            (f'ConfigMap "{source.configMap.localObjectReference.name}"', source.configMap.items),
            (f'Secret "{source.secret.secretName}"', source.secret.items),
            ("DownwardAPI", source.downwardAPI.items),
        ):
            yield from _overlaps(volume.name, title, [_Path(item.path.rstrip("/")) for item in items])
        files: list[_Path] = []
        for projected in source.projected.sources:
            if not projected.ListFields():
                yield f'volume "{volume.name}" (Projected) has no sources provided'
            files += _projected_paths(projected)
        yield from _overlaps(volume.name, "Projected", files)


def _projected_paths(source: core.VolumeProjection) -> Iterator[_Path]:
    for title, items in (
        (f'ConfigMap "{source.configMap.localObjectReference.name}"', source.configMap.items),
        (f'Secret "{source.secret.localObjectReference.name}"', source.secret.items),
        ("DownwardAPI", source.downwardAPI.items),
    ):
        yield from (_Path(item.path.rstrip("/"), title) for item in items)
    if source.HasField("serviceAccountToken"):
        yield _Path(source.serviceAccountToken.path.rstrip("/"), "ServiceAccountToken")
    if source.HasField("clusterTrustBundle"):
        bundle = source.clusterTrustBundle
        yield _Path(bundle.path.rstrip("/"), f'ClusterTrustBundle "{bundle.name or bundle.signerName}"')
    certificate = source.podCertificate
    for part, path in (
        ("chain", certificate.certificateChainPath),
        ("key", certificate.keyPath),
        ("credential bundle", certificate.credentialBundlePath),
    ):
        if path:
            yield _Path(path.rstrip("/"), f"PodCertificate {part}")


def _overlaps(volume: str, title: str, files: list[_Path]) -> Iterator[str]:
    for index, file in enumerate(files):
        check_budget(index)
        for other in files[:index]:
            if file.overlaps(other):
                yield f'volume "{volume}" ({title}): overlapping paths: {file} with {other}'


def of_claim_spec(spec: core.PersistentVolumeClaimSpec, at: str) -> Iterator[str]:
    """The warnings for the spec of a persistent volume claim."""
    yield from fractions(f"{at}.resources.requests", spec.resources.requests, ("storage",))
    yield from fractions(f"{at}.resources.limits", spec.resources.limits, ("storage",))
