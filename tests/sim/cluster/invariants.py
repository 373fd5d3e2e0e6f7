"""What must hold after every write to the store, even during faults. ``goals.py`` has what must hold in the end."""

from sim.cluster import deletions
from sim.cluster.history import is_active, name_of
from sim.cluster.placement import allocatable_cpu, claim_names, pods_on, requested_cpu

from knarr.control.api import meta
from knarr.control.client.election import LEASE_S

TRACKING = "batch.kubernetes.io/job-tracking"
ELECTIONS = {"controllers": "kube-controller-manager", "scheduler": "kube-scheduler"}
"""The Lease that a process must hold before it acts, by the role of the process."""


class Invariants:
    """Fails the run at the first write that breaks a guarantee."""

    def __init__(self, world, plane):
        self._world = world
        self._plane = plane
        self._history = plane.history
        self._bindings = {}
        """The call that bound each pod, by the pod's UID."""
        self._ranges = {}
        """The write that last assigned each pod CIDR."""
        self._leaders = {}
        """The process that has last acquired or renewed each Lease, by the name of the Lease."""
        self._checks = {
            "Pod": self._check_pod,
            "Job": self._check_job,
            "Node": self._check_node,
            "Lease": self._check_lease,
            "PersistentVolume": self._check_volume,
            "PersistentVolumeClaim": self._check_claim,
            "Service": self._check_service,
        }
        plane.history.observers.append(self._check)
        plane.network.observers.append(self._check_sender)

    def _require(self, condition, write, problem):
        if not condition:
            self._world.fail(f"{problem}: {write}")

    def _is_usurped(self, peer):
        return peer.role in ELECTIONS and self._leaders.get(ELECTIONS[peer.role]) is not peer

    def _check_sender(self, call):
        # With several servers, a call that passed the leader's check can be sent again after a stall.
        if call.kind != "Lease" and len(self._plane.addresses) == 1 and self._is_usurped(call.peer):
            self._world.fail(f"a process writes although it is not the leader: {call}")

    def _check(self, write):
        if write.call and (self._is_usurped(write.call.peer) or not write.call.peer.process.is_alive):
            write.call.is_unconfirmed = True  # the next leader may have listed the objects already
        if write.old and write.actor != "user":
            self._check_target(write)
            self._check_adoption(write)
        if write.starts_deletion:
            self._world.count(f"deletion by {write.actor}")
            self._require(deletions.is_allowed(self._history, write), write, "no rule allows this deletion")
        if write.actor == "garbage" and (write.drops("orphan") or write.drops("foregroundDeletion")):
            self._check_dependents(write)
        if check := self._checks.get(write.kind):
            check(write)

    def _check_target(self, write):
        """A request for one object must not change a later object of the same name."""
        call = write.call
        if call and call.kind == write.kind and write.kind not in ("Lease", "Node"):
            was_known = call.peer.known_at.get(write.old.metadata.uid, float("inf")) <= call.sent_at
            self._require(was_known, write, "the request was meant for an earlier object of this name")

    def _check_adoption(self, write):
        """The garbage collector would delete an orphan that a deleted owner adopts."""
        owner = meta.controller_of(write.obj)
        if owner and not meta.controller_of(write.old) and write.kind != "PersistentVolumeClaim":
            self._world.count("adoption")
            deletion = self._history.deletion(owner.uid)
            is_late = deletion and deletion.revision < int(write.old.metadata.resourceVersion)
            self._require(not is_late, write, "an owner that was already deleted adopts an object")

    def _check_dependents(self, write):
        """An owner keeps its finalizer until the dependents that the garbage collector knew of are dealt with."""
        deleted_at = self._history.deletion(write.old.metadata.uid).at
        for dependent in self._history.owned(None, write.old):
            uid = dependent.metadata.uid
            was_cached = write.call.peer.cached_at.get(uid, deleted_at) < deleted_at
            was_adopted = not all(meta.is_controlled_by(version, write.old) for version in self._history.versions(uid))
            self._require(was_adopted or not was_cached, write, f"{name_of(dependent)} still depends on its owner")

    def _check_lease(self, write):
        name = write.obj.metadata.name
        if name not in ELECTIONS.values():
            return
        holder = write.new.spec.holderIdentity
        self._leaders[name] = write.call.peer if holder else None
        if write.old and write.old.spec.holderIdentity not in ("", holder):
            renewal = self._history.writes(write.old.metadata.uid)[-2]
            is_own = renewal.call.peer.name == write.call.peer.name
            self._world.count("release of a lease" if is_own else "takeover of a lease")
            self._require(is_own or write.at - renewal.at >= LEASE_S, write, "a lease is taken before it has expired")

    def _check_node(self, write):
        """As in Kubernetes, a new leader cannot know of a range that its predecessor was just assigning."""
        cidr = write.obj.spec.podCIDR
        if write.old and cidr != write.old.spec.podCIDR:
            earlier = self._ranges.get(cidr)
            is_taken = (
                earlier and earlier.call.peer is write.call.peer and self._history.current(earlier.obj.metadata.uid)
            )
            self._require(not is_taken, write, "two nodes have the same pod CIDR")
            self._ranges[cidr] = write

    def _check_pod(self, write):
        old = write.old
        pod = write.obj
        if not old:
            self._check_creation(write)
            return
        if pod.spec.nodeName != old.spec.nodeName:
            self._require(not old.spec.nodeName, write, "a pod moves to another node")
            self._check_binding(write)
        if meta.pod_is_finished(old):
            self._require(meta.pod_is_finished(pod), write, "a finished pod comes back to life")
        if write.actor not in ("user", "kubelet", "podgc") and old.spec.nodeName and is_active(old):
            grace_s = old.spec.terminationGracePeriodSeconds
            is_graceful = not write.starts_deletion or pod.metadata.deletionGracePeriodSeconds == grace_s
            self._require(is_graceful, write, "a pod does not get its grace period")
        if write.actor == "scheduler":
            is_kept = pod.status.containerStatuses == old.status.containerStatuses
            self._require(is_kept, write, "the kubelet's status is overwritten")
        if write.actor == "job-tracking" and (owner := meta.controller_of(old)):
            job = self._history.current(owner.uid)
            is_counting = job and owner.kind == "Job" and not meta.is_deleting(job) and not deletions.has_ended(job)
            self._require(not is_counting, write, "a pod is released before its Job has counted it")

    def _check_creation(self, write):
        """A controller that knows the outcome of all its requests never creates too many pods."""
        reference = meta.controller_of(write.new)
        if not reference or self._plane.jumps_s:  # a jump of the clock lets the controller's expectations expire
            return
        owners = self._history.versions(reference.uid)
        for uid in self._pods_ever_owned(owners[0]):
            writes = self._history.writes(uid)
            if writes[0].call.is_unconfirmed or not all(meta.is_controlled_by(past.obj, owners[0]) for past in writes):
                return
        pods = [pod for pod in self._history.owned("Pod", owners[0]) if is_active(pod)]
        if reference.kind == "DaemonSet":
            pods = [pod for pod in pods if pod.spec.affinity == write.new.spec.affinity]
            limit = 1
        else:
            limit = max(owner.spec.parallelism if reference.kind == "Job" else owner.spec.replicas for owner in owners)
        self._require(len(pods) <= limit, write, "a controller creates more pods than were ever asked for")

    def _pods_ever_owned(self, owner):
        pods = (write.obj for write in self._history.writes_of_kind("Pod"))
        return {pod.metadata.uid for pod in pods if meta.is_controlled_by(pod, owner)}

    def _check_binding(self, write):
        """Like kube-scheduler, the scheduler may reuse the room of a pod whose binding seems to have failed."""
        self._bindings[write.new.metadata.uid] = write.call
        node = self._history.get("Node", write.new.spec.nodeName)
        if node and allocatable_cpu(node):
            calls = [(pod, self._bindings.get(pod.metadata.uid)) for pod in pods_on(self._history, node)]
            used = sum(requested_cpu(pod) for pod, call in calls if call and not call.is_unconfirmed)
            self._require(used <= allocatable_cpu(node), write, "a node is overcommitted")

    def _check_job(self, write):
        status = write.obj.status
        pods = [self._history.versions(uid) for uid in self._pods_ever_owned(write.obj)]
        successes = sum(any(pod.status.phase == "Succeeded" for pod in versions) for versions in pods)
        is_possible = status.succeeded <= successes and status.succeeded + status.failed <= len(pods)
        self._require(is_possible, write, "a Job counts a pod twice")
        if write.old:
            is_kept = status.succeeded >= write.old.status.succeeded and status.failed >= write.old.status.failed
            self._require(is_kept, write, "a Job forgets a pod that it has counted")

    def _check_volume(self, write):
        uid = write.obj.spec.claimRef.uid
        if write.old and write.old.spec.claimRef.uid != uid:
            self._require(not self._is_needed(write.old), write, "a volume is taken from its claim")
        if write.obj.status.phase == "Released":
            self._require(not self._is_needed(write.obj), write, "a volume is released while its claim exists")

    def _is_needed(self, volume):
        claim = self._history.current(volume.spec.claimRef.uid)
        return claim is not None and claim.spec.volumeName in ("", volume.metadata.name)

    def _check_claim(self, write):
        claim = write.obj
        if volume := claim.spec.volumeName:
            sharing = [other for other in self._history.all(write.kind) if other.spec.volumeName == volume]
            self._require(len(sharing) <= 1, write, "a volume has two claims")
        if write.drops("kubernetes.io/pvc-protection"):
            deleted = self._history.deletion(claim.metadata.uid).revision
            for pod in self._history.selected(claim.metadata.namespace, {}):
                writes = self._history.writes(pod.metadata.uid)
                was_bound = any(past.obj.spec.nodeName and past.revision < deleted for past in writes)
                is_used = was_bound and is_active(pod) and claim.metadata.name in claim_names(pod, ephemeral=False)
                self._require(not is_used, write, f"a claim is removed while {name_of(pod)} uses it")

    def _check_service(self, write):
        addresses = [service.spec.clusterIP for service in self._history.all("Service")]
        self._require(len(addresses) == len(set(addresses)), write, "two Services have the same address")
