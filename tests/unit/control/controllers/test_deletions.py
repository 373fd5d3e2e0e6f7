"""What one ``sync`` of each controller deletes, also when its cache is behind the API server."""

from contextlib import suppress
from unittest.mock import AsyncMock

import pytest
from support.memory_client import NOW, environment, fill
from support.watch_caches import make

from knarr.control.api import errors
from knarr.control.api.formats.times import format_seconds
from knarr.control.api.security import jointokens
from knarr.control.api.storage import claims as claim_rules
from knarr.control.controllers.auth.bootstrap_tokens import JoinTokenController
from knarr.control.controllers.auth.csr_cleaner import CSRCleanerController, PodRequestCleanerController
from knarr.control.controllers.cleanup.garbage_collector import GarbageCollector, classify
from knarr.control.controllers.cleanup.pod_gc import PodGCController, plan_garbage
from knarr.control.controllers.devices.resource_claims import ResourceClaimController
from knarr.control.controllers.jobs.job import JobController
from knarr.control.controllers.nodes.lifecycle import NodeController, evictions
from knarr.control.controllers.storage.claims import ClaimController
from knarr.control.controllers.storage.volumes import VolumeController
from knarr.control.controllers.workloads import ownership, statefulset_identity
from knarr.control.controllers.workloads.deployment_plan import _surplus_history
from knarr.control.controllers.workloads.replicaset import ReplicationManager
from knarr.protos.k8s import core_v1_pb2 as core

DELETING = {"deletionTimestamp": format_seconds(int(NOW))}


async def sync(cls, key, *cached, stored=None, now=NOW):
    """Run one sync, and return the client with the remaining objects."""
    controller = cls(environment(*cached, stored=stored, now=now))
    with suppress(errors.Conflict):
        await controller.sync(key)
    return controller.client


def owner(name, kind="Secret", **more):
    return {"apiVersion": "v1", "kind": kind, "name": name, "uid": f"uid-{name}", **more}


def dependent(*owners, **metadata):
    return make("configmaps", "a/data", ownerReferences=[*owners], **metadata)


@pytest.mark.parametrize(
    ("cached", "stored", "is_deleted"),
    [
        ([make("secrets", "a/one")], [make("secrets", "a/one")], False),
        ([make("secrets", "a/one", finalizers=["example.com/hold"], **DELETING)], [], False),
        ([make("secrets", "a/one", finalizers=["orphan"], **DELETING)], [], False),
        ([make("secrets", "a/one", finalizers=["foregroundDeletion"])], [], False),
        ([make("secrets", "a/one", finalizers=["foregroundDeletion"], **DELETING)], [], True),
        ([], [make("secrets", "a/one")], False),
        ([], [make("secrets", "a/one", uid="namesake")], True),
        ([], [], True),
    ],
)
async def test_a_dependent_is_collected_only_if_its_owner_is_gone_or_waits_for_it(cached, stored, is_deleted):
    obj = dependent(owner("one"))
    client = await sync(GarbageCollector, "configmaps|a/data", obj, *cached, stored=[obj, *stored])
    assert ("data" in client.deleted) is is_deleted


async def test_a_dependent_with_one_remaining_owner_only_loses_the_other_reference():
    client = await sync(
        GarbageCollector, "configmaps|a/data", dependent(owner("one"), owner("two")), make("secrets", "a/two")
    )
    assert client.all(core.ConfigMap) == [dependent(owner("two"))]


async def test_a_dependent_is_kept_while_the_server_does_not_know_the_kind_of_its_owner():
    collector = GarbageCollector(environment(dependent(owner("one"))))

    async def get(*args, **options):
        raise errors.NotFound("the server could not find the requested resource")

    collector.client.get = get
    with pytest.raises(errors.NotFound):
        await collector.sync("configmaps|a/data")
    assert not collector.client.deleted


async def test_an_orphaning_owner_releases_its_dependents_and_not_their_namesakes():
    leaving = make("secrets", "a/one", finalizers=["orphan", "example.com/hold"], **DELETING)
    obj = dependent(owner("one"), owner("two"))
    namesake = dependent(owner("one"), uid="another")
    client = await sync(GarbageCollector, "secrets|a/one", leaving, obj)
    assert client.all(core.ConfigMap) == [dependent(owner("two"))]
    assert client.all(core.Secret)[0].metadata.finalizers == ["example.com/hold"]
    client = await sync(GarbageCollector, "secrets|a/one", leaving, obj, stored=[leaving, namesake])
    assert client.all(core.ConfigMap) == [namesake]


