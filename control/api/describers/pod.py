"""Describe a pod, and the parts that it shares with the pod templates of controllers."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.api.describers.common import (
    Lines,
    controlled_by,
    events,
    head,
    indent_lines,
    mapping,
    quantities,
    timestamp,
)
from knarr.control.api.describers.volumes import volumes
from knarr.control.api.printers.common import NONE
from knarr.control.api.printers.pods import status_of

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core


def describe_pod(pod: core.Pod, recent_events: Sequence[core.Event] | None, now_s: float) -> Lines:
    """The complete description of a pod."""
    return [
        *head(pod, *_placement(pod)),
        *_status(pod),
        *controlled_by(pod),
        *(["Resources:", *indent_lines(1, _resources(pod.spec))] if pod.spec.HasField("resources") else []),
        *containers("Init Containers", pod.spec.initContainers, _by_name(pod.status.initContainerStatuses)),
        *containers("Containers", pod.spec.containers, _by_name(pod.status.containerStatuses)),
        *containers("Ephemeral Containers", _ephemeral(pod), _by_name(pod.status.ephemeralContainerStatuses)),
        *_conditions(pod),
        *volumes(pod.spec.volumes),
        f"QoS Class:\t{pod.status.qosClass or NONE}",
        *mapping("Node-Selectors", pod.spec.nodeSelector),
        *tolerations(pod.spec.tolerations),
        *events(recent_events, now_s),
    ]


def _placement(pod: core.Pod) -> Lines:
    node = f"{pod.spec.nodeName}/{pod.status.hostIP}" if pod.status.hostIP else pod.spec.nodeName
    lines = [f"Priority:\t{pod.spec.priority}"] if pod.spec.HasField("priority") else []
    if pod.spec.serviceAccountName:
        lines.append(f"Service Account:\t{pod.spec.serviceAccountName}")
    lines.append(f"Node:\t{node or NONE}")
    if pod.status.HasField("startTime"):
        lines.append(f"Start Time:\t{timestamp(pod.status.startTime)}")
    return lines


def _status(pod: core.Pod) -> Lines:
    if pod.metadata.HasField("deletionTimestamp"):
        lines = [
            f"Status:\tTerminating (since {timestamp(pod.metadata.deletionTimestamp)})",
            f"Termination Grace Period:\t{pod.metadata.deletionGracePeriodSeconds}s",
        ]
    else:
        lines = [f"Status:\t{pod.status.phase or status_of(pod)}"]
    if pod.status.reason:
        lines.append(f"Reason:\t{pod.status.reason}")
    if pod.status.message:
        lines.append(f"Message:\t{pod.status.message}")
    ips = [entry.ip for entry in pod.status.podIPs]
    return [
        *lines,
        f"IP:\t{pod.status.podIP}",
        *(["IPs:", *(f"  IP:\t{ip}" for ip in ips)] if ips else [f"IPs:\t{NONE}"]),
    ]


def _ephemeral(pod: core.Pod) -> Sequence[core.EphemeralContainerCommon]:
    return [container.ephemeralContainerCommon for container in pod.spec.ephemeralContainers]


def _by_name(statuses: Sequence[Any]) -> dict[str, Any]:
    return {status.name: status for status in statuses}


def containers(
    title: str,
    specs: Sequence[core.Container | core.EphemeralContainerCommon],
    statuses: Mapping[str, core.ContainerStatus] | None = None,
    gap: str = "  ",
) -> Lines:
    """Format one section per container. Omit ``statuses`` to describe a pod template."""
    lines = [f"{title}:"] if specs else []
    for spec in specs:
        lines.append(f"{gap}{spec.name}:")
        status = None if statuses is None else statuses.get(spec.name)
        lines += indent_lines(2, _container(spec, status))
    return lines


def _container(spec: core.Container | core.EphemeralContainerCommon, status: core.ContainerStatus | None) -> Lines:
    lines = []
    if status is not None:
        lines.append(f"Container ID:\t{status.containerID}")
    lines.append(f"Image:\t{spec.image}")
    if status is not None:
        lines.append(f"Image ID:\t{status.imageID}")
    lines += _ports(spec.ports)
    lines += _words("Command", spec.command) + _words("Args", spec.args)
    if status is not None:
        lines += _state("State", status.state)
        if status.lastState.ListFields():
            lines += _state("Last State", status.lastState)
        lines += [f"Ready:\t{status.ready}", f"Restart Count:\t{status.restartCount}"]
    lines += _resources(spec)
    for name in ("liveness", "readiness", "startup"):
        if spec.HasField(f"{name}Probe"):
            lines.append(f"{name.capitalize()}:\t{probe(getattr(spec, f'{name}Probe'))}")
    return lines + _environment(spec) + _mounts(spec)


def _resources(spec: core.Container | core.EphemeralContainerCommon | core.PodSpec) -> Lines:
    return quantities("Limits", spec.resources.limits) + quantities("Requests", spec.resources.requests)


def _ports(ports: Sequence[core.ContainerPort]) -> Lines:
    if not ports:
        return [f"Port:\t{NONE}", f"Host Port:\t{NONE}"]
    word = "Ports" if len(ports) > 1 else "Port"
    container_ports = ", ".join(_port(port.containerPort, port) for port in ports)
    return [f"{word}:\t{container_ports}", f"Host {word}:\t{', '.join(_port(port.hostPort, port) for port in ports)}"]


def _port(number: int, port: core.ContainerPort) -> str:
    name = f" ({port.name})" if port.name else ""
    return f"{number}/{port.protocol or 'TCP'}{name}"


def _words(title: str, words: Sequence[str]) -> Lines:
    return [f"{title}:", *(f"  {line}" for word in words for line in word.split("\n"))] if words else []


def _state(title: str, state: core.ContainerState) -> Lines:
    if state.HasField("running"):
        return [f"{title}:\tRunning", f"  Started:\t{timestamp(state.running.startedAt)}"]
    if state.HasField("terminated"):
        terminated = state.terminated
        lines = [f"{title}:\tTerminated"]
        lines += [f"  Reason:\t{terminated.reason}"] if terminated.reason else []
        lines += [f"  Message:\t{terminated.message}"] if terminated.message else []
        lines.append(f"  Exit Code:\t{terminated.exitCode}")
        lines += [f"  Signal:\t{terminated.signal}"] if terminated.signal else []
        return [
            *lines,
            f"  Started:\t{timestamp(terminated.startedAt)}",
            f"  Finished:\t{timestamp(terminated.finishedAt)}",
        ]
    lines = [f"{title}:\tWaiting"]
    return lines + ([f"  Reason:\t{state.waiting.reason}"] if state.waiting.reason else [])


def probe(spec: core.Probe) -> str:
    """Format a probe on one line, such as ``http-get http://:8080/ delay=0s timeout=1s ...``."""
    handler = spec.handler
    if handler.HasField("httpGet"):
        get = handler.httpGet
        port = get.port.strVal or get.port.intVal
        action = f"http-get {(get.scheme or 'HTTP').lower()}://{get.host}:{port}{get.path}"
    elif handler.HasField("tcpSocket"):
        action = f"tcp-socket {handler.tcpSocket.host}:{handler.tcpSocket.port.strVal or handler.tcpSocket.port.intVal}"
    elif handler.HasField("exec"):
        action = f"exec [{' '.join(handler.exec.command)}]"
    else:
        action = f"grpc <pod>:{handler.grpc.port} {handler.grpc.service}".rstrip()
    return (
        f"{action} delay={spec.initialDelaySeconds}s timeout={spec.timeoutSeconds}s period={spec.periodSeconds}s "
        f"successThreshold={spec.successThreshold} failureThreshold={spec.failureThreshold}"
    )


