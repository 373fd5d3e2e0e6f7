"""Checks whether a container runs with its current configuration and image.

Environment variables and subPath mounts are read only when a container starts. The node reports hashes of the values in
use, which are compared with the current ConfigMaps and Secrets. This module is pure (it does no I/O).
"""

from collections.abc import Iterator
from contextlib import suppress
from difflib import get_close_matches
from hashlib import sha256
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.insight import remedies
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding, because, join_names
from knarr.control.kubelet.decisions.env import ConfigError, expander
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import InspectResponse

PLURALS = {"ConfigMap": "configmaps", "Secret": "secrets"}


class Setting(NamedTuple):
    """The current value of an environment variable or file.

    ``source`` is text such as "Secret db", or "" for a literal.
    """

    value: bytes
    source: str = ""


def variables(
    pod: core.Pod, spec: core.Container, cluster: ClusterView, insert_secrets: bool = False
) -> dict[str, Setting]:
    """Return a container's environment variables, omitting values that the user may not read.

    A ``$(NAME)`` is expanded as by the kubelet, but stays in the text if its value is unknown. Because the text may be
    quoted, a reference to a Secret's value also stays, unless ``insert_secrets`` is true.
    """
    result: dict[str, Setting] = {}
    for source in spec.envFrom:
        if source.HasField("configMapRef"):
            kind = "ConfigMap"
            name = source.configMapRef.localObjectReference.name
        else:
            kind = "Secret"
            name = source.secretRef.localObjectReference.name
        if cluster.visible(PLURALS[kind], pod.metadata.namespace) is None:
            result.clear()  # it may override any earlier variable
        result |= {source.prefix + key: item for key, item in _data(pod, kind, name, cluster).items()}
    known = _insertable(result, insert_secrets)
    expand = expander(known)
    for variable in spec.env:
        setting = None
        with suppress(ConfigError):  # the kubelet reports that the references insert too much
            is_literal = not variable.HasField("valueFrom")
            setting = Setting(expand(variable.value).encode()) if is_literal else _value_of(pod, variable, cluster)
        result.pop(variable.name, None)  # it overrides an earlier one, even if its own value is unknown
        known.pop(variable.name, None)
        if setting is not None:
            result[variable.name] = setting
            known |= _insertable({variable.name: setting}, insert_secrets)
    return result


def _insertable(settings: dict[str, Setting], insert_secrets: bool) -> dict[str, bytes]:
    return {
        key: value for key, (value, source) in settings.items() if insert_secrets or not source.startswith("Secret ")
    }


