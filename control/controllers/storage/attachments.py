"""The attach/detach controller: creates VolumeAttachments for the volumes of pods. ``plan`` is pure.

The driver's controller (the CSI external-attacher) attaches the volume and writes the result to the object. To prevent
data loss, a volume is only detached when its node neither needs it nor has it mounted.
"""

import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from knarr.control.api import meta
from knarr.control.api.storage import claims
from knarr.control.api.storage.attachments import (
    MANAGED_NAME,
    OUT_OF_SERVICE,
    attachment_name,
    attachment_of,
    is_exclusive,
    name_on_node,
    needs_attachment,
)
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, VolumeAttachment

log = logging.getLogger(__name__)

MAX_WAIT_FOR_UNMOUNT_S = 360.0
"""The seconds after which an unneeded volume is forcibly detached from an unready node, as in Kubernetes."""


@dataclass(frozen=True)
class Plan:
    """The volumes to attach to and detach from one node."""

    attach: tuple[VolumeAttachment, ...] = ()
    detach: tuple[str, ...] = ()
    in_use: tuple[str, ...] = ()
    """Attachments that the node does not need, but may still have mounted."""
    refused: dict[str, str] = field(default_factory=dict)
    """Volumes that are attached to another node, with the name of that node."""
    attached: tuple[str, ...] = ()
    """The attached volumes to list in the node's ``status.volumesAttached``."""


def plan(
    node: str,
    desired: Mapping[str, core.PersistentVolume],
    attachments: Iterable[VolumeAttachment],
    mounted: Collection[str],
) -> Plan:
    """Plan which volumes to attach to a node and which to detach.

    ``desired`` maps attachment names to the volumes that the node's pods need. ``attachments`` must also include those
    volumes' attachments on other nodes. ``mounted`` is the node's ``status.volumesInUse``.
    """
    all_attachments = list(attachments)
    on_node = {
        attachment.metadata.name: attachment for attachment in all_attachments if attachment.spec.nodeName == node
    }
    elsewhere = {
        attachment.spec.source.persistentVolumeName: attachment.spec.nodeName
        for attachment in all_attachments
        if attachment.spec.nodeName != node
    }
    attach = []
    refused = {}
    attached = []
    for name, volume in desired.items():
        known = on_node.get(name)
        source = volume.spec.persistentVolumeSource.csi
        if known is not None:
            if known.status.attached and not meta.is_deleting(known):
                attached.append(name_on_node(source.driver, source.volumeHandle))
        elif is_exclusive(volume) and (holder := elsewhere.get(volume.metadata.name)):
            refused[volume.metadata.name] = holder
        else:
            attachment = VolumeAttachment(metadata={"name": name}, spec={"attacher": source.driver, "nodeName": node})
            attachment.spec.source.persistentVolumeName = volume.metadata.name
            attach.append(attachment)
    surplus = [
        attachment for name, attachment in on_node.items() if name not in desired and MANAGED_NAME.fullmatch(name)
    ]
    held = {attachment_of(name, node) for name in mounted}
    left = [attachment.metadata.name for attachment in surplus if not meta.is_deleting(attachment)]
    still_attached = {name for name in left if on_node[name].status.attached}
    attached += [volume for volume in mounted if attachment_of(volume, node) in still_attached]
    return Plan(
        tuple(attach), tuple(name for name in left if name not in held), tuple(name for name in left if name in held),
        refused, tuple(sorted(attached)),
    )  # fmt: skip


