"""Details of single syncs in which the controllers follow kube-controller-manager."""

from unittest.mock import AsyncMock, Mock

import pytest
from support.memory_client import NOW, environment
from support.watch_caches import make

from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.pods.devices import PROTECTION
from knarr.control.api.storage.attachments import attachment_name, name_on_node
from knarr.control.api.validation.devices import validate_claim_update
from knarr.control.controllers.auth.service_accounts import AccountController
from knarr.control.controllers.cleanup.garbage_collector import classify
from knarr.control.controllers.devices.resource_claims import ResourceClaimController, claim_for
from knarr.control.controllers.jobs import job_plan
from knarr.control.controllers.nodes.lifecycle import NodeController, assess, evictions
from knarr.control.controllers.storage import attachments
from knarr.control.controllers.storage.claims import ClaimController
from knarr.control.controllers.workloads import replicaset_plan
from knarr.protos.k8s import core_v1_pb2 as core

DELETED = {"deletionTimestamp": "2020-01-01T00:00:00Z"}


async def after_sync(cls, key, obj, *others):
    """Run one sync, and return the stored version of ``obj``, or None if it was deleted."""
    env = environment(obj, *others)
    await cls(env).sync(key)
    return next(iter(env.client.all(type(obj))), None)


@pytest.mark.parametrize(
    ("finalizer", "policy"), [("orphan", "Orphan"), ("foregroundDeletion", "Foreground"), ("a/b", "Background")]
)
def test_the_finalizer_of_a_collected_object_decides_about_its_dependents(finalizer, policy):
    obj = make("secrets", "a/b", finalizers=[finalizer], ownerReferences=[{"uid": "gone"}])
    assert classify(obj, lambda _: None).propagation == policy


@pytest.mark.parametrize(("seconds", "is_evicted"), [((None, 0), False), ((60, 0), False), ((0, None), True)])
def test_only_the_first_matching_toleration_counts(seconds, is_evicted):
    pod = core.Pod(spec={"tolerations": [{"operator": "Exists", "tolerationSeconds": limit} for limit in seconds]})
    assert bool(evictions([core.Taint(key="repair", effect="NoExecute")], [pod], NOW).now) is is_evicted


def test_a_node_without_a_network_is_tainted():
    node = core.Node(
        status={"conditions": [{"type": name, "status": "True"} for name in ("Ready", "NetworkUnavailable")]}
    )
    assert assess(node, NOW, NOW).taints == (("node.kubernetes.io/network-unavailable", "NoSchedule"),)


def test_a_volume_is_reported_as_attached_until_it_is_unmounted():
    name = attachment_name("driver", "disk", "n1")
    attachment = make("volumeattachments", name, "spec: {nodeName: n1}, status: {attached: true}")
    volume = name_on_node("driver", "disk")
    assert attachments.plan("n1", {}, [attachment], [volume]).attached == (volume,)
    assert attachments.plan("n1", {}, [attachment], []).attached == ()


@pytest.mark.parametrize(("finalizers", "stays_allocated"), [([PROTECTION], False), ([], True)])
async def test_only_the_schedulers_allocation_ends_with_its_last_pod(finalizers, stays_allocated):
    status = "status: {allocation: {}, reservedFor: [{resource: pods, name: gone, uid: gone}]}"
    claim = make("resourceclaims", "a/gpu", status, finalizers=finalizers)
    claim = await after_sync(ResourceClaimController, "claim a/gpu", claim)
    assert claim.status.HasField("allocation") is stays_allocated
    assert not claim.status.reservedFor and not claim.metadata.finalizers


@pytest.mark.parametrize(
    ("node", "status", "users"), [("n1", "allocation: {}", ["web"]), ("", "allocation: {}", []), ("n1", "", [])]
)
async def test_an_allocated_claim_is_reserved_for_a_pod_that_bypassed_the_scheduler(node, status, users):
    pod = make("pods", "a/web", f"spec: {{nodeName: '{node}', resourceClaims: [{{name: x, resourceClaimName: gpu}}]}}")
    claim = make("resourceclaims", "a/gpu", f"status: {{{status}}}")
    claim = await after_sync(ResourceClaimController, "pod a/web", claim, pod)
    assert [user.name for user in claim.status.reservedFor] == users


@pytest.mark.parametrize(("state", "is_replaced"), [("deleted", True), ("cached", False), ("not cached", False)])
async def test_a_generated_claim_is_replaced_only_if_it_was_deleted(state, is_replaced):
    spec = "spec: {resourceClaims: [{name: x, resourceClaimTemplateName: gpu}]}"
    pod = make("pods", "a/web", f"{spec}, status: {{resourceClaimStatuses: [{{name: x, resourceClaimName: old}}]}}")
    template = make("resourceclaimtemplates", "a/gpu")
    claim = claim_for(pod, "x", template)
    claim.metadata.name = "old"
    cached = [pod, claim] if state == "cached" else [pod]
    env = environment(*cached, stored=[pod, template] if state == "deleted" else [pod, template, claim])
    env.client.patch = AsyncMock()
    await ResourceClaimController(env).sync("pod a/web")
    assert [entry.metadata.name != "old" for entry in env.client.all(type(claim))] == [is_replaced]
    assert env.client.patch.called is is_replaced


async def test_the_deletion_of_a_claim_wakes_its_pod():
    pod = make("pods", "a/web", "spec: {resourceClaims: [{name: x, resourceClaimName: gpu}]}")
    controller = ResourceClaimController(environment(pod))
    controller.queue = Mock()
    controller._claim_changed(make("resourceclaims", "a/gpu"), None)
    controller.queue.add.assert_called_once_with("pod a/web")


