"""Explains why a pod is unschedulable, or why it is on its node, by running the scheduler's own functions.

This module is pure (it does no I/O).
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from shlex import quote
from typing import TYPE_CHECKING, Any

from knarr.control.api import meta
from knarr.control.api.cluster.nodes import NVIDIA_PRESENT
from knarr.control.api.codec import to_json
from knarr.control.api.pods import resources
from knarr.control.api.storage import claims
from knarr.control.insight import gpus, placement_rules, remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import (
    Step,
    amount,
    because,
    count,
    join_names,
    namespace_flag,
    object_arg,
    sentence,
    similar_names,
)
from knarr.control.scheduler.cache import Cache, NodeInfo, PodRecord, record_of
from knarr.control.scheduler.decision import Decision, Verdict, decide, with_cluster_state
from knarr.control.scheduler.filters import FILTERS, node_affinity, node_ports
from knarr.control.scheduler.preemption import plan_preemption
from knarr.control.scheduler.scores import SCORES
from knarr.control.scheduler.storage import StorageView, storage_of
from knarr.control.scheduler.topology_spread import default_selector
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import insight_pb2 as pb
lazy from knarr.control.scheduler.devices.claims import pod_claims_of, taken_by
lazy from knarr.control.scheduler.devices.inventory import inventory_of

if TYPE_CHECKING:
    from knarr.control.scheduler.devices.claims import PodClaims

SCORE_DESCRIPTIONS = {
    "NodeResourcesFit": "free CPU and memory",
    "NodeResourcesBalancedAllocation": "balanced use of CPU and memory",
    "PodTopologySpread": "few pods of the same workload",
    "NodeAffinity": "the pod's preferred node affinity",
    "InterPodAffinity": "preferred pod affinity and anti-affinity",
    "TaintToleration": "few PreferNoSchedule taints",
    "ImageLocality": "having the pod's images",
    "DynamicResources": "the pod's preferred devices",
}
CONDITION_TAINT_PREFIX = "node.kubernetes.io/"
"""The prefix of the taints that are derived from node conditions. If a user removes one, it is added again."""


class Placement:
    """The scheduler's decision for a pod in a given cluster state, and the inputs of that decision."""

    def __init__(self, pod: core.Pod, cluster: ClusterView) -> None:
        self.cluster = cluster
        self.pod = pod
        if pod.spec.nodeName:  # evaluate the pod as it was before it was scheduled
            self.pod = meta.copy_of(pod)
            self.pod.spec.ClearField("nodeName")
        cache = self._build_cache()
        self.infos = cache.existing
        self.record = self._record(cache)
        nodes = list(self.infos.values())
        self.decision: Decision = decide(self.pod, self.record, nodes, feasible_max=len(nodes) or 1)

    def _build_cache(self) -> Cache:
        cache = Cache()
        own = meta.key(self.pod)
        for node in self.cluster.list("nodes"):
            cache.set_node(node)
        for other in self.cluster.list("pods"):
            if meta.key(other) != own:
                cache.set_pod(other)
        return cache

    def _record(self, cache: Cache) -> PodRecord:
        def labels_of(namespace: str) -> dict[str, str]:
            obj = self.cluster.get("namespaces", namespace)
            return dict(obj.metadata.labels) if obj is not None else {}

        services = self.cluster.visible("services", self.pod.metadata.namespace) or ()
        spread_selector = default_selector(self.pod, services, self.cluster.peek)
        record = with_cluster_state(self.pod, record_of(self.pod), cache, labels_of, spread_selector)
        claimed = self._device_claims() if self.pod.spec.resourceClaims else None
        return replace(record, storage=storage_of(self.pod, self._storage_view(cache)), claimed=claimed)

    def _storage_view(self, cache: Cache) -> StorageView:
        cluster = self.cluster
        return StorageView(
            claim=lambda key: cluster.get("persistentvolumeclaims", key),
            volume=lambda name: cluster.get("persistentvolumes", name),
            volumes=lambda: cluster.list("persistentvolumes"),
            storage_class=lambda name: cluster.get("storageclasses", name),
            driver=lambda name: cluster.get("csidrivers", name),
            capacities=lambda: cluster.list("csistoragecapacities"),
            csi_node=lambda name: cluster.get("csinodes", name),
            attachments=lambda node: (item for item in cluster.list("volumeattachments") if item.spec.nodeName == node),
            nodes_using=cache.nodes_using,
        )

    def _device_claims(self) -> PodClaims:
        key = f"{self.pod.metadata.namespace}/"
        return pod_claims_of(
            self.pod,
            lambda name: self.cluster.get("resourceclaims", key + name),
            inventory_of(self.cluster.list("resourceslices"), [*self.cluster.list("devicetaintrules")]),
            lambda name: self.cluster.get("deviceclasses", name),
            taken_by(claim.status.allocation for claim in self.cluster.list("resourceclaims")),
        )

    # -- as data -------------------------------------------------------------------------------------------------

    def verdicts(self, chosen: str) -> list[pb.NodeVerdict]:
        """Return the scheduler's filter and score results for each node. ``chosen`` is the name of the pod's node."""
        return [
            pb.NodeVerdict(
                node=verdict.node,
                fits=verdict.fits,
                plugin=verdict.refused_by,
                reasons=verdict.reasons,
                scores=[
                    pb.Score(plugin=name, points=points, weight=SCORES[name][1])
                    for name, points in verdict.scores.items()
                ],
                total=verdict.total,
                is_chosen=verdict.node == chosen,
            )
            for verdict in self.decision.verdicts
        ]

    # -- as text -------------------------------------------------------------------------------------------------

    def refusals(self) -> list[pb.Reason]:
        """Why each node was rejected. Nodes with the same reason are grouped."""
        nodes_by_reason: dict[str, list[str]] = defaultdict(list)
        for verdict in self.decision.verdicts:
            if not verdict.fits:
                nodes_by_reason[
                    self._describe_rejection(verdict.refused_by, verdict.reasons, self.infos[verdict.node])
                ].append(verdict.node)
        return [
            because(f"{'Node' if len(names) == 1 else 'Each of the nodes'} {join_names(names)} {text}")
            for text, names in sorted(nodes_by_reason.items(), key=lambda item: -len(item[1]))
        ]

    def _describe_rejection(self, filter_: str, reasons: tuple[str, ...], info: NodeInfo) -> str:
        """Describe why a scheduler filter rejected a node, with details such as the free resources."""
        if filter_ == "NodeResourcesFit":
            return " It also ".join(self._describe_shortage(reason, info) for reason in reasons)
        if filter_ == "NodeUnschedulable":
            return "is unschedulable (cordoned)."
        if filter_ == "NodePorts":
            for other in info.pods.values():
                for port in other.ports:
                    if node_ports(self.pod, self.record, replace(info, ports={port: 1})):
                        return f"cannot give the pod the host port {port[2]}, because the pod {other.key} has it."
        if filter_ == "NodeVolumeLimits":
            return "cannot attach any more volumes."
        if filter_ == "VolumeRestrictions":
            for other in (other for node in self.infos.values() for other in node.pods.values()):
                for key in self.record.storage.exclusive.intersection(other.volume_claims):
                    return f"cannot run the pod, because pod {other.key} uses its ReadWriteOncePod claim {key}."
        if filter_ == "TaintToleration":
            taint = _taint(reasons[0])
            if taint.startswith(CONDITION_TAINT_PREFIX):
                return f"accepts no new pods while its state is {taint.removeprefix(CONDITION_TAINT_PREFIX)}."
            return f"has the taint {taint}, which the pod does not tolerate."
        if rules := " It also ".join(self._violated_rules(filter_, info)):
            return rules
        if not reasons[0].startswith("node(s) "):
            return sentence(f"was rejected: {reasons[0]}")
        return sentence(reasons[0].removeprefix("node(s) ").replace("were ", "is ").replace("didn't", "does not"))

    def _violated_rules(self, filter_: str, info: NodeInfo) -> Iterator[str]:
        record = self.record
        if filter_ == "NodeAffinity":
            yield from placement_rules.node_labels(self.pod.spec, info.labels, info.name, self.cluster)
        elif filter_ in ("VolumeBinding", "VolumeZone"):
            yield from placement_rules.volumes(record.storage, info)
        elif filter_ == "InterPodAffinity" and record.affinity is not None:
            yield from placement_rules.neighbors(record.affinity, record, info, self.infos.values())
        elif filter_ == "PodTopologySpread" and record.spread is not None:
            yield from placement_rules.topology_spread(record.spread, info)

    def _describe_shortage(self, reason: str, info: NodeInfo) -> str:
        name = reason.removeprefix("Insufficient ")
        if name == reason:
            return f"already has {count(len(info.pods), 'pod')}, which is its limit."
        if name in gpus.RESOURCES:
            return gpus.describe_shortage(name, self.record.requests[name], info)
        allocatable = info.allocatable.get(name, 0)
        used = info.requested.get(name, 0)
        requested = amount(name, self.record.requests[name])
        free = amount(name, max(allocatable - used, 0))
        return (
            f"has insufficient {name}: the pod requests {requested}, and {free} of {amount(name, allocatable)} is free."
        )

    def obstacle(self) -> tuple[str, list[Step], Any | None]:
        """Explain why the best-matching node cannot run the pod.

        Return a sentence, the suggested commands, and the object that is responsible, if any.
        """
        order = list(FILTERS.values())

        def similarity(verdict: Verdict) -> tuple[bool, bool, int]:
            info = self.infos[verdict.node]
            matches_affinity = not node_affinity(self.pod, self.record, info)
            has_gpus = all(info.allocatable.get(name) for name in gpus.RESOURCES if self.record.requests.get(name))
            return matches_affinity, has_gpus, order.index(verdict.refused_by)

        verdict = max(self.decision.verdicts, key=similarity)
        info = self.infos[verdict.node]
        filter_ = verdict.refused_by
        reasons = verdict.reasons
        if mismatch := node_affinity(self.pod, self.record, info):  # no node matches the pod's selector and affinity
            filter_ = "NodeAffinity"
            reasons = tuple(mismatch)
        has_condition_taint = filter_ == "TaintToleration" and _taint(reasons[0]).startswith(CONDITION_TAINT_PREFIX)
        if filter_ == "NodeReady" or has_condition_taint:
            return "", [], self.cluster.get("nodes", info.name)
        if filter_ in ("VolumeRestrictions", "VolumeBinding") and (claim := self._claim_obstacle()):
            return claim
        return (
            f"Node {info.name} {self._describe_rejection(filter_, reasons, info)}",
            [*self._steps(filter_, reasons, info)],
            None,
        )

    def _claim_obstacle(self) -> tuple[str, list[Step], Any | None] | None:
        for name in claims.used_by(self.pod):
            key = f"{self.pod.metadata.namespace}/{name}"
            claim = self.cluster.get("persistentvolumeclaims", key)
            if self.cluster.lacks("persistentvolumeclaims", key):
                spec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}"
                text = f"{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}}, spec: {spec}}}"
                step = (
                    f"echo {quote(text)} | ctl create{namespace_flag(self.pod)} -f -",
                    "create it, with a new, empty volume",
                )
                existing = self.cluster.list("persistentvolumeclaims", self.pod.metadata.namespace)
                for other in similar_names(name, [item.metadata.name for item in existing], 0.8):
                    fix = remedies.manifest(self.pod, self.cluster, f"if it should use {other}, correct its claimName")
                    return f"Its claim {name} does not exist ({other} does).", [fix, step], None
                return f"Its claim {name} does not exist.", [step], None
            if claim is not None and not claims.is_bound(claim) and "unbound" in self.record.storage.missing:
                return "", [], claim
        return None

    def _steps(self, filter_: str, reasons: tuple[str, ...], info: NodeInfo) -> Iterator[Step]:
        pod = self.pod
        cluster = self.cluster
        missing = [f"{key}={value}" for key, value in pod.spec.nodeSelector.items() if info.labels.get(key) != value]
        if filter_ == "NodeUnschedulable":
            yield f"ctl uncordon {info.name}", "make the node schedulable"
        elif filter_ == "TaintToleration":
            key = _taint(reasons[0]).partition("=")[0]
            existing = to_json(pod)["spec"].get("tolerations", [])  # a patch replaces this list
            tolerations = [
                *(toleration for toleration in existing if "tolerationSeconds" not in toleration),
                {"key": key, "operator": "Exists"},
            ]
            yield remedies.patch(pod, cluster, {"tolerations": tolerations}, "tolerate the taint")
            yield f"ctl taint node {info.name} {key}-", "or remove the taint for all pods"
        elif filter_ == "NodeAffinity":
            if f"{NVIDIA_PRESENT}=true" in missing:
                yield gpus.DOCTOR
            elif missing and not any(label.partition("=")[0] in info.labels for label in missing):
                yield f"ctl label node {info.name} {' '.join(missing)}", "add the label, if it applies to the node"
            yield "ctl get nodes --show-labels", "compare the labels with the pod's requirements"
        elif filter_ == "NodeResourcesFit":
            for name in gpus.RESOURCES:
                if f"Insufficient {name}" in reasons:
                    yield from gpus.steps(pod, name, self.record.requests[name], info, cluster)
            yield from self._reduce_requests(reasons, info)
            yield f"ctl describe node/{info.name}", "show what its pods have reserved; only requests count"
        elif filter_ in ("NodePorts", "InterPodAffinity", "PodTopologySpread"):
            top = remedies.top_owner(pod, cluster)
            pods = cluster.list("pods", pod.metadata.namespace)
            placed = sum(bool(other.spec.nodeName) and remedies.top_owner(other, cluster) is top for other in pods)
            if placed and hasattr(top.spec, "replicas") and placed < top.spec.replicas:
                yield (
                    f"ctl scale {object_arg(top)}{namespace_flag(top)} --replicas={placed}",
                    "scale down to the pods that fit",
                )
        yield remedies.manifest(pod, cluster, "show its requirements")

    def _reduce_requests(self, reasons: tuple[str, ...], info: NodeInfo) -> Iterator[Step]:
        """Suggest lowering the largest container's requests to a quarter of the node's free resources."""
        free = {name: info.allocatable.get(name, 0) - info.requested.get(name, 0) for name in ("cpu", "memory")}
        reduced = {
            name: (free[name] // 4 >> bits) << bits
            for name, bits in (("cpu", 0), ("memory", 20))
            if f"Insufficient {name}" in reasons
        }
        if reduced.keys() & self.pod.spec.resources.requests.keys():
            yield remedies.manifest(self.pod, self.cluster, "lower the pod's resources.requests, if it needs less")
        elif reduced and min(reduced.values()) > 0:
            first = next(iter(reduced))
            largest = max(self.pod.spec.containers, key=lambda c: resources.amounts(c.resources.requests).get(first, 0))
            requests = ",".join(f"{name}={resources.text_of(name, value)}" for name, value in reduced.items())
            arguments = f"-c {largest.name} --requests={requests}"
            yield remedies.change(self.pod, self.cluster, "set resources", arguments, "request less, if it needs less")

    def preemption(self) -> str:
        """Describe which pods this pod could preempt, or return "" if preemption would not help."""
        if self.pod.spec.preemptionPolicy == "Never" or not self.pod.spec.priority:
            return ""
        plan = plan_preemption(self.pod, self.record, self.infos.values())
        if plan is None:
            return ""
        victims = join_names([victim.key for victim in plan.victims])
        return f"Its priority is higher than that of {victims} on node {plan.node}, which it can preempt."

    def choice(self, node: str) -> list[pb.Reason]:
        """Explain why the pod was scheduled to ``node``, by comparing the scores of the feasible nodes."""
        fitting = [verdict for verdict in self.decision.verdicts if verdict.fits]
        fitting.sort(key=lambda verdict: (verdict.node != node, -verdict.total))  # that node first, then by score
        has_rejected = len(fitting) < len(self.decision.verdicts)
        if not fitting or fitting[0].node != node:
            return [because(f"The cluster state at that time does not explain it: {self.decision.message}")]
        if len(fitting) == 1:
            text = "No other node was feasible." if has_rejected else "It is the only node."
            return [because(text, self.refusals())]
        reasons = [self._compare_scores(fitting)]
        if has_rejected:
            reasons.append(because("Other nodes did not fit.", self.refusals()))
        return reasons

    def _compare_scores(self, fitting: Sequence[Verdict]) -> pb.Reason:
        """Explain why the top-ranked node was chosen over the other feasible nodes."""
        chosen = fitting[0]
        totals = [verdict.total for verdict in fitting]
        nodes = count(len(fitting), "node")
        # The number of pods breaks a tie. That explains the choice only if the repeated decision has the same result.
        is_reproduced = self.decision.node == chosen.node
        if len(set(totals)) == 1:
            text = f"All {nodes} that fit had the same score"
            if is_reproduced:
                text += ", and it had the fewest pods"
            return because(f"{text}.")
        if chosen.total < max(totals):
            text = "Other nodes had a higher score in the stored state, as happens if pods are scheduled together"
        else:
            text = f"It has the highest score of {nodes} that fit"
            if totals.count(chosen.total) > 1 and is_reproduced:
                text += ", and the fewest pods among those with that score"
        scores = [self._describe_score(verdict, fitting) for verdict in fitting[:5]]
        return because(f"{text}.", scores)

    @staticmethod
    def _describe_score(verdict: Verdict, fitting: Sequence[Verdict]) -> pb.Reason:
        """Describe a node's total score, and the individual scores that differ between the feasible nodes."""
        parts = []
        for name, points in verdict.scores.items():
            weight = SCORES[name][1]
            if not weight or all(other.scores[name] == points for other in fitting):
                continue
            text = f"{points} of 100 for {SCORE_DESCRIPTIONS.get(name, name)}"
            if weight > 1:
                text += f", times {weight}"
            parts.append(text)
        return because(f"Node {verdict.node} has {verdict.total} points.", parts)


def _taint(reason: str) -> str:
    """Extract the taint from a scheduler message, as ``key=value``."""
    return reason.partition("{")[2].rstrip("}").replace(": ", "=").rstrip("=")
