"""Orders of events in which a controller or the scheduler acts on an object that has just changed or been replaced.

The API server is real. Each test fills the caches itself, so that they lag exactly as the race requires.
"""

from contextlib import suppress

import pytest
from support.memory_client import fill

from knarr.control.api import errors, meta
from knarr.control.api.codec import from_json
from knarr.control.controllers.cleanup.garbage_collector import GarbageCollector
from knarr.control.controllers.cleanup.pod_gc import PodGCController
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.jobs.job import OrphanedPodController
from knarr.control.controllers.jobs.tracking import TRACKING
from knarr.control.controllers.network.endpointslices import EndpointSliceController
from knarr.control.controllers.storage.claims import ClaimController
from knarr.control.controllers.workloads.deployment import DeploymentController
from knarr.control.controllers.workloads.deployment_plan import Actions, _progress
from knarr.control.controllers.workloads.replicaset import ReplicaSetController
from knarr.control.scheduler.cache import record_of
from knarr.control.scheduler.scheduler import Scheduler
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice

pytestmark = pytest.mark.slow

KEY = "default/web"
LABELS = {"app": "web"}
POD = {"containers": [{"name": "main", "image": "box"}]}
WORKLOAD = {"selector": {"matchLabels": LABELS}, "template": {"metadata": {"labels": LABELS}, "spec": POD}}
SPECS = {
    "Pod": ("v1", POD),
    "Service": ("v1", {"selector": LABELS, "ports": [{"port": 80}]}),
    "PersistentVolumeClaim": ("v1", {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}),
    "ReplicaSet": ("apps/v1", WORKLOAD),
    "Deployment": ("apps/v1", WORKLOAD),
    "Job": ("batch/v1", {"template": {"spec": POD | {"restartPolicy": "Never"}}}),
}


async def create(client, kind, owner=None, finalizers=(), **more):
    version, spec = SPECS[kind]
    metadata = {"name": "web", "namespace": "default", "labels": LABELS, "finalizers": list(finalizers)}
    obj = from_json({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec | more})
    if owner is not None:
        obj.metadata.ownerReferences.append(meta.owner_reference(owner))
    return await client.create(obj)


async def delete(client, obj, propagation=""):
    return await client.delete(type(obj), "web", "default", grace_period_seconds=0, propagation=propagation)


async def replace(client, obj):
    await client.patch(type(obj), "web", {"metadata": {"finalizers": None}}, "default")
    await delete(client, obj)
    return await create(client, type(obj).__name__)


async def stored(client, cls):
    return (await client.list(cls, "default", label_selector="app=web")).items


def show(controller, *objects):
    for obj in objects:
        fill(controller.env.informer(type(obj)), obj)


async def work(controller):
    """Sync each queued key once."""
    while len(controller.queue):
        key = await controller.queue.get()
        with suppress(errors.Conflict):
            await controller.sync(key)
        controller.queue.done(key)


async def test_a_new_owner_does_not_wait_for_the_pods_of_its_predecessor(client):
    controller = ReplicaSetController(Environment(client))
    old = await create(client, "ReplicaSet")
    show(controller, old, await replace(client, old))

    await controller.change(old, [core.Pod(metadata={"name": "late", "namespace": "default"}, spec=POD)], [])
    await work(controller)

    assert len(await stored(client, core.Pod)) == 1


async def test_a_new_deployment_does_not_get_the_revision_of_its_predecessor(client):
    old = await create(client, "Deployment")
    new = await replace(client, old)

    with pytest.raises(errors.Invalid, match="uid"):
        await DeploymentController(Environment(client))._apply(old, Actions(revision=7))

    assert await stored(client, apps.Deployment) == [new]


async def test_a_new_service_gets_its_own_endpoint_slice(client):
    controller = EndpointSliceController(Environment(client))
    old = await create(client, "Service")
    show(controller, old)
    await work(controller)
    new = await replace(client, old)

    show(controller, new, *await stored(client, EndpointSlice))
    await work(controller)

    assert [meta.is_controlled_by(item, new) for item in await stored(client, EndpointSlice)] == [True]


async def test_the_scheduler_selects_no_node_for_a_new_claim_of_the_same_name(client):
    old = await create(client, "PersistentVolumeClaim")
    new = await replace(client, old)

    with pytest.raises(errors.Invalid, match="uid"):
        await Scheduler(client).binder._select(old, "n1")

    assert await stored(client, core.PersistentVolumeClaim) == [new]


@pytest.mark.parametrize("component", ["scheduler", "podgc"])
async def test_a_pod_that_has_just_succeeded_keeps_its_status(client, component):
    cached = await create(client, "Pod", finalizers=[TRACKING], nodeName="gone")
    await client.patch(core.Pod, "web", {"status": {"phase": "Succeeded"}}, "default", subresource="status")
    collector = PodGCController(Environment(client), quarantine_s=0)
    show(collector, cached)

    with suppress(errors.Conflict):
        await (work(collector) if component == "podgc" else Scheduler(client).preemptor._delete(cached))

    assert [pod.status.phase for pod in await stored(client, core.Pod)] == ["Succeeded"]


async def test_the_garbage_collector_does_not_override_a_deletion_that_orphans(client):
    collector = GarbageCollector(Environment(client))
    owner = await create(client, "Deployment")
    dependent = await create(client, "ReplicaSet", owner)
    await delete(client, owner)
    show(collector, dependent)
    orphaning = await delete(client, dependent, "Orphan")

    await work(collector)

    assert await stored(client, apps.ReplicaSet) == [orphaning]


