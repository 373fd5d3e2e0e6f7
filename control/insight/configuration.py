"""Where a container's settings come from, and whether it runs with the current ones and the current image. Pure.

Variables and subPath mounts are read once, when a container starts. The node reports digests of the values that the
container has, and they are compared with the ConfigMaps and Secrets that the caller may read.
"""

from collections.abc import Iterator
from difflib import get_close_matches
from hashlib import sha256
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.insight import remedies
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding, because, join_names
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import InspectResponse

PLURALS = {"ConfigMap": "configmaps", "Secret": "secrets"}


class Setting(NamedTuple):
    """The current value of a variable or a file. ``source`` is "" for a literal, or else ``Kind name``."""

    value: bytes
    source: str = ""


def variables(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> dict[str, Setting]:
    """The variables of a container whose values the caller may read."""
    result: dict[str, Setting] = {}
    for source in spec.envFrom:
        kind, ref = (
            ("ConfigMap", source.configMapRef) if source.HasField("configMapRef") else ("Secret", source.secretRef)
        )
        if cluster.visible(PLURALS[kind], pod.metadata.namespace) is None:
            result.clear()  # it may override any earlier variable
        data = _data(pod, kind, ref.localObjectReference.name, cluster)
        result |= {source.prefix + key: setting for key, setting in data.items()}
    for variable in spec.env:
        result.pop(variable.name, None)
        origin = variable.valueFrom
        kind, key = (
            ("Secret", origin.secretKeyRef)
            if origin.HasField("secretKeyRef")
            else ("ConfigMap", origin.configMapKeyRef)
        )
        if not variable.HasField("valueFrom"):
            result[variable.name] = Setting(variable.value.encode())
        elif setting := _data(pod, kind, key.localObjectReference.name, cluster).get(key.key):
            result[variable.name] = setting
    return result


def _data(pod: core.Pod, kind: str, name: str, cluster: ClusterView) -> dict[str, Setting]:
    obj = cluster.peek(PLURALS[kind], f"{pod.metadata.namespace}/{name}") if name else None
    items = obj.data.items() if obj is not None else ()
    return {key: Setting(value if kind == "Secret" else value.encode(), f"{kind} {name}") for key, value in items}


def _files(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> Iterator[tuple[str, Setting]]:
    """The files that are mounted from a ConfigMap or a Secret with subPath, by mount path."""
    sources = {volume.name: volume.volumeSource for volume in pod.spec.volumes}
    for mount in spec.volumeMounts:
        source = sources.get(mount.name, core.VolumeSource())
        key = next(
            (item.key for item in (*source.configMap.items, *source.secret.items) if item.path == mount.subPath),
            mount.subPath,
        )
        data = _data(pod, "ConfigMap", source.configMap.localObjectReference.name, cluster)
        if setting := (data or _data(pod, "Secret", source.secret.secretName, cluster)).get(key):
            yield mount.mountPath, setting


def mounted_files(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> set[str]:
    """The paths of the files that a container gets from ConfigMaps and Secrets."""
    sources = {volume.name: volume.volumeSource for volume in pod.spec.volumes}
    paths = {path for path, _ in _files(pod, spec, cluster)}
    for mount in (mount for mount in spec.volumeMounts if not mount.subPath and mount.name in sources):
        source = sources[mount.name]
        keys = _data(pod, "ConfigMap", source.configMap.localObjectReference.name, cluster)
        names = [item.path for item in (*source.configMap.items, *source.secret.items)]
        names = names or list(keys or _data(pod, "Secret", source.secret.secretName, cluster))
        paths |= {f"{mount.mountPath.rstrip('/')}/{name}" for name in names}
    return paths


def missing_sub_paths(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> Iterator[Finding]:
    """The mounts whose subPath is not a key of their ConfigMap or Secret. The kubelet mounts an empty directory."""
    sources = {volume.name: volume.volumeSource for volume in pod.spec.volumes}
    for mount in (mount for mount in spec.volumeMounts if mount.subPath and mount.name in sources):
        source = sources[mount.name]
        kind, name = (
            ("Secret", source.secret.secretName)
            if source.HasField("secret")
            else ("ConfigMap", source.configMap.localObjectReference.name)
        )
        obj = cluster.peek(PLURALS[kind], f"{pod.metadata.namespace}/{name}") if name else None
        if obj is None or source.secret.optional or source.configMap.optional:
            continue
        paths = [item.path for item in (*source.configMap.items, *source.secret.items)]
        paths = sorted(paths or (*obj.data, *getattr(obj, "binaryData", ())))
        if not any(f"{path}/".startswith(f"{mount.subPath.strip('./')}/") or path == mount.subPath for path in paths):
            facts = cluster.container(pod, spec.name)
            if facts is not None and mount.mountPath in facts.file_digests:  # the key was removed after the start
                continue
            text = f"{mount.mountPath} is an empty directory: its subPath {mount.subPath} is not in {kind} {name}"
            yield f"{text}, which has {join_names(paths)}", [remedies.manifest(pod, cluster, "correct the subPath")]


def check_optional(checks: Checklist, pod: core.Pod, spec: core.Container, cluster: ClusterView) -> None:
    """Report optional references to objects that do not exist. One with a similar name suggests a typing error."""
    mounted = {mount.name for mount in spec.volumeMounts}
    volumes = [volume.volumeSource for volume in pod.spec.volumes if volume.name in mounted]
    origins = [variable.valueFrom for variable in spec.env]
    config_maps: list[Any] = [
        *(item.configMapRef for item in spec.envFrom),
        *(item.configMapKeyRef for item in origins),
    ]
    config_maps += [item.configMap for item in volumes]
    secrets: list[Any] = [*(item.secretRef for item in spec.envFrom), *(item.secretKeyRef for item in origins)]
    optional = {
        "ConfigMap": [ref.localObjectReference.name for ref in config_maps if ref.optional],
        "Secret": [
            *(ref.localObjectReference.name for ref in secrets if ref.optional),
            *(item.secret.secretName for item in volumes if item.secret.optional),
        ],
    }
    for kind, names in optional.items():
        objects = cluster.visible(PLURALS[kind], pod.metadata.namespace) if names else None
        if objects is None:
            continue
        existing = [obj.metadata.name for obj in objects]
        for name in sorted(set(names) - set(existing)):
            text = f"{kind} {name}, which is optional, does not exist"
            if similar := get_close_matches(name, existing, 1, 0.85):
                step = remedies.manifest(pod, cluster, f"check whether it should refer to {similar[0]}")
                checks.warnings.append(Issue(f"{text} ({similar[0]} does)", [step]))
            else:
                checks.reasons.append(because(f"{text}."))


def check_current(checks: Checklist, pod: core.Pod, name: str, cluster: ClusterView) -> None:
    """Check that a running container has the current build of its image, and the current configuration."""
    facts = cluster.container(pod, name)
    spec = remedies.container_named(pod, name)
    if facts is None:
        checks.skip("image build and configuration", cluster.why_unknown("container"))
        return
    checks.checked.append("image build")
    if facts.is_image_replaced:
        text = f"it runs an older build of {spec.image}: the image has been replaced since the container started"
        checks.issues.append(Issue(text, [remedies.restart(pod, cluster, "run the current build")]))
    outdated: dict[str, list[str]] = {}
    for label, setting, digest in _compare_configuration(pod, spec, facts, cluster):
        checks.checked.append("ConfigMaps and Secrets")
        if sha256(setting.value).digest() != digest:
            outdated.setdefault(setting.source, []).append(label)
    for source, labels in outdated.items():
        text = f"it uses an older version of {source}: {join_names(labels)} changed after the container started"
        purpose = "variables and subPath mounts are read only when a container starts"
        checks.issues.append(Issue(text, [remedies.restart(pod, cluster, purpose)]))
    uses_secrets = any(source.HasField("secretRef") for source in spec.envFrom) or any(
        variable.valueFrom.HasField("secretKeyRef") for variable in spec.env
    )
    if uses_secrets and cluster.visible("secrets", pod.metadata.namespace) is None:
        checks.skip("Secrets", "you may not list them")


def _compare_configuration(
    pod: core.Pod, spec: core.Container, facts: "InspectResponse", cluster: ClusterView
) -> Iterator[tuple[str, Setting, bytes]]:
    """Each setting from a ConfigMap or a Secret, with the digest of the value that the container has."""
    if facts.env_digests:
        for name, setting in sorted(variables(pod, spec, cluster).items()):
            if setting.source:
                yield f"variable {name}", setting, facts.env_digests.get(name, b"")
    for path, setting in _files(pod, spec, cluster):
        if path in facts.file_digests:
            yield f"file {path}", setting, facts.file_digests[path]