def expanded(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> core.Container:
    """Return a container's command, arguments and variables, expanded as ``variables`` describes."""
    known = _insertable(variables(pod, spec, cluster), insert_secrets=False)
    expand = expander(known)
    env = [core.EnvVar(name=name, value=value.decode(errors="replace")) for name, value in known.items()]
    with suppress(ConfigError):
        return core.Container(command=[*map(expand, spec.command)], args=[*map(expand, spec.args)], env=env)
    return core.Container()


def _value_of(pod: core.Pod, variable: core.EnvVar, cluster: ClusterView) -> Setting | None:
    """The value of a variable, if it is the namespace, or a key of a ConfigMap or Secret that the caller may read."""
    if variable.valueFrom.fieldRef.fieldPath == "metadata.namespace":
        return Setting(pod.metadata.namespace.encode())
    if variable.valueFrom.HasField("secretKeyRef"):
        secret = variable.valueFrom.secretKeyRef
        return _data(pod, "Secret", secret.localObjectReference.name, cluster).get(secret.key)
    config_map = variable.valueFrom.configMapKeyRef  # empty for other sources, such as a field of the pod
    return _data(pod, "ConfigMap", config_map.localObjectReference.name, cluster).get(config_map.key)


def _data(pod: core.Pod, kind: str, name: str, cluster: ClusterView) -> dict[str, Setting]:
    if not name:
        return {}
    obj = cluster.peek(PLURALS[kind], f"{pod.metadata.namespace}/{name}")
    if obj is None:
        return {}
    source = f"{kind} {name}"
    if kind == "Secret":  # its values are bytes already
        return {key: Setting(value, source) for key, value in obj.data.items()}
    return {key: Setting(value.encode(), source) for key, value in obj.data.items()}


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
    """Report subPath mounts that match no key of their ConfigMap or Secret, and so appear as empty directories."""
    sources = {volume.name: volume.volumeSource for volume in pod.spec.volumes}
    for mount in spec.volumeMounts:
        if not mount.subPath or mount.name not in sources:
            continue
        source = sources[mount.name]
        if source.HasField("secret"):
            kind = "Secret"
            name = source.secret.secretName
        else:
            kind = "ConfigMap"
            name = source.configMap.localObjectReference.name
        if not name:  # another type of volume
            continue
        obj = cluster.peek(PLURALS[kind], f"{pod.metadata.namespace}/{name}")
        if obj is None or source.secret.optional or source.configMap.optional:
            continue

        selected = [item.path for item in (*source.configMap.items, *source.secret.items)]
        keys = [*obj.data, *getattr(obj, "binaryData", ())]
        paths = sorted(selected or keys)  # without items, each key is a file
        prefix = mount.subPath.strip("./") + "/"  # a subPath may also name a directory of items
        if any(path == mount.subPath or f"{path}/".startswith(prefix) for path in paths):
            continue
        facts = cluster.container(pod, spec.name)
        if facts is not None and mount.mountPath in facts.file_digests:  # the key was removed after the start
            continue
        text = f"{mount.mountPath} is an empty directory: its subPath {mount.subPath} is not in {kind} {name}"
        yield f"{text}, which has {join_names(paths)}", [remedies.manifest(pod, cluster, "correct the subPath")]


def check_optional(checks: Checklist, pod: core.Pod, spec: core.Container, cluster: ClusterView) -> None:
    """Report missing optional ConfigMaps and Secrets.

    Warn about a likely typo if an object with a similar name exists.
    """
    for kind, names in _optional_references(pod, spec).items():
        if not names:
            continue
        objects = cluster.visible(PLURALS[kind], pod.metadata.namespace)
        if objects is None:
            continue
        existing = [obj.metadata.name for obj in objects]
        for name in sorted(set(names) - set(existing)):
            text = f"{kind} {name}, which is optional, does not exist"
            if similar := get_close_matches(name, existing, n=1, cutoff=0.85):
                step = remedies.manifest(pod, cluster, f"check whether it should refer to {similar[0]}")
                checks.warnings.append(Issue(f"{text} ({similar[0]} does)", [step]))
            else:
                checks.reasons.append(because(f"{text}."))


def _optional_references(pod: core.Pod, spec: core.Container) -> dict[str, list[str]]:
    """Return the names of a container's optional ConfigMaps and Secrets, by kind."""
    mounted = {mount.name for mount in spec.volumeMounts}
    volumes = [volume.volumeSource for volume in pod.spec.volumes if volume.name in mounted]

    # An unset reference reads as an empty message, which is not optional.
    config_maps: list[Any] = [source.configMapRef for source in spec.envFrom]
    config_maps += [variable.valueFrom.configMapKeyRef for variable in spec.env]
    config_maps += [volume.configMap for volume in volumes]
    config_map_names = [ref.localObjectReference.name for ref in config_maps if ref.optional]

    secrets: list[Any] = [source.secretRef for source in spec.envFrom]
    secrets += [variable.valueFrom.secretKeyRef for variable in spec.env]
    secret_names = [ref.localObjectReference.name for ref in secrets if ref.optional]
    secret_names += [volume.secret.secretName for volume in volumes if volume.secret.optional]
    return {"ConfigMap": config_map_names, "Secret": secret_names}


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
    pod: core.Pod, spec: core.Container, facts: InspectResponse, cluster: ClusterView
) -> Iterator[tuple[str, Setting, bytes]]:
    """Yield ``(label, current value, hash of the value in use)`` for each setting from a ConfigMap or Secret."""
    if facts.env_digests:
        for name, setting in sorted(variables(pod, spec, cluster).items()):
            if setting.source:
                yield f"variable {name}", setting, facts.env_digests.get(name, b"")
    for path, setting in _files(pod, spec, cluster):
        if path in facts.file_digests:
            yield f"file {path}", setting, facts.file_digests[path]
