"""Generates the objects that ``run``, ``expose`` and ``autoscale`` create from flags.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from knarr.control.api.formats.quantity import QuantityError, canonical
from knarr.control.api.formats.selector_parser import SelectorError, label_terms
from knarr.control.api.kind import Kind
from knarr.ctl.lib.errors import CtlError
from knarr.formats.units import is_number, saturated_int
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.autoscaling_v2_pb2 import HorizontalPodAutoscaler
from knarr.protos.k8s.intstr_pb2 import IntOrString
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

RFC1123_LABEL = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
RFC1035_LABEL = re.compile(r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?")
SERVICE_TYPES = ("ClusterIP", "NodePort", "LoadBalancer", "ExternalName")


def check_name(name: str, what: str, pattern: re.Pattern[str] = RFC1123_LABEL) -> str:
    """Return ``name`` if it is valid. Raises CtlError."""
    if not pattern.fullmatch(name):
        start = "a lower case letter" if pattern is RFC1035_LABEL else "a lower case letter or digit"
        raise CtlError(
            f'{what} name "{name}" is invalid: at most 63 lower case letters, digits and "-", starting with {start} '
            "and ending with a letter or digit (RFC 1123)"
        )
    return name


def check_port(port: int, flag: str) -> int:
    """Return ``port`` if it is a valid port number. Raises CtlError."""
    if not 1 <= port <= 65535:
        raise CtlError(f"{flag} {port} is out of range: 1 to 65535")
    return port


def parse_pair(text: str, flag: str) -> tuple[str, str]:
    """Split ``KEY=VALUE`` into its key and value. The value may contain commas. Raises CtlError."""
    key, equals, value = text.partition("=")
    if not equals or not key:
        raise CtlError(f'{flag} "{text}" is not of the form KEY=VALUE')
    return key, value


def parse_pairs(pairs: Sequence[str], flag: str) -> dict[str, str]:
    """Parse comma-separated ``KEY=VALUE`` arguments into a dict. Raises CtlError."""
    return dict(parse_pair(part, flag) for text in pairs for part in text.split(",") if part)


def parse_selector(text: str) -> LabelSelector:
    """Parse a selector such as ``app=web,tier in (a,b)`` into a LabelSelector. Raises CtlError."""
    selector = LabelSelector()
    try:
        terms = sorted(label_terms(text), key=itemgetter(0))
    except SelectorError as err:
        raise CtlError(f'invalid selector "{text}": {err}') from err
    for key, operator, values in terms:
        if operator in ("Gt", "Lt"):
            raise CtlError(f'invalid selector "{text}": an object cannot select with < or >')
        if operator == "In" and len(values) == 1 and key not in selector.matchLabels:
            [selector.matchLabels[key]] = values
        else:
            selector.matchExpressions.add(key=key, operator=operator, values=sorted(values))
    return selector


def container(
    name: str,
    image: str,
    port: int | None = None,
    env: Mapping[str, str] | None = None,
    arguments: Sequence[str] = (),
    as_command: bool = False,
    pull_policy: str = "",
    interactive: bool = False,
    tty: bool = False,
) -> core.Container:
    """Build the container for ``ctl run``. Raises CtlError for an empty image or an invalid port."""
    if not image.strip():
        raise CtlError("--image is required")
    result = core.Container(name=name, image=image)
    if port is not None:
        result.ports.add(containerPort=check_port(port, "--port"))
    result.env.extend(core.EnvVar(name=key, value=value) for key, value in (env or {}).items())
    (result.command if as_command else result.args).extend(arguments)
    if pull_policy:
        result.imagePullPolicy = pull_policy
    if interactive:
        result.stdin = result.stdinOnce = True
    if tty:
        result.tty = True
    return result


def replication_controller(
    name: str, run: core.Container, replicas: int, labels: Mapping[str, str] | None = None
) -> core.ReplicationController:
    """Build a ReplicationController. Its labels default to ``run=NAME``. Raises CtlError."""
    if replicas < 0:
        raise CtlError(f"--replicas {replicas} is out of range: it cannot be negative")
    pod_labels = dict(labels or {"run": check_name(name, "replicationcontroller")})
    controller = core.ReplicationController()
    controller.metadata.name = name
    controller.metadata.labels.update(pod_labels)
    controller.spec.replicas = replicas
    controller.spec.selector.update(pod_labels)
    controller.spec.template.metadata.labels.update(pod_labels)
    controller.spec.template.spec.containers.append(run)
    return controller


def pod(name: str, run: core.Container, restart: str, labels: Mapping[str, str] | None = None) -> core.Pod:
    """Build a pod with a single container. Its labels default to ``run=NAME``."""
    result = core.Pod()
    result.metadata.name = check_name(name, "pod")
    result.metadata.labels.update(labels or {"run": name})
    result.spec.containers.append(run)
    result.spec.restartPolicy = restart
    return result


def selector_of(obj: Any) -> dict[str, str]:
    """The labels by which a service selects the pods of ``obj``. Raises CtlError if there are none."""
    spec = getattr(obj, "spec", None)
    if isinstance(obj, core.Pod):
        labels = dict(obj.metadata.labels)
    elif isinstance(obj, (core.ReplicationController, core.Service)):
        labels = dict(obj.spec.selector)
    elif spec is not None and hasattr(spec, "selector"):
        if spec.selector.matchExpressions:
            raise CtlError("couldn't convert expressions to a service's selector: specify one with --selector")
        labels = dict(spec.selector.matchLabels)
    else:
        raise CtlError("cannot expose this kind: expose a pod, service, replication controller, deployment, ...")
    if not labels:
        raise CtlError("the object has no labels to select by: specify a selector with --selector")
    return labels


def ports_of(obj: Any, numbers: Sequence[int] = (), protocol: str = "") -> list[core.ServicePort]:
    """Build the Service ports that expose ``obj``.

    Port numbers and protocols default to the object's declared ports.
    """
    if isinstance(obj, core.Service):
        pairs = [(port.port, port.protocol or "TCP") for port in obj.spec.ports]
    elif isinstance(obj, core.Pod) or hasattr(getattr(obj, "spec", None), "template"):
        spec = obj.spec if isinstance(obj, core.Pod) else obj.spec.template.spec
        pairs = [(port.containerPort, port.protocol or "TCP") for item in spec.containers for port in item.ports]
    else:
        pairs = []
    declared: dict[int, list[str]] = {}
    for number, name in dict.fromkeys(pairs):
        declared.setdefault(number, []).append(name)
    ports = []
    numbers = numbers or [*declared]
    for at, number in enumerate(numbers, 1):
        protocols = [protocol] if protocol else declared.get(number, ["TCP"])
        for name in protocols:
            if len(protocols) > 1:
                label = f"port-{at}-{name.lower()}"
            elif len(numbers) > 1:
                label = f"port-{at}"
            else:
                label = ""
            ports.append(core.ServicePort(name=label or None, protocol=name, port=number))
    return ports


def service(
    obj: ApiObject,
    name: str,
    type_: str = "",
    ports: Sequence[int] = (),
    target: str = "",
    protocol: str = "",
    selector: Mapping[str, str] | None = None,
    labels: Mapping[str, str] | None = None,
    is_headless: bool = False,
) -> core.Service:
    """The service that ``expose`` creates for ``obj``. Raises CtlError if it has no port, or a flag is invalid."""
    result = core.Service()
    result.metadata.name = check_name(name, "service", RFC1035_LABEL)
    result.metadata.labels.update(labels or obj.metadata.labels)
    result.spec.selector.update(selector or selector_of(obj))
    result.spec.ports.extend(ports_of(obj, [check_port(port, "--port") for port in ports], protocol))
    if not (result.spec.ports or is_headless):
        raise CtlError("couldn't find port via --port flag or introspection")
    for port in result.spec.ports:
        port.targetPort.CopyFrom(
            target_port(target, "--target-port") if target else IntOrString(type=0, intVal=port.port)
        )
    if type_:
        result.spec.type = type_
    return result


def target_port(text: str, flag: str) -> IntOrString:
    """Parse a target port, which may be a number or a name. Raises CtlError."""
    if text.isdecimal():
        return IntOrString(type=0, intVal=check_port(saturated_int(text), flag))
    return IntOrString(type=1, strVal=text)


UNITS = {"cpu": "m", "memory": "Mi"}
"""The default units for CPU and memory targets that are given as plain numbers, as in kubectl."""


def autoscaler(
    target: Kind, target_name: str, name: str, min_replicas: int | None, max_replicas: int, targets: Mapping[str, str]
) -> HorizontalPodAutoscaler:
    """Build the HorizontalPodAutoscaler for ``ctl autoscale``.

    ``targets`` maps each resource to a utilization percentage or to an average amount per pod. Other values raise
    CtlError.
    """
    result = HorizontalPodAutoscaler()
    result.metadata.name = check_name(name, "horizontalpodautoscaler")
    reference = result.spec.scaleTargetRef
    reference.apiVersion = target.api_version
    reference.kind = target.kind
    reference.name = target_name
    result.spec.maxReplicas = max_replicas
    if min_replicas is not None and min_replicas > 0:  # as in kubectl, other values select the default
        result.spec.minReplicas = min_replicas
    for resource, text in targets.items():
        if not text:
            continue
        source = result.spec.metrics.add(type="Resource").resource
        source.name = resource
        if text.endswith("%") and is_number(text[:-1], 2**31 - 1):
            source.target.type, source.target.averageUtilization = "Utilization", int(text[:-1])
            continue
        try:
            amount = canonical(text + UNITS[resource] if text.isdecimal() else text)
        except QuantityError as err:
            raise CtlError(f"--{resource} {err}, or a percentage as in 80%") from err
        source.target.type = "AverageValue"
        source.target.averageValue.string = amount
    return result