def _environment(spec: core.Container | core.EphemeralContainerCommon) -> Lines:
    if not spec.env and not spec.envFrom:
        return [f"Environment:\t{NONE}"]
    sources = [_environment_source(source) for source in spec.envFrom]
    lines = ["Environment Variables from:", *(f"  {line}" for line in sources)] if sources else []
    if not spec.env:
        return [*lines, f"Environment:\t{NONE}"]
    return [*lines, "Environment:", *(f"  {variable.name}:\t{_value(variable)}" for variable in spec.env)]


def _environment_source(source: core.EnvFromSource) -> str:
    if source.HasField("configMapRef"):
        return f"{source.configMapRef.localObjectReference.name}\tConfigMap"
    return f"{source.secretRef.localObjectReference.name}\tSecret"


def _value(variable: core.EnvVar) -> str:
    if not variable.HasField("valueFrom"):
        return str(variable.value)
    source = variable.valueFrom
    if source.HasField("fieldRef"):
        return f" ({source.fieldRef.apiVersion or 'v1'}:{source.fieldRef.fieldPath})"
    if source.HasField("resourceFieldRef"):
        return f" ({source.resourceFieldRef.resource})"
    if source.HasField("fileKeyRef"):
        file = source.fileKeyRef
        return f"<set to the key '{file.key}' of file '{file.path}' in volume '{file.volumeName}'>"
    reference, kind = (
        (source.configMapKeyRef, "config map")
        if source.HasField("configMapKeyRef")
        else (source.secretKeyRef, "secret")
    )
    return f"<set to the key '{reference.key}' of {kind} '{reference.localObjectReference.name}'>"


def _mounts(spec: core.Container | core.EphemeralContainerCommon) -> Lines:
    if not spec.volumeMounts:
        return [f"Mounts:\t{NONE}"]
    ordered = sorted(spec.volumeMounts, key=lambda mount: mount.mountPath)
    return ["Mounts:", *(f"  {m.mountPath} from {m.name} ({'ro' if m.readOnly else 'rw'})" for m in ordered)]


def _conditions(pod: core.Pod) -> Lines:
    if not pod.status.conditions:
        return []
    return [
        "Conditions:",
        "  Type\tStatus",
        *(f"  {condition.type} \t{condition.status} " for condition in pod.status.conditions),
    ]


def tolerations(tolerated: Sequence[core.Toleration], title: str = "Tolerations") -> Lines:
    """Format tolerations one per line, such as ``key:NoExecute op=Exists for 300s``."""
    items = [_toleration(toleration) for toleration in sorted(tolerated, key=lambda toleration: toleration.key)] or [
        NONE
    ]
    return [f"{title}:\t{items[0]}", *(f"\t{item}" for item in items[1:])]


def _toleration(toleration: core.Toleration) -> str:
    text = str(toleration.key)
    if toleration.value:
        text += f"={toleration.value}"
    if toleration.effect:
        text += f":{toleration.effect}"
    if toleration.operator == "Exists":
        text += " op=Exists" if text else "op=Exists"
    return text + (f" for {toleration.tolerationSeconds}s" if toleration.HasField("tolerationSeconds") else "")
