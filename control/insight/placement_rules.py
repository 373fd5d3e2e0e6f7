"""Describes the placement rule that a node violates, with the labels concerned.

Each description continues a sentence about the node. This module is pure (it does no I/O).
"""

from collections.abc import Collection, Iterator

from knarr.control.api.formats.selectors import Requirement, Selector, node_selector_matches
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import count, join_names
from knarr.control.scheduler.cache import NodeInfo, PodRecord
from knarr.control.scheduler.pod_affinity import AFFINITY_MISMATCH, PodAffinity
from knarr.control.scheduler.pod_index import Labels
from knarr.control.scheduler.storage import ZONE_LABELS, Storage, is_in_zone
from knarr.control.scheduler.topology_spread import TopologySpread
from knarr.protos.k8s import core_v1_pb2 as core


def node_labels(spec: core.PodSpec, labels: Labels, name: str, cluster: ClusterView) -> Iterator[str]:
    """Describe what a node lacks for a pod's nodeSelector and required node affinity."""
    runtime = cluster.peek("runtimeclasses", spec.runtimeClassName) if spec.runtimeClassName else None
    missing: dict[str, list[str]] = {}
    for key, value in sorted(spec.nodeSelector.items()):
        if labels.get(key) != value:
            is_inherited = runtime is not None and key in runtime.scheduling.nodeSelector
            rule = f"RuntimeClass {spec.runtimeClassName}" if is_inherited else "nodeSelector"
            missing.setdefault(rule, []).append(f"{key}={value}")
    for rule, pairs in missing.items():
        yield f"lacks the label {join_names(pairs)}, which the pod's {rule} requires."
    if unmet := _unmet(spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution, labels, name):
        yield f"does not match the pod's node affinity, which requires {unmet}."


def _unmet(selector: core.NodeSelector, labels: Labels, name: str) -> str:
    """List the requirements of each term that a node does not meet. Return "" if the node matches any term."""
    fields = {"metadata.name": name}
    if node_selector_matches(selector, labels, fields):
        return ""
    alternatives = []
    for term in selector.nodeSelectorTerms:
        texts = []
        for items, actual in ((term.matchExpressions, labels), (term.matchFields, fields)):
            for item in items:
                requirement = Requirement(item.key, item.operator, frozenset(item.values))
                if not requirement.matches(actual):
                    words = {"Exists": f"the label {item.key}", "DoesNotExist": f"no label {item.key}"}
                    found = f" (the node has {item.key}={actual[item.key]})" if item.key in actual else ""
                    texts.append(words.get(item.operator, str(Selector((requirement,)))) + found)
        alternatives.append(" and ".join(texts) or "an empty term, which no node matches")
    return ", or ".join(dict.fromkeys(alternatives))


def volumes(storage: Storage, info: NodeInfo) -> Iterator[str]:
    """Describe the node affinities, zones and allowed topologies that keep a pod's volumes from a node."""
    unmatched = [unbound for unbound, volume in storage.matches(info.labels, info.name) if volume is None]
    candidates = [volume for unbound in unmatched if not unbound.provisioning for volume in unbound.candidates[:1]]
    for volume in (*storage.bound, *candidates):
        start = f"cannot use volume {volume.metadata.name}"
        if unmet := _unmet(volume.spec.nodeAffinity.required, info.labels, info.name):
            yield f"{start}, whose node affinity requires {unmet}."
        elif not is_in_zone(volume, info.labels):
            zones = [f"{key}={value}" for key, value in sorted(volume.metadata.labels.items()) if key in ZONE_LABELS]
            yield f"{start}, which is only for nodes with the label {join_names(zones)}."
    for claim, options, provisioning, nodes in unmatched:
        start = f"cannot get a volume for claim {claim.metadata.name}"
        storage_class = f"storage class {claim.spec.storageClassName}"
        if other_nodes := sorted(nodes - {info.name}):
            yield f"{start}, which is tied to node {join_names(other_nodes)}."
        elif provisioning is None and not options:
            yield f"{start}: no free volume matches the claim, and {storage_class} does not create volumes."
        elif provisioning is not None and not provisioning.allows(info.labels):
            terms = [
                Selector(tuple(Requirement(key, "In", values) for key, values in term.items()))
                for term in provisioning.topologies
            ]
            yield f"{start}: the allowedTopologies of {storage_class} require {', or '.join(map(str, terms))}."


def neighbors(affinity: PodAffinity, record: PodRecord, info: NodeInfo, infos: Collection[NodeInfo]) -> Iterator[str]:
    """Describe the terms of pod affinity and anti-affinity that rule out a node."""

    def pods_near(key: str) -> list[PodRecord]:
        nodes = [node for node in infos if key in info.labels and node.labels.get(key) == info.labels[key]]
        return [pod for node in nodes for pod in node.pods.values()]

    own = record.profile
    if affinity.refusal(info.labels, {}) == AFFINITY_MISMATCH:
        terms = own.required_affinity
        if absent := [term.topology_key for term in terms if term.topology_key not in info.labels]:
            yield f"lacks the label {absent[0]}, which is the topologyKey of the pod's pod affinity."
            return
        # As in Kubernetes, a single pod must match all terms.
        selectors = " and ".join(dict.fromkeys(str(term.selector) or "any labels" for term in terms))
        namespaces = [f"namespace {name}" for name in sorted(terms[0].namespaces)]
        if not (selector := terms[0].namespace_selector).nothing:
            namespaces.append(f"a namespace with {selector}" if selector.requirements else "any namespace")
        domains = join_names(sorted({f"{term.topology_key}={info.labels[term.topology_key]}" for term in terms}))
        text = f"a pod with {selectors} in {' or '.join(namespaces)}"
        yield f"does not match the pod's pod affinity, which requires {text}: none runs on a node with {domains}."
    for term in own.required_anti_affinity:
        key = term.topology_key
        if others := [pod.key for pod in pods_near(key) if affinity.selects(term, pod.profile)]:
            text = f"is ruled out by the pod's anti-affinity to pods with {str(term.selector) or 'any labels'}"
            yield f"{text}: pod {min(others)} runs on a node with {key}={info.labels[key]}."
            return
    for key in info.labels:
        for pod in pods_near(key):
            for term in pod.profile.required_anti_affinity:
                if term.topology_key == key and affinity.selects(term, own):
                    text = f"is ruled out by the anti-affinity of pod {pod.key}, which keeps pods with "
                    yield f"{text}{str(term.selector) or 'any labels'} off the nodes with {key}={info.labels[key]}."
                    return


def topology_spread(spread: TopologySpread, info: NodeInfo) -> Iterator[str]:
    """Describe the topology spread constraints that rule out a node."""
    for constraint, counts in spread.violated(info, {}):
        key = constraint.key
        if key not in info.labels:
            yield f"lacks the label {key}, which is the topologyKey of the pod's topology spread constraint."
            continue
        if len(counts) < constraint.min_domains:
            comparison = f"minDomains is {constraint.min_domains}, but that label has {count(len(counts), 'value')}"
        else:
            emptiest = min(counts, key=counts.__getitem__)
            comparison = f"those with {key}={emptiest} have {counts[emptiest]}"
        pods = f"{count(counts.get(info.labels[key], 0), 'pod')} with {constraint.selector}"
        text = f"would exceed maxSkew {constraint.max_skew} of the pod's topology spread constraint"
        yield f"{text}: the nodes with {key}={info.labels[key]} have {pods}, and {comparison}."
