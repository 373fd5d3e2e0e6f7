"""The ResourceClaim controller: creates claims from templates, and deallocates the devices of terminated pods."""

import logging

from knarr.control.api import meta
from knarr.control.api.pods import devices
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_v1_pb2 import ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate

log = logging.getLogger(__name__)

POD, CLAIM = "pod ", "claim "
"""The prefixes that distinguish pods from ResourceClaims in the work queue."""


def claim_for(pod: core.Pod, name: str, template: ResourceClaimTemplate) -> ResourceClaim:
    """Build a pod's ResourceClaim from a template. ``name`` is the claim's name in the pod spec."""
    claim = ResourceClaim()
    claim.metadata.CopyFrom(template.spec.metadata)
    claim.metadata.generateName = f"{pod.metadata.name}-{name}-"
    claim.metadata.namespace = pod.metadata.namespace
    claim.metadata.annotations[devices.POD_CLAIM] = name
    claim.metadata.ownerReferences.add(
        apiVersion="v1", kind="Pod", name=pod.metadata.name, uid=pod.metadata.uid, controller=True
    )
    claim.spec.CopyFrom(template.spec.spec)
    return claim


def _claim_keys(pod: core.Pod) -> list[str]:
    return [f"{pod.metadata.namespace}/{name}" for name in devices.claim_names(pod).values() if name]


def _is_owned(claim: ResourceClaim, pod: core.Pod) -> bool:
    return any(owner.uid == pod.metadata.uid for owner in claim.metadata.ownerReferences)


