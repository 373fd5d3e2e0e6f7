"""Finds Services, network policies and disruption budgets whose selectors match too many pods or no pods.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Sequence

from knarr.control.api import meta
from knarr.control.api.cluster.nodes import POLICY_OBSTACLE
from knarr.control.api.formats.selectors import budget_selector, from_labels, from_message
from knarr.control.api.meta import ApiObject
from knarr.control.insight import network_policies, progress, remedies
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Step, because, count, join_names, kind_name, namespace_flag, object_arg
from knarr.control.insight.health.states import State
from knarr.control.insight.object_health import health_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import networking_v1_pb2 as networking
from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget
from knarr.protos.knarr import insight_pb2 as pb

RELEASE_LABELS = ("app.kubernetes.io/instance", "release")
GENERATED_LABELS = ("pod-template-hash", "controller-revision-hash", "pod-template-generation")


def check_service(checks: Checklist, service: core.Service, pods: Sequence[core.Pod], cluster: ClusterView) -> None:
    """Report a Service that selects the pods of several workloads.

    That is a common way to run a canary. It is a problem if two Services each select the other's workload, or if
    the pods belong to different releases of a chart.
    """
    checks.checked.append("selector")
    samples = {object_arg(remedies.top_owner(pod, cluster)): pod for pod in pods}
    own = next((pod for pod in samples.values() if belongs_to(service, pod, cluster)), None)
    services = [item for item in cluster.visible("services", service.metadata.namespace) or () if item != service]
    for pod in samples.values():
        if own is None:
            break
        rival = next((item for item in services if _selects(item, pod) and belongs_to(item, pod, cluster)), None)
        if rival is None or belongs_to(service, pod, cluster):
            continue
        owner = remedies.top_owner(pod, cluster)
        text = f"also selects the pods of {kind_name(owner)} {owner.metadata.name}, which has its own Service "
        text += f"{rival.metadata.name}, so they receive some of its requests"
        steps = [*_narrow(service, own, pod), _show_labels(service)]
        if _selects(rival, own) or _release(pod) != _release(own):
            checks.issues.append(Issue(text, steps))
        else:
            checks.warnings.append(Issue(f"Service {service.metadata.name} {text}", steps))
        return
    images = {
        re.sub(r"(:[\w.-]+)?(@.*)?$", "", pod.spec.containers[0].image, count=1): name for name, pod in samples.items()
    }
    start = f"Service {service.metadata.name} selects pods"
    steps = [_show_labels(service)]
    if len(images) > 1:
        owners = join_names([f"{name} ({image})" for image, name in images.items()])
        checks.warnings.append(Issue(f"{start} with different images: {owners}", steps))
    elif len({(*pod.spec.containers[0].command, *pod.spec.containers[0].args) for pod in samples.values()}) > 1:
        checks.warnings.append(Issue(f"{start} with different commands: {join_names(list(samples))}", steps))
    elif len(set(map(_release, samples.values()))) > 1:
        checks.warnings.append(Issue(f"{start} of different releases: {join_names(list(samples))}", steps))
    elif len(samples) > 1 and any(map(meta.controller_of, samples.values())):
        checks.reasons.append(because(f"It selects the pods of several workloads: {join_names(list(samples))}."))


def _selects(service: core.Service, pod: core.Pod) -> bool:
    return bool(service.spec.selector) and from_labels(service.spec.selector).matches(pod.metadata.labels)


def _release(obj: ApiObject) -> str:
    labels = obj.metadata.labels
    return str(next((labels[key] for key in RELEASE_LABELS if key in labels), ""))


def belongs_to(service: core.Service, pod: core.Pod, cluster: ClusterView) -> bool:
    """Return whether a Service's name or release label matches a pod's workload."""
    name = re.sub(r"-(svc|service|headless)$", "", service.metadata.name)
    owner = re.sub(r"-(deploy|deployment)$", "", remedies.top_owner(pod, cluster).metadata.name)
    return name == owner or (_release(service) == _release(pod) != "")


def _narrow(service: core.Service, own: core.Pod, other: core.Pod) -> list[Step]:
    """Suggest adding a label to a Service's selector, so that it matches the pod ``own`` but not the pod ``other``."""
    labels = own.metadata.labels
    keys = [key for key in labels if labels[key] != other.metadata.labels.get(key) and key not in GENERATED_LABELS]
    keys = sorted((key for key in keys if "pod-" not in key), key=lambda key: (key not in RELEASE_LABELS, key))
    command = f"ctl patch {object_arg(service)}{namespace_flag(service)}"
    patches = [remedies.as_patch({"spec": {"selector": {key: labels[key]}}}) for key in keys[:1]]
    return [(f"{command} {patch}", "select only its own pods") for patch in patches]