async def test_the_collector_keeps_a_new_object_with_the_name_of_a_dependent():
    client = await sync(
        GarbageCollector, "configmaps|a/data", dependent(owner("one")), stored=[dependent(owner("one"), uid="new")]
    )
    assert not client.deleted


def pod(name="web", node="n1", phase="Running", spec="", **metadata):
    return make("pods", f"a/{name}", f"spec: {{nodeName: '{node}', {spec}}}, status: {{phase: {phase}}}", **metadata)


async def test_the_pods_of_a_missing_node_are_deleted_only_after_it_has_stayed_away():
    env = environment(
        pod(), pod("back", "n2"), pod("new", "n3"), stored=[pod(), pod("back", "n2"), pod("new", "n3", uid="2")]
    )
    controller = PodGCController(env)
    for seconds in (0, 39):
        env.now = lambda seconds=seconds: NOW + seconds
        await controller.sync("sweep")
    assert not env.client.deleted
    fill(controller.nodes, make("nodes", "n2"))
    env.now = lambda: NOW + 40
    await controller.sync("sweep")
    assert [*env.client.deleted] == ["web"]


def test_only_the_oldest_finished_pods_beyond_the_limit_are_garbage():
    pods = [pod(str(age), phase="Succeeded", creationTimestamp=format_seconds(100 - age)) for age in (1, 3, 2)]
    for limit, expected in ((4, []), (3, []), (2, ["3"])):
        garbage = plan_garbage([*pods, pod()], {"n1"}, set(), limit, off={"n1"})
        assert [item.pod.metadata.name for item in garbage] == expected


def job(ttl="ttlSecondsAfterFinished: 60", condition="Complete", **metadata):
    status = f"conditions: [{{type: {condition}, status: 'True', lastTransitionTime: '{format_seconds(int(NOW))}'}}]"
    return make(
        "jobs", "a/sum", f"spec: {{selector: {{matchLabels: {{a: b}}}}, {ttl}}}, status: {{{status}}}", **metadata
    )


@pytest.mark.parametrize(
    ("cached", "stored", "age_s", "is_deleted"),
    [
        (job(), job(), 60, True),
        (job(condition="Failed"), job(), 60, True),
        (job(), job(), 59, False),
        (job(""), job(""), 10**6, False),
        (job(resourceVersion="1"), job("ttlSecondsAfterFinished: 3600", resourceVersion="2"), 60, False),
    ],
)
async def test_a_finished_job_is_deleted_after_its_current_ttl(cached, stored, age_s, is_deleted):
    client = await sync(JobController, "a/sum", cached, stored=[stored], now=NOW + age_s)
    assert client.deleted == ({"sum": {"grace_s": None, "propagation": "Foreground"}} if is_deleted else {})


def test_the_history_limit_of_a_deployment_removes_only_the_oldest_replica_sets_without_pods():
    sizes = {"scaled-up": (1, 0), "terminating": (0, 1), "oldest": (0, 0), "newer": (0, 0)}
    old = [
        make("replicasets", f"a/{name}", f"spec: {{replicas: {desired}}}, status: {{replicas: {current}}}")
        for name, (desired, current) in sizes.items()
    ]
    for spec, expected in (("", []), ("revisionHistoryLimit: 3", []), ("revisionHistoryLimit: 1", ["oldest"])):
        surplus = _surplus_history(make("deployments", "a/web", f"spec: {{{spec}}}"), old)
        assert [rs.metadata.name for rs in surplus] == expected


def test_a_workload_adopts_only_active_pods_that_it_selects_and_that_have_no_controller():
    selector = "spec: {selector: {matchLabels: {app: db}}}"
    labels = {"labels": {"app": "db"}}
    pods = [
        pod("orphan", **labels),
        pod("unselected"),
        pod("finished", phase="Succeeded", **labels),
        pod("theirs", ownerReferences=[owner("db", "ReplicaSet", controller=True, uid="earlier")], **labels),
    ]
    assert ownership.claim(make("replicasets", "a/db", selector), pods).owned == pods[:1]
    assert ownership.claim(make("replicasets", "a/db", selector, **DELETING), pods).owned == []


def test_a_stateful_set_recognizes_only_its_own_pod_names():
    names = ["db-1", "db-01", "db--1", "1", "db-backup-1"]
    ordinals = [statefulset_identity.ordinal_of(make("statefulsets", "a/db"), pod(name)) for name in names]
    assert ordinals == [1, None, None, None, None]


def test_the_retention_policy_does_not_take_over_the_claim_of_a_predecessor():
    current = make("statefulsets", "a/db", "spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}}")
    claim = make("persistentvolumeclaims", "a/data-db-0", ownerReferences=[owner("db", "StatefulSet", uid="earlier")])
    assert [reference.uid for reference in statefulset_identity.owners_of(current, claim, pod("db-0"), False)] == [
        "earlier"
    ]