async def test_a_dependent_that_appears_during_a_foreground_deletion_is_deleted(client):
    collector = GarbageCollector(Environment(client))
    owner = await create(client, "ReplicaSet")
    blocker = await create(client, "Service", owner, finalizers=["example.com/slow"])
    show(collector, await delete(client, blocker), await delete(client, owner, "Foreground"))
    await work(collector)

    show(collector, await create(client, "Pod", owner))
    await work(collector)

    assert meta.is_deleting(*await stored(client, core.Pod))


async def test_the_scheduler_frees_the_room_of_a_pod_that_was_replaced_between_two_lists(client):
    scheduler = Scheduler(client)
    old = await create(client, "Pod", nodeName="n1")
    await scheduler.pods._list()
    assert scheduler.cache.record(KEY).node == "n1"

    await replace(client, old)
    await scheduler.pods._list()

    assert scheduler.cache.record(KEY) is None
    assert KEY in scheduler.queue


@pytest.mark.parametrize("succeeds", [True, False])
async def test_a_late_binding_does_not_affect_a_new_pod_of_the_same_name(client, monkeypatch, succeeds):
    scheduler = Scheduler(client)
    old = await create(client, "Pod")

    async def bind_slowly(*args, **options):
        new = await replace(client, old)
        fill(scheduler.pods, new)
        scheduler.cache.assume(record_of(new, "n2"))
        if not succeeds:
            raise errors.Conflict("the UID differs")

    monkeypatch.setattr(client, "bind", bind_slowly)
    await scheduler._bind(old, "n1", None, None)

    assert KEY in scheduler.queue
    assert scheduler.cache.record(KEY).node == "n2"


@pytest.mark.parametrize("change", ["none", "Background", "Foreground", "replaced"])
@pytest.mark.parametrize(
    ("cls", "kinds"),
    [(ReplicaSetController, ("ReplicaSet", "Pod")), (DeploymentController, ("Deployment", "ReplicaSet"))],
)
async def test_an_owner_that_has_just_been_deleted_adopts_nothing(client, cls, kinds, change):
    controller = cls(Environment(client))
    owner, orphan = [await create(client, kind) for kind in kinds]
    show(controller, owner, orphan)
    if change != "none":
        await (replace(client, owner) if change == "replaced" else delete(client, owner, change))

    await work(controller)

    assert [meta.is_controlled_by(obj, owner) for obj in await stored(client, type(orphan))] == [change == "none"]


@pytest.mark.parametrize("node", ["n1", ""])
async def test_a_claim_is_protected_by_a_pod_that_the_cache_does_not_show_yet(client, node):
    controller = ClaimController(Environment(client))
    claim = await create(client, "PersistentVolumeClaim")
    await create(
        client, "Pod", nodeName=node, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "web"}}]
    )
    show(controller, await delete(client, claim))

    await work(controller)

    assert bool(await stored(client, core.PersistentVolumeClaim)) == bool(node)


@pytest.mark.parametrize("change", ["none", "deleted", "ended"])
async def test_a_deleted_pod_is_released_when_its_job_no_longer_counts_it(client, change):
    controller = OrphanedPodController(Environment(client))
    job = await create(client, "Job")
    show(controller, job, await delete(client, await create(client, "Pod", job, finalizers=[TRACKING])))
    if change == "deleted":
        await delete(client, job)
    elif change == "ended":
        job.status.startTime.seconds = 1
        for condition in ("FailureTarget", "Failed"):
            meta.set_condition(job.status.conditions, condition, "True", "DeadlineExceeded")
        await client.update_status(job)

    await controller.jobs._list()
    await work(controller)

    assert bool(await stored(client, core.Pod)) == (change == "none")


async def test_a_terminating_namespace_is_no_failure_of_a_replica_set(client):
    controller = ReplicaSetController(Environment(client))
    await client.create(core.Namespace(metadata={"name": "closing"}))
    metadata = {"name": "web", "namespace": "closing"}
    owner = from_json({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": metadata, "spec": WORKLOAD})
    owner.metadata.finalizers.append("example.com/hold")
    show(controller, owner := await client.create(owner))
    await client.delete(core.Namespace, "closing")
    await controller.change(owner, [core.Pod(metadata=metadata, spec=owner.spec.template.spec)], [])
    assert not controller.recorder._queue
    assert not (await client.list(core.Pod, "closing")).items


@pytest.mark.parametrize(("completed", "reason"), [("old", "ReplicaSetUpdated"), ("new", "NewReplicaSetAvailable")])
def test_a_rollout_is_not_complete_because_the_one_before_it_was(completed, reason):
    """The status update that announces the new ReplicaSet can fail."""
    message = f'ReplicaSet "{completed}" has successfully progressed.'
    condition = {"type": "Progressing", "status": "True", "reason": "NewReplicaSetAvailable", "message": message}
    deployment = apps.Deployment(spec={"replicas": 2}, status={"conditions": [condition]})
    status = apps.DeploymentStatus(replicas=2, updatedReplicas=2, conditions=[condition])
    _progress(deployment, status, apps.ReplicaSet(metadata={"name": "new"}), is_new=False, now=1000)
    assert status.conditions[0].reason == reason