def _show_labels(obj: ApiObject) -> Step:
    return f"ctl get pods{namespace_flag(obj)} --show-labels", "compare the labels of the pods with the selector"


def why_policy(policy: networking.NetworkPolicy, cluster: ClusterView) -> pb.WhyResponse:
    """Explain which pods a network policy applies to, and which of its rules match nothing."""
    checks = Checklist()
    selector = from_message(policy.spec.podSelector)
    candidates = cluster.visible("pods", policy.metadata.namespace)
    pods = [pod for pod in candidates or () if selector.matches(pod.metadata.labels)]
    if candidates is None:
        checks.skip("selector", "you may not list pods")
    else:
        checks.checked.append("selector")
    if candidates and not pods and not any(progress.workloads_matching(selector, policy.metadata.namespace, cluster)):
        checks.warnings.append(Issue("its podSelector matches no pod, so it has no effect", [_show_labels(policy)]))
    for node in cluster.visible("nodes") or ():
        if obstacle := node.metadata.annotations.get(POLICY_OBSTACLE):
            checks.issues.append(Issue(f"is not enforced on node {node.metadata.name}, because {obstacle}"))
    peers = [peer for rule in policy.spec.ingress for peer in getattr(rule, "from")]
    peers += [peer for rule in policy.spec.egress for peer in rule.to]
    namespaces = cluster.visible("namespaces")
    for peer in peers:
        if not (namespaces and peer.HasField("namespaceSelector")):
            continue
        if not any(from_message(peer.namespaceSelector).matches(item.metadata.labels) for item in namespaces):
            step = "ctl get namespaces --show-labels", "select a namespace by its label kubernetes.io/metadata.name"
            checks.warnings.append(Issue("a namespaceSelector of its rules matches no namespace", [step]))
    if policy.spec.egress and "Egress" not in policy.spec.policyTypes:
        step = remedies.set_field(policy, "/spec/policyTypes/-", "Egress", "enforce them")
        checks.warnings.append(Issue("its egress rules have no effect, because policyTypes lacks Egress", [step]))
    network_policies.check_dns_of_policy(checks, policy, pods, cluster)
    return checks.report(policy, f"applies to {count(len(pods), 'pod')}" if candidates is not None else "exists")


def why_budget(budget: PodDisruptionBudget, cluster: ClusterView) -> pb.WhyResponse:
    """Explain whether a PodDisruptionBudget lets a node be drained."""
    checks = Checklist(checked=["selector", "allowed disruptions"])
    status = budget.status
    selector = budget_selector(budget)
    namespace = budget.metadata.namespace
    pods = [pod for pod in cluster.visible("pods", namespace) or () if selector.matches(pod.metadata.labels)]
    states = {health_of(pod, cluster).state for pod in pods}
    if not status.expectedPods or states == {State.STOPPED}:
        if not (pods or any(progress.workloads_matching(selector, namespace, cluster))):
            checks.warnings.append(Issue("its selector matches no pod", [_show_labels(budget)]))
    elif not status.disruptionsAllowed and states & {State.STARTING, State.TERMINATING}:
        checks.pending.append("allows no disruption while its pods are starting or stopping")
    elif not status.disruptionsAllowed:
        text = f"blocks evictions, and so draining a node: it requires {count(status.desiredHealthy, 'ready pod')}, "
        step = remedies.manifest(budget, cluster, "add replicas, or lower minAvailable or raise maxUnavailable")
        checks.issues.append(Issue(f"{text}and {status.currentHealthy} of {status.expectedPods} are ready", [step]))
    return checks.report(budget, f"allows {count(status.disruptionsAllowed, 'disruption')}")