@pytest.mark.parametrize(("age_s", "is_deleted"), [(86399, False), (86400, True)])
async def test_a_pending_signing_request_is_deleted_after_a_day(age_s, is_deleted):
    request = make("certificatesigningrequests", "web", creationTimestamp=format_seconds(int(NOW)))
    assert bool((await sync(CSRCleanerController, "web", request, now=NOW + age_s)).deleted) is is_deleted


@pytest.mark.parametrize(("age_s", "is_deleted"), [(899, False), (900, True)])
async def test_a_pods_certificate_request_is_deleted_after_15_minutes(age_s, is_deleted):
    request = make("podcertificaterequests", "a/web", creationTimestamp=format_seconds(int(NOW)))
    assert bool((await sync(PodRequestCleanerController, "a/web", request, now=NOW + age_s)).deleted) is is_deleted


async def test_only_expired_join_tokens_are_deleted():
    ends = {"passed": int(NOW), "future": int(NOW) + 1, "always": None, "opaque": 1, "abroad": 1}
    secrets = [jointokens.to_secret(jointokens.Token(name, "0" * 16), end) for name, end in ends.items()]
    secrets[3].type = "Opaque"
    secrets[4].metadata.namespace = "a"
    assert [*(await sync(JoinTokenController, "tokens", *secrets)).deleted] == ["bootstrap-token-passed"]


@pytest.mark.parametrize(
    ("annotation", "taint", "is_deleted"),
    [
        ("knarr.dev/left", "node.kubernetes.io/not-ready", True),
        ("knarr.dev/left", "untrusted", False),
        ("knarr.dev/left", "node.kubernetes.io/out-of-service", False),
        ("note", "node.kubernetes.io/not-ready", False),
    ],
)
async def test_a_node_that_has_left_is_deleted_unless_it_would_lose_an_administrators_taint(
    annotation, taint, is_deleted
):
    node = make("nodes", "n1", f"spec: {{taints: [{{key: {taint}}}]}}", annotations={annotation: "true"})
    assert bool((await sync(NodeController, "n1", node)).deleted) is is_deleted


def test_only_a_no_execute_taint_evicts_pods():
    effects = ["NoSchedule", "PreferNoSchedule", "NoExecute"]
    assert [len(evictions([core.Taint(key="k", effect=effect)], [pod()], NOW).now) for effect in effects] == [0, 0, 1]


MOUNT = "volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]"


@pytest.mark.parametrize(
    ("user", "is_protected"),
    [
        (pod(spec=MOUNT), True),
        (pod(spec=MOUNT, phase="Pending"), True),
        (pod(spec=MOUNT, **DELETING), True),
        (pod(spec=MOUNT, phase="Succeeded"), True),
        (pod(spec=MOUNT, node=""), False),
        (pod(), False),
    ],
)
async def test_a_deleted_claim_stays_while_a_pod_on_a_node_uses_it(user, is_protected):
    claim = make("persistentvolumeclaims", "a/data", finalizers=["kubernetes.io/pvc-protection"], **DELETING)
    client = await sync(ClaimController, "a/data", claim, user)
    assert bool(client.all(core.PersistentVolumeClaim)[0].metadata.finalizers) is is_protected


@pytest.mark.parametrize(
    ("owners", "is_own"),
    [
        ([owner("web", "Pod", controller=True)], True),
        ([owner("web", "Pod", controller=True, uid="earlier")], False),
        ([owner("web", "Pod")], False),
        ([], False),
    ],
)
def test_an_ephemeral_volume_never_uses_a_claim_that_only_has_its_name(owners, is_own):
    claim = make("persistentvolumeclaims", "a/web-v", ownerReferences=owners)
    assert (not claim_rules.ownership_error(pod(spec="volumes: [{name: v, ephemeral: {}}]"), claim)) is is_own


def volume(reference="namespace: a, name: data, uid: uid-data", **metadata):
    return make("persistentvolumes", "v", f"spec: {{claimRef: {{{reference}}}}}", **metadata)


@pytest.mark.parametrize("spec", ["", "volumeName: v"])
@pytest.mark.parametrize("reference", ["namespace: a, name: data, uid: earlier", "namespace: b, name: data"])
async def test_a_claim_never_gets_the_volume_of_another(reference, spec):
    client = await sync(
        ClaimController, "a/data", make("persistentvolumeclaims", "a/data", f"spec: {{{spec}}}"), volume(reference)
    )
    assert client.all(core.PersistentVolume) == [volume(reference)]
    assert client.all(core.PersistentVolumeClaim)[0].status.phase == "Pending"


