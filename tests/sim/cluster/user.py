"""A user who changes a few objects at random. Each run concentrates on some kinds and some operations."""

import asyncio
from contextlib import suppress

from sim.cluster.history import kind_of, name_of
from sim.cluster.manifests import NAMES, POOL, TAINT, VERSION, Manifests, build
from sim.cluster.placement import allocatable_cpu, claims_of
from sim.world.worker import WARM_UP_SEED

from knarr.control.api import errors, meta

THEMES = [
    ["Deployment"],
    ["ReplicaSet"],
    ["ReplicaSet", "Pod"],
    ["StatefulSet"],
    ["StatefulSet", "Pod"],
    ["DaemonSet"],
    ["Job"],
    ["Job", "Pod"],
    ["CronJob"],
    ["Pod"],
    ["Pod", "PersistentVolumeClaim"],
    ["Pod", "PersistentVolumeClaim", "PersistentVolume"],
]
DERIVED = ["Pod", "ReplicaSet", "Job", "Endpoints", "EndpointSlice"]
"""The kinds whose objects the user also deletes if a controller has made them."""
STORAGE = ["PersistentVolumeClaim", "PersistentVolume"]
ADOPTERS = ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet"]
"""The kinds whose dependents the user turns into orphans."""
OPERATIONS = {
    "create": 3,
    "edit": 5,
    "delete": 3,
    "replace": 3,
    "replace_all": 1.5,
    "hand_over": 2,
    "evict": 1,
    "change_node": 2,
    "delete_node": 0.3,
    "delete_namespace": 0.3,
}
"""The average weight of each operation."""
NAMESPACE = "app"
EFFECTS = ["NoSchedule", "NoExecute", "NoExecute"]
REFUSALS = (errors.NotFound, errors.Conflict, errors.AlreadyExists, errors.Forbidden, errors.TooManyRequests)


