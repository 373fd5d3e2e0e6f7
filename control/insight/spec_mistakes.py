"""Mistakes in a pod's spec that explain an error in its log. Pure.

Each check needs both: the error in the log, and the setting in the spec. Neither alone is reported.
"""

import re
from collections.abc import Iterator, Sequence

from control.insight import remedies
from control.insight.cluster_view import ClusterView
from control.insight.configuration import variables
from control.insight.formatting import Finding, join_names, namespace_flag
from protos.k8s import core_v1_pb2 as core

SERVICE_LINK = re.compile(r"tcp://(\d+\.\d+\.\d+\.\d+):\d+")
REFERENCE = re.compile(r"\$(\w+|\{\w+\}|\(\w+\))")
REJECTED = re.compile(
    r"authenticat|access denied|unauthorized|invalid (password|header|token)|WRONGPASS", re.IGNORECASE
)
REJECTED_VALUE = re.compile(r"invalid|error|not |no such|cannot|can.t|bad |unknown|illegal|fail", re.IGNORECASE)
ABSOLUTE_PATH = re.compile(r"(?<![\w.])/[\w./-]+")
SHELL_FLAG = re.compile(r"-[a-z]*c")
READ_ONLY_SOURCES = ("configMap", "secret", "downwardAPI", "projected")


def find(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Iterator[Finding]:
    """The mistakes of one container. Each text is a complete clause."""
    for check in (_service_link, _unexpanded_variable, _trailing_newline, _read_only, _port_conflict):
        if finding := check(pod, spec, log, cluster):
            yield finding


def _service_link(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    """A Service named ``redis`` sets ``REDIS_PORT`` to a URL, and many programs expect a number there."""
    addresses = {match[1] for line in log if REJECTED_VALUE.search(line) for match in SERVICE_LINK.finditer(line)}
    for service in cluster.visible("services", pod.metadata.namespace) or () if addresses else ():
        name = f"{service.metadata.name.upper().replace('-', '_')}_PORT"
        is_linked = pod.spec.enableServiceLinks or not pod.spec.HasField("enableServiceLinks")
        if service.spec.clusterIP in addresses and is_linked and name not in variables(pod, spec, cluster):
            step = remedies.patch(pod, cluster, {"enableServiceLinks": False}, "do not set variables for Services")
            return f"its log rejects the URL that Kubernetes puts in {name} for Service {service.metadata.name}", [step]
    return None


def _unexpanded_variable(
    pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView
) -> Finding | None:
    words = [*spec.command, *spec.args]
    texts = [*([] if any(map(SHELL_FLAG.fullmatch, words)) else words), *(variable.value for variable in spec.env)]
    for match in (match for text in texts for match in REFERENCE.finditer(text)):
        name = match[1].strip("{}()")
        if not name.isdecimal() and any(match[0] in line and REJECTED_VALUE.search(line) for line in log):
            step = remedies.manifest(pod, cluster, f"write $({name}), and define {name} earlier in env")
            return f"it receives {match[0]} literally: Kubernetes expands only $(NAME), for variables in env", [step]
    return None


def _trailing_newline(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    if not any(REJECTED.search(line) and re.search("fail|denied|invalid|unauth", line, re.IGNORECASE) for line in log):
        return None
    for name, (value, source) in variables(pod, spec, cluster).items():
        if source.startswith("Secret ") and value.endswith(b"\n") and value.count(b"\n") == 1:
            step = f"ctl edit secret/{source.split()[1]}{namespace_flag(pod)}", "encode the value with 'echo -n'"
            return f"its log reports rejected credentials, and variable {name} from {source} ends with a newline", [
                step
            ]
    return None


def _read_only(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    errors = [line for line in log if re.search("read-only file system", line, re.IGNORECASE)]
    read_only = {
        volume.name for volume in pod.spec.volumes if any(map(volume.volumeSource.HasField, READ_ONLY_SOURCES))
    }
    for path in (paths[-1] for line in errors if (paths := ABSOLUTE_PATH.findall(line))):
        mounts = [mount for mount in spec.volumeMounts if f"{path}/".startswith(f"{mount.mountPath.rstrip('/')}/")]
        mount = max(mounts, key=lambda mount: len(mount.mountPath), default=None)
        step = remedies.manifest(pod, cluster, "mount an emptyDir volume on the directory that it writes to")
        if mount is None and spec.securityContext.readOnlyRootFilesystem and not path.startswith(("/proc", "/sys")):
            return f"it cannot write {path}, because it sets readOnlyRootFilesystem", [step]
        if mount is not None and (mount.readOnly or mount.name in read_only):
            return f"it cannot write {path}, because volume {mount.name} is read-only", [step]
    return None


def _port_conflict(pod: core.Pod, spec: core.Container, log: Sequence[str], cluster: ClusterView) -> Finding | None:
    if not any(re.search("address (already )?in use|EADDRINUSE", line, re.IGNORECASE) for line in log):
        return None
    running = [status.name for status in pod.status.containerStatuses if status.state.HasField("running")]
    if not running or spec.name in running:
        return None
    words = " ".join((*log, *spec.command, *spec.args, *(variable.value for variable in spec.env)))
    mentioned = {*map(int, re.findall(r"\b\d{2,5}\b", words)), *(port.containerPort for port in spec.ports)}
    for port in sorted(mentioned & {socket.port for socket in cluster.sockets(pod) or ()}):
        step = remedies.manifest(pod, cluster, "give each container its own port")
        return f"port {port} is in use by container {join_names(running)}: the containers of a pod share its ports", [
            step
        ]
    return None
