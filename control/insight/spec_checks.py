"""Finds likely mistakes in a container's spec, without looking at its log.

The settings may be intended, so they are reported only as warnings. This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator
from posixpath import basename

from knarr.control.insight import addresses, remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.configuration import mounted_files, variables
from knarr.control.insight.formatting import Finding, namespace_flag
from knarr.formats.references import referenced_names
from knarr.protos.k8s import core_v1_pb2 as core

SHELL_REFERENCE = re.compile(r"\$\{?([A-Z_][A-Z0-9_]*)")
VARIABLE_NAME = re.compile(r"[A-Z_][A-Z0-9_]*")
SERVICE_VARIABLE = re.compile(r"_(SERVICE_HOST|PORT)")
"""Matches the names of the environment variables that the kubelet sets for Services."""


def find(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> Iterator[Finding]:
    """Yield likely mistakes in a container's environment variables, mounts and proxy settings."""
    for check in (_references, _values, _mounts, _proxy):
        yield from check(pod, spec, cluster)


def _references(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> Iterator[Finding]:
    names = [variable.name for variable in spec.env]
    known = {*variables(pod, spec, cluster), *names, "PATH", "HOME", "HOSTNAME"}
    for index, variable in enumerate(spec.env):
        start = f"variable {variable.name} contains"
        if not spec.envFrom:
            for name in sorted(filter(VARIABLE_NAME.fullmatch, referenced_names(variable.value))):
                if name not in names[:index] and not SERVICE_VARIABLE.search(name):
                    where = "is defined after it" if name in names[index + 1 :] else "is not defined earlier in env"
                    step = remedies.manifest(pod, cluster, f"define {name} before {variable.name} in env")
                    yield f"{start} $({name}) literally, because {name} {where}", [step]
        if "\n" not in variable.value:
            for name in SHELL_REFERENCE.findall(variable.value):
                if name in known:
                    purpose = f"write $({name}) if env defines {name} earlier; otherwise set it in a shell command"
                    text = f"{start} ${name} literally: Kubernetes expands only $(NAME), for variables in env"
                    yield text, [remedies.manifest(pod, cluster, purpose)]
        if variable.name in names[:index] and variable != spec.env[names.index(variable.name)]:
            step = remedies.manifest(pod, cluster, "remove one of the definitions")
            yield f"env defines {variable.name} more than once, and the last value applies", [step]


def _values(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> Iterator[Finding]:
    for name, (value, source) in variables(pod, spec, cluster).items():
        edit = f"ctl edit {source.lower().replace(' ', '/')}{namespace_flag(pod)}"
        if source.startswith("Secret ") and re.fullmatch(rb"\S+\r?\n", value):
            yield f"variable {name} from {source} ends with a newline", [(edit, "encode the value with 'echo -n'")]
        elif source and re.fullmatch(rb"\"[^\"\n]*\"|'[^'\n]*'", value):
            step = edit, "remove them; --from-env-file keeps quotation marks"
            yield f"the value of variable {name} from {source} includes its quotation marks", [step]


def _mounts(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> Iterator[Finding]:
    files = mounted_files(pod, spec, cluster)
    for mount in spec.volumeMounts:
        name = basename(mount.mountPath)
        if "." in name and f"{mount.mountPath}/{name}" in files:
            fix: dict[str, object] = {"volumeMounts": [{"mountPath": mount.mountPath, "subPath": name}]}
            step = remedies.patch_container(pod, cluster, spec.name, fix, "mount the single file")
            yield f"{mount.mountPath} is a directory that contains {name}, because its mount has no subPath", [step]
    containers = (*pod.spec.initContainers, *pod.spec.containers)
    used = {item.name for other in containers for item in other.volumeMounts}
    used |= {item.name for other in containers for item in other.volumeDevices}
    if spec.name != pod.spec.containers[0].name:  # the volumes belong to the pod, so they are reported once
        return
    for volume in pod.spec.volumes:
        if volume.name not in used and volume.volumeSource.HasField("persistentVolumeClaim"):
            step = remedies.manifest(pod, cluster, f"add {volume.name} to the container's volumeMounts")
            yield f"no container mounts volume {volume.name}, so nothing is stored in its claim", [step]


def _proxy(pod: core.Pod, spec: core.Container, cluster: ClusterView) -> Iterator[Finding]:
    values = {name.upper(): setting.value for name, setting in variables(pod, spec, cluster).items()}
    is_unknown = "NO_PROXY" in {variable.name.upper() for variable in spec.env} - values.keys()
    if not values.get("HTTP_PROXY") or is_unknown or b"$(" in values.get("NO_PROXY", b""):
        return
    exempt = [item.strip().lstrip("*.") for item in values.get("NO_PROXY", b"-").decode(errors="replace").split(",")]
    proxies = {match["host"] for match in addresses.URL.finditer(values["HTTP_PROXY"].decode(errors="replace"))}
    for host in dict.fromkeys(address.host for address in addresses.configured(pod, spec, cluster)):
        is_service = cluster.peek("services", f"{pod.metadata.namespace}/{host}") is not None or ".svc" in host
        is_exempt = values.get("NO_PROXY") == b"*" or any(f".{host}".endswith(f".{item}") for item in exempt)
        if is_service and not is_exempt and host not in proxies:
            step = remedies.manifest(pod, cluster, f"add {host} to NO_PROXY")
            yield f"its HTTP requests to {host} go to HTTP_PROXY, because NO_PROXY does not list that name", [step]