class User:
    """Sends requests through a real client, and does not repeat those that fail."""

    def __init__(self, world, plane):
        self._world = world
        self._random = rng = world.random
        self._history = plane.history
        self._client = plane.client()
        self.kinds = rng.choice(THEMES) + [kind for kind in ("Service", "PodDisruptionBudget") if rng.random() < 0.25]
        if world.seed == WARM_UP_SEED:  # this run loads the code for all later runs
            self.kinds = list(NAMES)
        self._weights = [weight * rng.choice([0.1, 1, 2]) for weight in OPERATIONS.values()]
        self.manifests = Manifests(rng, NAMESPACE, self.kinds, allocatable_cpu(self._history.all("Node")[0]))

    async def prepare(self):
        """Create what the manifests refer to."""
        await self._client.create(build("Namespace", NAMESPACE))
        await self._client.create(build("PriorityClass", "high", value=100))
        await self._patch(self._history.all("Node")[0], {"metadata": {"labels": {POOL: "yes"}}})

    async def populate(self):
        """Create one object under each name."""
        names = [(kind, name) for kind in self.kinds for name in NAMES[kind]]
        for kind, name in self._random.sample(names, len(names)):
            await self.attempt(self._create(kind, name))

    async def act(self):
        """Carry out one random operation."""
        [name] = self._random.choices(list(OPERATIONS), self._weights)
        self._world.count(f"user: {name}")
        await self.attempt(getattr(self, name)())

    async def attempt(self, operation):
        """Await an operation, which may fail because of a fault or a concurrent change."""
        with suppress(*REFUSALS, errors.Unavailable, errors.Timeout):
            await operation

    def _pick(self, kinds):
        """Choose a kind that has objects, and then one of its objects."""
        groups = [[obj for obj in self._history.all(kind) if obj.metadata.namespace == NAMESPACE] for kind in kinds]
        if not any(groups):
            raise errors.NotFound("there is nothing to change")
        return self._random.choice(self._random.choice(list(filter(None, groups))))

    async def _patch(self, obj, patch):
        self._world.note(f"patch {name_of(obj)}: {patch}")
        await self._client.patch(type(obj), obj.metadata.name, patch, obj.metadata.namespace)

    async def _create(self, kind, name):
        self._world.count(f"new {kind}")
        await self._client.create(self.manifests.make(kind, name))

    async def create(self):
        """Create an object, and first its namespace if that is gone."""
        if not self._history.get("Namespace", NAMESPACE):
            await self._client.create(build("Namespace", NAMESPACE))
        kind = self._random.choice(self.kinds)
        await self._create(kind, self._random.choice(NAMES[kind]))

    async def edit(self, obj=None):
        """Scale, update, suspend or relabel an object."""
        obj = obj or self._pick([*self.kinds, *self.kinds, "Pod"])
        choose = self._random.choice
        scale = {"spec": {"replicas": choose([0, 1, 2, 3])}}
        update = {"spec": {"template": {"metadata": {"annotations": {VERSION: choose("012")}}}}}
        suspend = {"spec": {"suspend": choose([True, False])}}
        touch = {"metadata": {"annotations": {"sim/note": choose("012")}}}
        patches = {
            "Deployment": [scale, update],
            "ReplicaSet": [scale],
            "StatefulSet": [scale, update],
            "DaemonSet": [update],
            "Job": [suspend, {"spec": {"parallelism": choose([1, 2])}}, {"spec": {"ttlSecondsAfterFinished": None}}],
            "CronJob": [suspend],
            "Pod": [{"metadata": {"labels": labels}} for labels in ({"app": "other"}, {"app": "pool"}, {"sim": "no"})],
            "PersistentVolume": [{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}],
            "Service": [{"spec": {"selector": {"sim": choose(["pod", "no"])}}}],
            "PodDisruptionBudget": [{"spec": {"minAvailable": choose([0, 1, 2])}}],
        }
        await self._patch(obj, choose(patches.get(kind_of(obj), [touch])))

    async def delete(self, obj=None, at_once=False):
        """Delete an object with a random propagation policy. A pod is sometimes deleted by force."""
        obj = obj or self._pick([*self.kinds, *DERIVED])
        policy = self._random.choice(["Background"] * (6 if at_once else 1) + ["Foreground", "Orphan"])
        grace_s = 0 if at_once or self._random.random() < 0.3 else None
        self._world.count(f"deletion policy {policy}")
        await self._client.delete(type(obj), obj.metadata.name, obj.metadata.namespace, grace_s, policy)

    async def replace(self, obj=None):
        """Delete an object, and create another under the same name as soon as that is free."""
        obj = obj or self._pick(self.kinds)
        await self.delete(obj, at_once=True)
        for _ in range(20):
            if not self._history.current(obj.metadata.uid):
                break
            await asyncio.sleep(0.05)
        if kind_of(obj) in NAMES:
            await self._create(kind_of(obj), obj.metadata.name)

    async def replace_all(self):
        """Replace the user's objects one after the other, as ``kubectl replace --force`` does."""
        for kind in self.kinds:
            for name in NAMES[kind]:
                obj = self._history.get(kind, name, NAMESPACE)
                await self.attempt(self.replace(obj) if obj else self._create(kind, name))

    async def hand_over(self):
        """Remove the owner references from an object's dependents. Usually, replace that object just before."""
        owner = self._pick([kind for kind in self.kinds if kind in ADOPTERS])
        dependents = self._history.owned("Pod", owner) + self._history.owned("ReplicaSet", owner)
        if self._random.random() < 0.7:
            await self.replace(owner)
        for dependent in dependents:
            await self.attempt(self._patch(dependent, {"metadata": {"ownerReferences": None}}))

    async def evict(self):
        """Evict a pod, if its budget allows that."""
        await self._client.evict(NAMESPACE, self._pick(["Pod"]).metadata.name)

    async def change_node(self):
        """Add or remove a label, a taint or the cordon of a node."""
        for node in self._some_node():
            taints = [] if node.spec.taints else [{"key": TAINT, "effect": self._random.choice(EFFECTS)}]
            patches = [
                {"metadata": {"labels": {POOL: None if POOL in node.metadata.labels else "yes"}}},
                {"spec": {"unschedulable": not node.spec.unschedulable}},
                *[{"spec": {"taints": taints}}] * 2,
            ]
            await self._patch(node, self._random.choice(patches))

    async def delete_node(self):
        """Delete one or two Nodes, which their kubelets then register again."""
        for node in self._some_node(self._random.choice([1, 2])):
            await self._client.delete(type(node), node.metadata.name)

    def _some_node(self, count=1):
        nodes = self._history.all("Node")
        return self._random.sample(nodes, min(len(nodes), count))

    async def delete_namespace(self):
        """Delete the namespace with everything in it."""
        if namespace := self._history.get("Namespace", NAMESPACE):
            await self._client.delete(type(namespace), NAMESPACE)

    async def interfere(self, obj):
        """Change an object that a component is about to write, or else the object's owner."""
        owner = meta.controller_of(obj)
        if owner and self._random.random() < 0.3:
            obj = self._history.current(owner.uid) or obj
        if kind_of(obj) in (*self.kinds, *DERIVED):
            await self.attempt(self._random.choice([self.replace, self.replace, self.delete, self.edit])(obj))

    def neighbors(self, obj):
        """Return the claims of a pod, or the pods that use a claim or belong to a workload."""
        history = self._history
        if kind_of(obj) == "Pod":
            return list(filter(None, claims_of(history, obj)))
        return history.owned("Pod", obj) or [pod for pod in history.all("Pod") if obj in claims_of(history, pod)]

    async def change_together(self, objects):
        """Change some objects in a random order. Half of the time, delete them all, perhaps after an edit."""
        deletes_all = self._random.random() < 0.5
        for obj in self._random.sample(objects, len(objects)):
            if deletes_all or kind_of(obj) not in (*self.kinds, *DERIVED):
                if kind_of(obj) in STORAGE and self._random.random() < 0.5:
                    await self.attempt(self.edit(obj))
                await self.attempt(self.delete(obj))
            else:
                await self.interfere(obj)

    async def suspend_cron_jobs(self):
        """Stop the only workloads that never come to rest."""
        for cron_job in self._history.all("CronJob"):
            await self.attempt(self._patch(cron_job, {"spec": {"suspend": True}}))