class ResourceClaimController(Controller):
    """Creates ResourceClaims for pods from templates, and releases claims that are no longer used."""

    name = "resource-claim"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.pods = env.informer(core.Pod)
        self.claims = env.informer(ResourceClaim)
        self.pods.add_index("resource-claim", _claim_keys)
        self.pods.add_handler(self._pod_changed)
        self.claims.add_handler(self._claim_changed)

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        pod = new if new is not None else old
        assert pod is not None
        if not pod.spec.resourceClaims:
            return
        if new is not None and (self._missing(new) or self._unreserved(new)):
            self.queue.add(POD + meta.key(new))
        if new is None or meta.pod_is_finished(new):
            for key in _claim_keys(pod):
                self.queue.add(CLAIM + key)

    def _claim_changed(self, old: ResourceClaim | None, new: ResourceClaim | None) -> None:
        claim = new if new is not None else old
        assert claim is not None
        if new is not None:
            self.queue.add(CLAIM + meta.key(new))
        for pod in self.pods.by_index("resource-claim", meta.key(claim)):
            self.queue.add(POD + meta.key(pod))

    def _missing(self, pod: core.Pod) -> list[core.PodResourceClaim]:
        """Return the pod's entries that need a claim from their template: the first one, or one for a deleted claim."""
        names = devices.claim_names(pod)
        missing = []
        for entry in pod.spec.resourceClaims:
            if entry.resourceClaimTemplateName and entry.name in names:
                claim = self.claims.get(f"{pod.metadata.namespace}/{names[entry.name]}")
                if claim is None or not _is_owned(claim, pod):
                    missing.append(entry)
        return missing

    def _unreserved(self, pod: core.Pod) -> list[ResourceClaim]:
        """Return the allocated claims of a pod that has a node, but has bypassed the scheduler's reservation."""
        claims = filter(None, map(self.claims.get, _claim_keys(pod))) if pod.spec.nodeName else ()
        return [
            claim
            for claim in claims
            if claim.status.HasField("allocation")
            and not meta.is_deleting(claim)
            and all(user.uid != pod.metadata.uid for user in claim.status.reservedFor)
        ]

    async def _reserve(self, pod: core.Pod) -> None:
        for claim in self._unreserved(pod):
            changed: ResourceClaim = meta.copy_of(claim)
            changed.status.reservedFor.add(resource="pods", name=pod.metadata.name, uid=pod.metadata.uid)
            await self.client.update_status(changed)

    async def sync(self, key: str) -> None:
        """Create and reserve the claims of a pod, or check the consumers of a claim."""
        if key.startswith(POD):
            pod = self.pods.get(key.removeprefix(POD))
            if pod is not None and not meta.is_deleting(pod) and not meta.pod_is_finished(pod):
                await self._create_claims(pod)
                await self._reserve(pod)
            return
        claim = self.claims.get(key.removeprefix(CLAIM))
        try:
            if claim is not None:
                await self._check(claim)
        except errors.NotFound:
            log.debug("claim was deleted meanwhile", extra={"claim": key})

    async def _create_claims(self, pod: core.Pod) -> None:
        """Create the missing claims, and write their names to the pod's status."""
        known = devices.claim_names(pod)
        for pod_claim in self._missing(pod):
            known[pod_claim.name] = await self._claim(pod, pod_claim)
        if known == devices.claim_names(pod):
            return
        templated = {entry.name for entry in pod.spec.resourceClaims if entry.resourceClaimTemplateName}
        statuses = [{"name": name, "resourceClaimName": known[name]} for name in known if name in templated]
        body = {"metadata": {"uid": pod.metadata.uid}, "status": {"resourceClaimStatuses": statuses}}
        await self.client.patch(
            core.Pod, pod.metadata.name, body, pod.metadata.namespace, patch_type="strategic", subresource="status"
        )

    async def _claim(self, pod: core.Pod, pod_claim: core.PodResourceClaim) -> str:
        """Create the pod's ResourceClaim unless it already exists, and return the claim's name."""
        page = await self.client.list(ResourceClaim, pod.metadata.namespace)
        for claim in page.items:
            if _is_owned(claim, pod) and claim.metadata.annotations.get(devices.POD_CLAIM) == pod_claim.name:
                return claim.metadata.name
        try:
            template = await self.client.get(
                ResourceClaimTemplate, pod_claim.resourceClaimTemplateName, pod.metadata.namespace
            )
        except errors.NotFound as err:
            subject = (
                f'PodResourceClaim {pod_claim.name}: resource claim template "{pod_claim.resourceClaimTemplateName}"'
            )
            self.recorder.warning(pod, "FailedResourceClaimCreation", f"{subject} not found")
            raise errors.Unavailable(f"{subject} not found") from err  # retried, because it may be created later
        created = await self.client.create(claim_for(pod, pod_claim.name, template))
        return created.metadata.name

    async def _check(self, claim: ResourceClaim) -> None:
        """Release a claim's devices if no pod uses them. Delete a generated claim once its pod has finished."""
        consumers = [user for user in claim.status.reservedFor if await self._uses(claim.metadata.namespace, user)]
        has_lost_consumers = len(consumers) < len(claim.status.reservedFor)
        # The finalizer shows that the scheduler has made the allocation. Any other allocation is left alone.
        is_unused = devices.PROTECTION in claim.metadata.finalizers and not consumers
        should_release = is_unused and (has_lost_consumers or meta.is_deleting(claim))
        changed: ResourceClaim = meta.copy_of(claim)
        changed.status.ClearField("reservedFor")
        changed.status.reservedFor.extend(consumers)
        if should_release:
            changed.status.ClearField("allocation")
            changed.status.ClearField("devices")
        if changed.status != claim.status:
            claim = await self.client.update_status(changed)
        if should_release:
            await self.drop_finalizer(claim, devices.PROTECTION)
        if devices.POD_CLAIM in claim.metadata.annotations and not consumers and not meta.is_deleting(claim):
            owner = next((reference for reference in claim.metadata.ownerReferences if reference.kind == "Pod"), None)
            pod = self.pods.get(f"{claim.metadata.namespace}/{owner.name}") if owner is not None else None
            if pod is not None and owner is not None and pod.metadata.uid == owner.uid and meta.pod_is_finished(pod):
                await self.client.delete(
                    ResourceClaim, claim.metadata.name, claim.metadata.namespace, uid=claim.metadata.uid
                )

    async def _uses(self, namespace: str, user: ResourceClaimConsumerReference) -> bool:
        """Whether a pod can still use a claim that is reserved for it."""
        if user.resource != "pods" or user.apiGroup:
            return True
        pod = self.pods.get(f"{namespace}/{user.name}")
        if pod is None or pod.metadata.uid != user.uid:  # read from the server: the cache may be stale
            try:
                pod = await self.client.get(core.Pod, user.name, namespace)
            except errors.NotFound:
                return False
        return pod.metadata.uid == user.uid and not meta.pod_is_finished(pod)
