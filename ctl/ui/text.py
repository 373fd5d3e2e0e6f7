"""Renders ``ctl ui --text``: nodes with their pods, pending and failing pods with reasons, and services.

This module is pure (it does no I/O).
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from knarr.control.api.formats.quantity import milli
from knarr.control.api.meta import condition_is
from knarr.control.api.pods.resources import pod_requests
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.health.states import State
from knarr.control.insight.object_health import health_of
from knarr.ctl.lib.sanitize import printable
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice

SYMBOLS = {
    State.FAILING: ("!", "31"),
    State.UNREACHABLE: ("x", "31"),
    State.PENDING: ("?", "33"),
    State.UNKNOWN: ("~", "33"),
    State.STARTING: ("□", "36"),
    State.TERMINATING: ("·", "2"),
    State.STOPPED: ("-", "2"),
    State.COMPLETED: ("✓", "2"),
    State.READY: ("■", "32"),
}
"""The symbol and ANSI color for each pod state, ordered from worst to best."""

BAR = 12
"""The width of a node's load bar, in characters."""


@dataclass
class Objects:
    """The objects to render at the time ``now``. ``published`` maps the cluster's addresses to those of the host."""

    nodes: Sequence[core.Node] = ()
    pods: Sequence[core.Pod] = ()
    services: Sequence[core.Service] = ()
    slices: Sequence[EndpointSlice] = field(default=())
    published: Mapping[str, str] = field(default_factory=dict)
    now: float = 0.0
    owners: Mapping[type, Sequence[Any]] = field(default_factory=dict)
    """The workloads by their class. They show which failed pods have been replaced."""


def application(pod: core.Pod) -> str:
    """Return the name of the pod's workload, or the pod's own name if it belongs to no workload."""
    owner = next((reference.name for reference in pod.metadata.ownerReferences if reference.controller), "")
    own = pod.metadata.labels.get("run", "") or pod.metadata.name
    return owner.removesuffix("-" + pod.metadata.labels.get("pod-template-hash", "")) or own


def draw(objects: Objects, width: int = 100, colors: bool = False) -> list[str]:
    """Render the cluster overview as lines of text, with ANSI colors if ``colors`` is true."""

    def paint(text: str, color: str) -> str:
        return f"\x1b[{color}m{text}\x1b[0m" if colors and text else text

    known = {core.Node: objects.nodes, core.Pod: objects.pods, **objects.owners}
    cluster = ClusterView(lambda kind, _: known.get(kind.message), objects.now)
    healths = {pod.metadata.uid: health_of(pod, cluster) for pod in objects.pods}
    states = {uid: health.state for uid, health in healths.items()}
    lines = [summary(objects, states), ""]
    for pod in objects.pods:
        health = healths[pod.metadata.uid]
        if health.is_problem:
            line = f" {pod.metadata.name}: {printable(health.describe())}"
            lines.append(paint(*SYMBOLS[health.state]) + line[: width - 1])
    if lines[-1]:
        lines.append("")
    pods_by_node = defaultdict(list)
    for pod in objects.pods:
        pods_by_node[pod.spec.nodeName].append(pod)
    longest = max((len(node.metadata.name) for node in objects.nodes), default=0)
    for node in objects.nodes:
        load = _load(node, pods_by_node[node.metadata.name])
        remark = _node_status(node)
        head = f"{node.metadata.name:<{longest}}  {load}  "
        groups = _groups(pods_by_node[node.metadata.name], states)
        shown = [(f"{name} ", [SYMBOLS[state] for state in group]) for name, group in groups.items()]
        rows = _wrap(shown, max(20, width - len(head)))
        for index, row in enumerate(rows or [[]]):
            text = "   ".join(name + "".join(paint(*sign) for sign in signs) for name, signs in row)
            lines.append((head if index == 0 else " " * len(head)) + (paint(remark, "31") if index == 0 else "") + text)
    used = dict.fromkeys(sorted(states.values(), key=list(SYMBOLS).index, reverse=True))
    lines += ["", "   ".join(paint(*SYMBOLS[state]) + f" {state}" for state in used), ""]
    return [*lines, *(line[:width] for line in _services(objects))]