class AttachmentController(Controller):
    """Creates and deletes the VolumeAttachments of every node. A key is the name of a node."""

    name = "attachdetach"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.pods = env.informer(core.Pod)
        self.nodes = env.informer(core.Node)
        self.claims = env.informer(core.PersistentVolumeClaim)
        self.volumes = env.informer(core.PersistentVolume)
        self.drivers = env.informer(CSIDriver)
        self.attachments = env.informer(VolumeAttachment)
        self.pods.add_index("storage", _node_with_claims)
        self.pods.add_index("claim", claims.keys_used_by)
        self.attachments.add_index("node", lambda attachment: [attachment.spec.nodeName])
        self.attachments.add_index("volume", lambda attachment: [attachment.spec.source.persistentVolumeName])
        self.pods.add_handler(self._pod_changed)
        self.nodes.add_handler(self._node_changed)
        self.claims.add_handler(self._claim_changed)
        self.drivers.add_handler(lambda old, new: self._enqueue_all_nodes())
        self.attachments.add_handler(self._attachment_changed)
        self._refused: defaultdict[str, set[str]] = defaultdict(set)
        """For each volume name, the nodes that are waiting for the volume to be detached elsewhere."""
        self._overdue: dict[str, float] = {}
        """For each unneeded attachment on an unready node, the time at which the wait for unmounting began."""

    def _pod_changed(self, old: core.Pod | None, new: core.Pod | None) -> None:
        for node in {node for pod in (old, new) if pod is not None for node in _node_with_claims(pod)}:
            if old is None or new is None or _node_with_claims(old) != _node_with_claims(new):
                self.queue.add(node)

    def _node_changed(self, old: core.Node | None, new: core.Node | None) -> None:
        if old is None or new is None or _storage_fields(old) != _storage_fields(new):
            self.queue.add((new if new is not None else old).metadata.name)  # type: ignore[union-attr]

    def _claim_changed(self, old: core.PersistentVolumeClaim | None, new: core.PersistentVolumeClaim | None) -> None:
        """Handle a claim that is bound after its pod is scheduled, which can happen with another scheduler."""
        if new is not None and claims.is_bound(new) and (old is None or not claims.is_bound(old)):
            for pod in self.pods.by_index("claim", meta.key(new)):
                if pod.spec.nodeName:
                    self.queue.add(pod.spec.nodeName)

    def _enqueue_all_nodes(self) -> None:
        for node in self.nodes.list():
            self.queue.add(node.metadata.name)

    def _attachment_changed(self, old: VolumeAttachment | None, new: VolumeAttachment | None) -> None:
        attachment = new if new is not None else old
        assert attachment is not None
        self.queue.add(attachment.spec.nodeName)
        if new is None:
            self._overdue.pop(attachment.metadata.name, None)
            for node in self._refused.pop(attachment.spec.source.persistentVolumeName, ()):
                self.queue.add(node)

    async def sync(self, key: str) -> None:
        """Attach and detach the volumes of node ``key``."""
        node = self.nodes.get(key)
        users = self._users(key)
        mounted = node.status.volumesInUse if node is not None and not _is_out_of_service(node) else ()
        desired = {name: volume for name, (volume, _) in users.items()}
        others = (
            attachment
            for volume in desired.values()
            for attachment in self.attachments.by_index("volume", volume.metadata.name)
        )
        actions = plan(key, desired, [*self.attachments.by_index("node", key), *others], mounted)
        if node is not None:
            await self._update_node_status(node, actions.attached)
        for name in (*actions.detach, *self._attachments_to_force_detach(key, node, actions.in_use)):
            try:
                await self.client.delete(VolumeAttachment, name)
            except errors.NotFound:
                log.debug("volume is already detached", extra={"attachment": name})
        for attachment in actions.attach:
            try:
                await self.create(attachment)
            except errors.AlreadyExists:
                log.debug("volume is already being attached", extra={"attachment": attachment.metadata.name})
        self._report(users, actions)
        for volume in actions.refused:
            self._refused[volume].add(key)

    def _pods_on(self, node: str) -> Sequence[core.Pod]:
        return self.pods.by_index("storage", node)

    def _users(self, node: str) -> dict[str, tuple[core.PersistentVolume, core.Pod]]:
        """Return a (volume, pod that uses it) pair for each attachment that the node needs, by attachment name."""
        users = {}
        for pod in self._pods_on(node):
            for name in claims.used_by(pod):
                claim = self.claims.get(f"{pod.metadata.namespace}/{name}")
                volume = (
                    self.volumes.get(claim.spec.volumeName) if claim is not None and claims.is_bound(claim) else None
                )
                if volume is None or not volume.spec.persistentVolumeSource.HasField("csi"):
                    continue
                source = volume.spec.persistentVolumeSource.csi
                if needs_attachment(self.drivers.get(source.driver)):
                    users[attachment_name(source.driver, source.volumeHandle, node)] = volume, pod
        return users

    def _attachments_to_force_detach(self, key: str, node: core.Node | None, in_use: Iterable[str]) -> list[str]:
        """Return the attachments to delete even though they are mounted, because the node has been unready for too
        long.
        """
        late = []
        now = self.env.now()
        for name in in_use:
            if node is not None and meta.condition_is(node.status.conditions, "Ready"):
                self._overdue.pop(name, None)
            elif (left := self._overdue.setdefault(name, now) + MAX_WAIT_FOR_UNMOUNT_S - now) <= 0:
                late.append(name)
            else:
                self.queue.add_after(key, left)
        return late

    async def _update_node_status(self, node: core.Node, attached: Collection[str]) -> None:
        """Write the attached volumes to the node's status, where Kubernetes' kubelet looks for them."""
        if [volume.name for volume in node.status.volumesAttached] != list(attached):
            entries = [{"name": name, "devicePath": ""} for name in attached]
            body = {"status": {"volumesAttached": entries}}
            try:
                await self.client.patch(core.Node, node.metadata.name, body, subresource="status")
            except errors.NotFound:
                log.debug("node was deleted meanwhile", extra={"node": node.metadata.name})

    def _report(self, users: Mapping[str, tuple[core.PersistentVolume, core.Pod]], actions: Plan) -> None:
        """Record events about the pods that wait for a volume."""
        for name, (volume, pod) in users.items():
            volume_name = volume.metadata.name
            if holder := actions.refused.get(volume_name):
                message = f"Volume is already exclusively attached to node {holder} and can't be attached to another"
                self.recorder.warning(
                    pod, "FailedAttachVolume", f'Multi-Attach error for volume "{volume_name}" {message}'
                )
            known = self.attachments.get(name)
            if known is not None and not known.status.attached and known.status.HasField("attachError"):
                message = f'AttachVolume.Attach failed for volume "{volume_name}" : {known.status.attachError.message}'
                self.recorder.warning(pod, "FailedAttachVolume", message)


def _node_with_claims(pod: core.Pod) -> list[str]:
    """The pod's node, if the pod is scheduled, uses claims and has not terminated."""
    is_relevant = pod.spec.nodeName and claims.used_by(pod) and not meta.pod_is_finished(pod)
    return [pod.spec.nodeName] if is_relevant else []


def _storage_fields(node: core.Node) -> tuple[object, ...]:
    """The fields of a node that affect attachments. Heartbeats are excluded."""
    ready = meta.condition_is(node.status.conditions, "Ready")
    return (
        [*node.status.volumesInUse],
        [volume.name for volume in node.status.volumesAttached],
        _is_out_of_service(node),
        ready,
    )


def _is_out_of_service(node: core.Node) -> bool:
    return any(taint.key == OUT_OF_SERVICE for taint in node.spec.taints)
