"""Checks that the proxies listen on the ports of a Service."""

import re
from collections.abc import Collection, Iterator

from knarr.control.api.cluster.events import LISTEN_FAILED, LISTENING, PORT_IN_USE
from knarr.control.insight import progress
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding, ago
from knarr.protos.k8s import core_v1_pb2 as core

LISTEN_FAILURES_S = 75
"""The age after which a PortInUse or ListenFailed event is considered stale.

Proxies repeat these events every 30 seconds.
"""


def check_ports(
    checks: Checklist, service: core.Service, cluster: ClusterView, ports: Collection[int] | None = None
) -> None:
    """Add an issue for each port that a proxy reports as not open."""
    checks.issues += [
        Issue(f"has a port that is not open: {text}", steps) for text, steps in listen_failures(service, cluster, ports)
    ]


def check_connection(
    checks: Checklist, service: core.Service, port: int, cluster: ClusterView, node: str = "", is_new: bool = False
) -> None:
    """Test a TCP connection to a Service's cluster IP, from ``node`` or else from any node.

    If ``is_new`` is true, a failure is reported as pending, because the proxy may not have opened the port yet.
    """
    result = cluster.probe_listener(service, port, node)
    if result is None:
        checks.skip("listener", cluster.why_unknown("listener"))
        return
    checks.checked.append("listener")
    if result.error and (is_new or progress.is_new(service, cluster)):
        checks.pending.append(f"is waiting for the proxy to open port {port}")
    elif result.error:
        source = f"node {node}" if node else "a node"
        text = f"is not reachable at {service.spec.clusterIP}:{port} from {source}: {result.error}"
        checks.issues.append(Issue(text, [("ctl status", "check that the proxy is running")]))


def listen_failures(
    service: core.Service, cluster: ClusterView, ports: Collection[int] | None = None
) -> Iterator[Finding]:
    """Report the Service addresses that a proxy cannot listen on, optionally only for the given ports."""
    if not cluster.visible("events", service.metadata.namespace):
        return
    checked = [port for port in service.spec.ports if ports is None or port.port in ports]
    numbers = {number for port in checked for number in (port.port, port.nodePort)}
    events = cluster.events(service)
    opened = {
        (event.source.host, event.message.rpartition(" ")[2]): event.lastTimestamp.seconds
        for event in events
        if event.reason == LISTENING
    }
    for event in reversed(events):
        is_recent = cluster.now - event.lastTimestamp.seconds < LISTEN_FAILURES_S
        is_current = is_recent and event.reason in (PORT_IN_USE, LISTEN_FAILED)
        match = re.search(r"(\S+:(\d+)): (.*)", event.message) if is_current else None
        if (
            match
            and int(match[2]) in numbers
            and opened.get((event.source.host, match[1]), 0) < event.lastTimestamp.seconds
        ):
            host = f"node {event.source.host}" if event.source.host else "a node"
            text = f"{ago(event.lastTimestamp, cluster.now)}, {host} could not listen on {match[1]} ({match[3]})"
            purpose = f"on {host}, find the process that uses the port; the proxy binds it as soon as it is free"
            yield text, [(f"ss -ltnp 'sport = {match[2]}'", purpose)]