def summary(objects: Objects, states: dict[str, State]) -> str:
    """Return a summary such as "2 of 3 pods are ready, on 1 node." """
    counts = Counter(states.values())
    not_ready = sum(not condition_is(node.status.conditions, "Ready") for node in objects.nodes)
    up = len(objects.nodes) - not_ready
    parts = [f"{counts[State.READY]} of {len(states)} pods are ready, on {up} node{'s' if up != 1 else ''}."]
    wording = {State.PENDING: "waiting for a node", State.UNKNOWN: "slow to start"}
    others = [state for state in SYMBOLS if counts[state] and state is not State.READY]
    parts += [f"{counts[state]} {wording.get(state, state)}." for state in others]
    if not_ready:
        parts.append(f"Nodes not ready: {not_ready}.")
    return " ".join(parts)


def _groups(pods: Iterable[core.Pod], states: dict[str, State]) -> dict[str, list[State]]:
    """The states of the pods of each application."""
    groups = defaultdict(list)
    for pod in sorted(pods, key=lambda pod: (application(pod), pod.metadata.name)):
        groups[application(pod)].append(states[pod.metadata.uid])
    return groups


def _wrap(groups: Iterable[tuple[str, list[Any]]], width: int) -> list[list[tuple[str, list[Any]]]]:
    """Wrap named groups of pod symbols into rows of the given width, splitting groups that are too long."""
    rows: list[list[tuple[str, list[Any]]]] = []
    left = 0
    for name, signs in groups:
        while signs or name:
            if not rows or left < len(name) + min(len(signs), 4):
                rows.append([])
                left = max(width, len(name) + 4)
            fitting = left - len(name)
            rows[-1].append((name, signs[:fitting]))
            left -= len(name) + len(signs[:fitting]) + 3
            name = ""
            signs = signs[fitting:]
    return rows


def _load(node: core.Node, pods: Iterable[core.Pod]) -> str:
    """Draw a bar that shows how much of the node's CPU its pods request."""
    reserved = sum(pod_requests(pod).get("cpu", 0) for pod in pods if pod.status.phase not in ("Succeeded", "Failed"))
    allocatable = milli(node.status.allocatable["cpu"].string or 0) if "cpu" in node.status.allocatable else 0
    filled = min(BAR, round(BAR * reserved / allocatable)) if allocatable else 0
    return "▕" + "█" * filled + " " * (BAR - filled) + "▏"


def _node_status(node: core.Node) -> str:
    if not condition_is(node.status.conditions, "Ready"):
        return "not ready  "
    return "cordoned  " if node.spec.unschedulable else ""


def _services(objects: Objects) -> Iterable[str]:
    """A line for each service with a selector: its address, and how many endpoints are ready."""
    ready_endpoints: Counter[tuple[str, str]] = Counter()
    for endpoint_slice in objects.slices:
        ready = sum(
            not endpoint.conditions.HasField("ready") or endpoint.conditions.ready
            for endpoint in endpoint_slice.endpoints
        )
        ready_endpoints[
            endpoint_slice.metadata.namespace, endpoint_slice.metadata.labels.get("kubernetes.io/service-name", "")
        ] += ready
    shown = [service for service in objects.services if service.spec.selector]
    longest = max((len(service.metadata.name) for service in shown), default=0)
    for service in shown:
        address = _address(service, objects.published)
        count = ready_endpoints[service.metadata.namespace, service.metadata.name]
        readiness = f"{count} pod{'s' if count > 1 else ''} ready" if count else "no pods ready"
        yield f"{service.metadata.name:<{longest}}  {address:<24}  {readiness}"


def _address(service: core.Service, published: Mapping[str, str]) -> str:
    if service.spec.type == "ExternalName":
        return str(service.spec.externalName)
    if service.spec.clusterIP == "None":
        return "headless"
    external = (ingress.ip or ingress.hostname for ingress in service.status.loadBalancer.ingress)
    host = next(external, service.spec.clusterIP)
    ports = [str(port.port) for port in service.spec.ports]
    forwarded = [published[f"{host}:{port}"] for port in ports if f"{host}:{port}" in published]
    return ",".join(forwarded) or f"{host}:{','.join(ports)}"
