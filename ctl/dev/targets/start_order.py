"""Starts the workloads of a Compose project in ``depends_on`` order.

If a workload's dependencies are not met, it is applied as a paused Deployment or a suspended Job. Its old pods keep
running in the meantime. Once a revision has started, it is never paused again. Replacement pods therefore start
immediately and without ``ctl dev``, just as Docker restarts containers.
"""

import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from graphlib import TopologicalSorter

from knarr.containers.interception import DEBUGGER_PORTS
from knarr.control.api import meta
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.formats.units import duration_s
from knarr.protos.k8s.core_v1_pb2 import Pod

HOLD_FIELDS = {"Deployment": "paused", "Job": "suspend"}
HEALTHY = "service_healthy"
COMPLETED = "service_completed_successfully"
GOALS = {HEALTHY: "to be healthy", COMPLETED: "to complete"}
_LOCALHOST = re.compile(r"localhost|127\.0\.0\.1|0\.0\.0\.0")


def find_waiting(
    project: Project,
    has_started: Callable[[str], bool],
    meets: Callable[[str, str, bool], bool],
    blocked: Mapping[str, str] | None = None,
) -> dict[str, str]:
    """Return the workloads that must wait, with the reason for each.

    Args:
        project: The selected services.
        has_started: Returns whether a service's current revision has already started.
        meets: Called with (service, condition, is_required). Returns whether that dependency is satisfied.
        blocked: The workloads that are already waiting for another reason.
    """
    services = project.services
    waiting = dict(blocked or {})
    graph = {name: service.get("depends_on", {}).keys() & services.keys() for name, service in services.items()}
    for name in TopologicalSorter(graph).static_order():
        unmet = []
        for other, use in services[name].get("depends_on", {}).items():
            if other not in services:
                continue
            condition = use["condition"]
            if object_name(other) in waiting or not meets(other, condition, use["required"]):
                unmet.append(f"{other} {GOALS.get(condition, 'to start')}")
        if unmet and not has_started(name):
            waiting[object_name(name)] = f"waiting for {', '.join(unmet)}"
    return waiting


def meets_condition(pods: Sequence[Pod], replicas: int, condition: str) -> bool:
    """Return whether at least ``replicas`` pods satisfy a ``depends_on`` condition."""
    matching = [pod for pod in pods if _pod_meets(pod, condition)]
    return len(matching) >= replicas


def is_program_healthy(service: Service, listening: Collection[int]) -> bool:
    """Return whether a host program started by ``--local`` counts as healthy.

    A server is healthy once it listens on a non-debugger port. Any other program is always healthy.
    """
    check = str(service.get("healthcheck", {}).get("test", ""))
    is_server = service.get("ports") or service.get("expose") or _LOCALHOST.search(check)
    return not is_server or not DEBUGGER_PORTS.issuperset(listening)


def unhealthy_after_s(service: Service) -> float:
    """Return how long a new container's health check may fail before Docker calls the container unhealthy."""
    health = service.get("healthcheck", {})
    interval_s = duration_s(health.get("interval", "0")) or 30
    start_period_s = duration_s(health.get("start_period", "0"))
    retries = health.get("retries") or 3
    return start_period_s + interval_s * retries


def has_failed(pods: Sequence[Pod], service: Service) -> bool:
    """Return whether an optional dependency has exited or stayed unhealthy, so that Compose would stop waiting."""
    limit_s = unhealthy_after_s(service)
    for pod in pods:
        for status in pod.status.containerStatuses:
            if status.restartCount or status.state.HasField("terminated"):
                return True
            if status.state.HasField("running") and not status.ready:
                deadline = status.state.running.startedAt.seconds + limit_s
                if time.time() > deadline:
                    return True
    return False


def _pod_meets(pod: Pod, condition: str) -> bool:
    if condition == HEALTHY:
        return meta.pod_is_ready(pod)
    if condition == COMPLETED:
        return pod.status.phase == "Succeeded"
    return any(status.containerID for status in pod.status.containerStatuses)
