"""Determines which pods a Service sends requests to. This module is pure (it does no I/O)."""

from collections.abc import Iterable, Iterator
from difflib import get_close_matches

from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_labels
from knarr.control.controllers.network.target_ports import ports_of, serves
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import because, join_names
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb


def selected_pods(service: core.Service, cluster: ClusterView) -> list[core.Pod]:
    """The pods that a service selects."""
    if not service.spec.selector:
        return []
    selector = from_labels(service.spec.selector)
    return [pod for pod in cluster.list("pods", service.metadata.namespace) if selector.matches(pod.metadata.labels)]


def exclusion_reason(service: core.Service, pod: core.Pod) -> str:
    """Return the reason why a selected pod gets no traffic from a Service, or "" if the pod gets traffic."""
    if meta.is_deleting(pod):
        return "it is being deleted"
    if not serves(pod):
        return "it has no IP address yet" if not pod.status.podIP else "it has terminated"
    if not meta.pod_is_ready(pod) and not service.spec.publishNotReadyAddresses:
        return "it is not ready"
    if service.spec.ports and service.spec.clusterIP != "None" and not ports_of(service, pod):
        names = [port.targetPort.strVal for port in service.spec.ports if port.targetPort.type == 1]
        return f"it has no port named {join_names(names)}"
    return ""


def traffic(pod: core.Pod, cluster: ClusterView) -> Iterator[pb.Reason]:
    """Describe which Services send requests to a pod."""
    namespace = pod.metadata.namespace
    services = [s for s in cluster.list("services", namespace) if s.spec.selector and pod in _filter_selected(s, [pod])]
    if not services:
        if "services" not in cluster.hidden:
            near = [text for s in cluster.list("services", namespace) if (text := describe_near_match(s, pod))]
            yield because("No service sends it requests, because none selects its labels.", near)
        return
    for service in services:
        reason = exclusion_reason(service, pod)
        yield because(
            f"Service {service.metadata.name} sends it {f'no requests: {reason}' if reason else 'requests'}.",
            about=service,
        )


def _filter_selected(service: core.Service, pods: Iterable[core.Pod]) -> list[core.Pod]:
    selector = from_labels(service.spec.selector)
    return [pod for pod in pods if selector.matches(pod.metadata.labels)]


def describe_near_match(service: core.Service, pod: core.Pod) -> str:
    """Describe the labels that a pod lacks if a Service's selector almost matches. Otherwise return ""."""
    selector = service.spec.selector
    labels = pod.metadata.labels
    differing = [key for key in selector if labels.get(key) != selector[key]]
    is_similar = any(get_close_matches(selector[key], [labels[key]], 1, 0.6) for key in differing if key in labels)
    if not selector or (len(differing) == len(selector) and not is_similar):
        return ""
    missing = [f"{key}={selector[key]}" + (f" (it has {labels[key]})" if key in labels else "") for key in differing]
    return f"Service {service.metadata.name} requires {join_names(missing)}."


def ready_pods(service: core.Service, cluster: ClusterView) -> list[core.Pod]:
    """The pods that a service sends requests to."""
    return [pod for pod in selected_pods(service, cluster) if not exclusion_reason(service, pod)]