@pytest.mark.parametrize(
    ("obj", "claims", "phase"),
    [
        (volume(), [make("persistentvolumeclaims", "a/data")], "Bound"),
        (volume(), [make("persistentvolumeclaims", "a/data", **DELETING)], "Bound"),
        (volume(), [make("persistentvolumeclaims", "a/data", uid="namesake")], "Released"),
        (volume(), [], "Released"),
        (volume("namespace: a, name: data"), [], "Available"),
    ],
)
async def test_a_volume_is_released_only_if_the_server_confirms_that_its_claim_is_gone(obj, claims, phase):
    client = await sync(VolumeController, "v", obj, stored=[obj, *claims])
    assert client.all(core.PersistentVolume)[0].status.phase == phase


@pytest.mark.parametrize(
    ("user", "is_generated", "is_deleted"),
    [
        (pod(phase="Succeeded"), True, True),
        (pod(phase="Succeeded"), False, False),
        (pod(phase="Succeeded", uid="namesake"), True, False),
        (pod(), True, False),
    ],
)
async def test_only_a_resource_claim_from_a_template_is_deleted_when_its_pod_has_finished(
    user, is_generated, is_deleted
):
    annotations = {"resource.kubernetes.io/pod-claim-name": "gpu"} if is_generated else {}
    claim = make("resourceclaims", "a/gpu", annotations=annotations, ownerReferences=[owner("web", "Pod")])
    controller = ResourceClaimController(environment(claim, user))
    await controller._check(claim)
    assert bool(controller.client.deleted) is is_deleted


@pytest.mark.parametrize("when_scaled", ["Retain", "Delete"])
@pytest.mark.parametrize("when_deleted", ["Retain", "Delete"])
def test_only_when_scaled_lets_a_claim_go_with_its_pod(when_scaled, when_deleted):
    owner = make("statefulsets", "a/db")
    member = pod("db-1")
    owner.spec.persistentVolumeClaimRetentionPolicy.whenScaled = when_scaled
    owner.spec.persistentVolumeClaimRetentionPolicy.whenDeleted = when_deleted
    owners = statefulset_identity.owners_of(owner, make("persistentvolumeclaims", "a/data-db-1"), member, leaving=True)
    expected = ["Pod"] if when_scaled == "Delete" else ["StatefulSet"] * (when_deleted == "Delete")
    assert [reference.kind for reference in owners] == expected


REPLICATOR = make("replicationcontrollers", "a/rc", "spec: {template: {metadata: {labels: {app: web}}}}")


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_surplus_pod_is_deleted_but_its_namesake_is_neither_deleted_nor_awaited(is_replaced):
    controller = ReplicationManager(environment(REPLICATOR, stored=[pod(uid="new") if is_replaced else pod()]))
    await controller.change(REPLICATOR, [], [pod()])
    assert bool(controller.client.deleted) is not is_replaced
    assert controller.settled("a/rc") is is_replaced


async def test_an_unseen_deletion_is_awaited_only_until_its_expectation_expires():
    controller = ReplicationManager(environment(REPLICATOR, stored=[pod()]))
    controller.env.now = lambda: 0
    await controller.change(REPLICATOR, [], [pod()])
    delays = {}
    controller.queue.add_after = delays.__setitem__
    controller.env.now = lambda: 290
    assert not controller.settled("a/rc")
    assert delays == {"a/rc": 10}


async def test_a_deletion_is_seen_although_the_pod_has_lost_its_owner_meanwhile():
    controller = ReplicationManager(environment(REPLICATOR, stored=[pod()]))
    await controller.change(REPLICATOR, [], [pod()])
    queued = []
    controller.queue.add = queued.append
    controller._pod_changed(pod(uid="other"), None)
    assert not controller.settled("a/rc")
    controller._pod_changed(pod(), None)
    assert controller.settled("a/rc") and queued == ["a/rc"]


async def test_a_pod_that_no_longer_matches_is_released_and_keeps_its_other_owners():
    relabeled = pod(ownerReferences=[owner("rc", "ReplicationController", controller=True), owner("other")])
    controller = ReplicationManager(environment(REPLICATOR, relabeled))
    controller.write_owners = AsyncMock()
    await controller.claim(REPLICATOR, ownership.claim(REPLICATOR, [relabeled]))
    assert [reference.name for reference in controller.write_owners.call_args.args[1]] == ["other"]


def test_a_terminating_dependent_is_not_deleted_again_with_another_policy():
    assert not classify(dependent(owner("gone"), **DELETING), lambda _: None).delete