async def test_restoring_the_root_ca_keeps_the_labels():
    edited = make("configmaps", "a/kube-root-ca.crt", labels={"team": "a"})
    restored = await after_sync(lambda env: AccountController(env, "PEM"), "a", edited, make("namespaces", "a"))
    assert (restored.data, restored.metadata.labels) == ({"ca.crt": "PEM"}, {"team": "a"})


def job_with_terminating_pod():
    labels = "selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}}"
    job = make("jobs", "a/work", f"spec: {{podReplacementPolicy: Failed, {labels}}}, status: {{active: 1}}")
    pod = job_plan.new_pod(job)
    pod.metadata.deletionTimestamp.seconds = int(NOW)
    pod.metadata.deletionGracePeriodSeconds = 30
    return job, pod


@pytest.mark.parametrize(("outcome", "failed", "freed"), [("FailureTarget", 1, 0), ("SuccessCriteriaMet", 0, 1)])
def test_a_decided_job_does_not_wait_for_the_result_of_a_terminating_pod(outcome, failed, freed):
    job, pod = job_with_terminating_pod()
    job.status.conditions.add(type=outcome, status="True")
    actions = job_plan.reconcile(job, [pod], True, NOW)
    assert (len(actions.status.uncountedTerminatedPods.failed), len(actions.free)) == (failed, freed)


def test_a_job_counts_its_last_pod_only_if_the_pod_stops_right_after_its_deletion():
    job, pod = job_with_terminating_pod()
    job.status.succeeded = 1
    job.spec.backoffLimit = 6
    deleted_at = NOW - 30

    def outcome(now):
        actions = job_plan.reconcile(job, [pod], True, now)
        conditions = [condition.type for condition in actions.status.conditions]
        return conditions, len(actions.free), len(actions.status.uncountedTerminatedPods.failed)

    assert outcome(deleted_at + 0.5) == ([], 0, 0)
    assert job_plan.reconcile(job, [pod], True, deleted_at + 0.5).requeue_after_s == 1.5
    assert outcome(deleted_at + 2) == outcome(deleted_at - 60) == (["SuccessCriteriaMet"], 1, 0)
    pod.status.phase = "Failed"
    assert outcome(deleted_at + 0.5) == (["SuccessCriteriaMet"], 0, 1)


def test_a_job_that_is_being_deleted_still_counts_its_pods():
    job, pod = job_with_terminating_pod()
    job.metadata.deletionTimestamp.seconds = int(NOW)
    status = job_plan.reconcile(job, [pod], True, NOW).status
    assert (status.active, status.terminating) == (0, 1)


@pytest.mark.parametrize(("grace_s", "is_protected"), [(30, True), (0, False)])
async def test_an_ephemeral_claim_is_protected_until_its_deleted_pod_has_stopped(grace_s, is_protected):
    spec = "spec: {nodeName: n1, volumes: [{name: v, ephemeral: {}}]}"
    pod = make("pods", "a/web", spec, deletionGracePeriodSeconds=grace_s, **DELETED)
    claim = make("persistentvolumeclaims", "a/web-v", finalizers=["kubernetes.io/pvc-protection"], **DELETED)
    claim.metadata.ownerReferences.add(uid="uid-web", controller=True)
    claim = await after_sync(ClaimController, "a/web-v", claim, pod)
    assert bool(claim.metadata.finalizers) is is_protected


@pytest.mark.parametrize(("metadata", "is_refused"), [(DELETED, True), ({}, False)])
def test_a_deleted_resource_claim_accepts_no_new_consumer(metadata, is_refused):
    old = make("resourceclaims", "a/gpu", "status: {allocation: {}}", **metadata)
    new = make("resourceclaims", "a/gpu", "status: {allocation: {}, reservedFor: [{uid: a}]}", **metadata)
    errors = FieldErrors()
    validate_claim_update(new, old, errors)
    assert bool(errors.causes) is is_refused


def test_a_replica_set_releases_only_active_pods(rc, pod):
    states = [{}, {"deleting": True}, {"phase": "Failed"}]
    pods = [pod("web", owner=rc, labels={"app": "debug"}, **state) for state in states]
    assert replicaset_plan.reconcile(rc, pods, True, NOW).claim.release == pods[:1]


@pytest.mark.parametrize(
    ("status", "reason", "expected"), [("False", "KubeletNotReady", "True"), ("Unknown", "NodeStatusUnknown", "False")]
)
async def test_pods_stay_ready_unless_their_node_is_silent(status, reason, expected):
    node = core.Node(metadata={"name": "n"})
    node.status.conditions.add(type="Ready", status=status, reason=reason)
    pod = make("pods", "a/b")
    pod.spec.nodeName = "n"
    pod.spec.tolerations.add(operator="Exists")
    pod.status.conditions.add(type="Ready", status="True")
    stored = await after_sync(NodeController, "n", pod, node)
    assert stored.status.conditions[0].status == expected


async def test_a_taint_marks_a_terminating_pod_as_disrupted():
    taint = core.Taint(key="repair", effect="NoExecute", timeAdded={"seconds": 1})
    node = core.Node(metadata={"name": "n"}, spec={"taints": [taint]})
    pod = make("pods", "a/b", **DELETED, finalizers=["a/b"])
    pod.spec.nodeName = "n"
    stored = await after_sync(NodeController, "n", pod, node)
    assert [condition.reason for condition in stored.status.conditions] == ["DeletionByTaintManager"]
    assert not evictions([taint], [stored], NOW).now
