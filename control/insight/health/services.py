"""Judges the health of a Service from its endpoints and its pods. This module is pure (it does no I/O)."""

from knarr.control.api import meta
from knarr.control.api.gateway.names import MANAGER, MANAGER_LABEL
from knarr.control.insight.health.states import Health, State
from knarr.control.insight.health.workloads import JudgedPods
from knarr.protos.k8s import core_v1_pb2 as core

NO_ENDPOINTS = "NoEndpoints"
PROXY = "the proxy of each node"
BUILT_IN = {"default/kubernetes": "the API server", "kube-system/kube-dns": PROXY, "kube-system/ingress": PROXY}
"""The Services that need no pods, each with the component that serves it."""


def judge_service(service: core.Service, ready_endpoints: int, pods: JudgedPods, awaits_pods: bool = False) -> Health:
    """Return a Service's health. A Service is healthy as long as one of its endpoints is ready.

    ``pods`` are the selected pods. ``awaits_pods`` is true if pods are missing for a normal reason, such as a startup.
    """
    if service.spec.type == "ExternalName":
        return Health(State.READY, message="external name")
    if ready_endpoints:
        return Health(State.READY)
    if not service.spec.selector:
        is_of_gateway = service.metadata.labels.get(MANAGER_LABEL) == MANAGER
        if server := PROXY if is_of_gateway else BUILT_IN.get(meta.key(service)):
            return Health(State.READY, message=f"served by {server}")
        return Health(State.FAILING, NO_ENDPOINTS, "no selector and no endpoints")
    if any(health.is_problem for _, health in pods):
        return Health(State.FAILING, NO_ENDPOINTS, "none of its pods is ready")
    if pods and all(health.state is State.COMPLETED for _, health in pods):
        return Health(State.COMPLETED, message="its pods have completed")
    if pods and all(health.state in (State.STOPPED, State.COMPLETED) for _, health in pods):
        return Health(State.STOPPED, NO_ENDPOINTS, "its pods are not meant to run now")
    if pods or awaits_pods:
        return Health(State.STARTING, NO_ENDPOINTS, "waiting for its pods")
    return Health(State.FAILING, NO_ENDPOINTS, "no pod matches its selector")
