"""The portability controller, which warns about pods that work on knarr but may fail on other clusters."""

from collections.abc import Iterator

from knarr.containers.leniencies import Leniency
from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_labels, from_message
from knarr.control.api.meta import ApiObject
from knarr.control.api.storage import claims
from knarr.control.api.support import portability
from knarr.control.client.informer import latest
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.workloads.ownership import is_active
from knarr.control.scheduler.affinity import required_fits
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import networking_v1_pb2 as networking
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

POLICY_DELAY_S = 0.5
"""The delay before checking NetworkPolicies, because a deny-all policy is often applied just before its exceptions."""

Findings = Iterator[tuple[Leniency, str]]


class PortabilityController(Controller):
    """Checks a pod's portability when it is scheduled or relabeled, or its namespace's network objects change."""

    name = "portability"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.pods = env.informer(core.Pod)
        self.nodes = env.informer(core.Node)
        self.claims = env.informer(core.PersistentVolumeClaim)
        self.classes = env.informer(StorageClass)
        self._preassigned: set[str] = set()  # the keys of new pods that have bypassed the scheduler
        self.pods.add_index("used claims", _claim_keys)
        self.pods.add_handler(self._pod_changed)
        for kind in (networking.NetworkPolicy, networking.Ingress, core.Service):
            env.informer(kind).add_handler(self._network_changed)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        if new is None or not new.spec.nodeName:
            return
        # A binding adds the condition PodScheduled, so a pod without conditions was created with its nodeName.
        if old is None and not new.status.conditions:
            self._preassigned.add(meta.key(new))
        if old is None or not old.spec.nodeName or old.metadata.labels != new.metadata.labels:
            self.queue.add(meta.key(new))

    def _network_changed(self, old: ApiObject | None, new: ApiObject | None) -> None:
        namespace = latest(old, new).metadata.namespace
        if self.env.in_namespace(networking.NetworkPolicy, namespace):
            for pod in self.env.in_namespace(core.Pod, namespace):
                self.queue.add_after(meta.key(pod), POLICY_DELAY_S)

    async def sync(self, key: str) -> None:
        """Record a warning event for each portability problem of pod ``key``."""
        pod = self.pods.get(key)
        is_preassigned = key in self._preassigned
        self._preassigned.discard(key)
        if pod is None or not pod.spec.nodeName or not is_active(pod):
            return
        findings = (*self._check_spec(pod, is_preassigned), *self._check_claims(pod), *self._check_policies(pod))
        for leniency, subject in findings:
            self.recorder.not_portable(pod, leniency, subject)

    def _check_spec(self, pod: core.Pod, is_preassigned: bool) -> Findings:
        node = self.nodes.get(pod.spec.nodeName)
        if is_preassigned and node is not None and not required_fits(pod, node.metadata.labels, pod.spec.nodeName):
            yield Leniency.NODE_NAME, f"node {pod.spec.nodeName}"
        for container in (*pod.spec.initContainers, *pod.spec.containers):
            if container.lifecycle.stopSignal:
                yield Leniency.STOP_SIGNAL, f"container {container.name}"

    def _check_claims(self, pod: core.Pod) -> Findings:
        for key in _claim_keys(pod):
            claim = self.claims.get(key)
            storage_class = self.classes.get(claim.spec.storageClassName) if claim is not None else None
            if claim is None or storage_class is None or storage_class.provisioner != claims.NODE_DISK:
                continue
            subject = f"claim {claim.metadata.name}"
            if portability.user_without_volume_access(pod):
                yield Leniency.VOLUME_OWNER, subject
            is_shared = sum(map(is_active, self.pods.by_index("used claims", key))) > 1
            # Pod affinity is one of the remedies that the event suggests, so any such rule silences it.
            is_colocated = pod.spec.affinity.HasField("podAffinity")
            if is_shared and not is_colocated and list(claim.spec.accessModes) == ["ReadWriteOnce"]:
                yield Leniency.SHARED_VOLUME, subject

    def _check_policies(self, pod: core.Pod) -> Findings:
        ingress = self._ingress_policies(pod)
        if ingress and not portability.admits_other_namespaces(ingress) and self._is_ingress_backend(pod):
            yield Leniency.INGRESS_POLICY, f"network policy {ingress[0].metadata.name}"

    def _ingress_policies(self, pod: core.Pod) -> list[networking.NetworkPolicy]:
        return [
            policy
            for policy in sorted(self.env.in_namespace(networking.NetworkPolicy, pod.metadata.namespace), key=meta.key)
            if "Ingress" in policy.spec.policyTypes
            and from_message(policy.spec.podSelector).matches(pod.metadata.labels)
        ]

    def _is_ingress_backend(self, pod: core.Pod) -> bool:
        names = set()
        for ingress in self.env.in_namespace(networking.Ingress, pod.metadata.namespace):
            paths = (path for rule in ingress.spec.rules for path in rule.ingressRuleValue.http.paths)
            names |= {ingress.spec.defaultBackend.service.name, *(path.backend.service.name for path in paths)}
        return any(
            from_labels(service.spec.selector).matches(pod.metadata.labels)
            for service in self.env.in_namespace(core.Service, pod.metadata.namespace)
            if service.metadata.name in names and service.spec.selector
        )


def _claim_keys(pod: core.Pod) -> list[str]:
    return [f"{pod.metadata.namespace}/{name}" for name in claims.used_by(pod)]
