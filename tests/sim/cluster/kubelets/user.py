"""A user who works only with bare pods, and changes them in all the ways that a kubelet must follow."""

import asyncio
from contextlib import suppress

from sim.cluster.kubelets.specs import CONFIG_MAP
from sim.cluster.manifests import IMAGE, NAMES, Manifests, build
from sim.cluster.placement import allocatable_cpu
from sim.cluster.user import NAMESPACE, User
from sim.runtime.programs import Program

from knarr.control.api import errors
from knarr.protos.k8s import core_v1_pb2 as core

OPERATIONS = {
    "delete": 3,
    "replace": 2,
    "delete_sooner": 1,
    "edit": 2,
    "change_image": 2,
    "resize": 1,
    "debug": 0.5,
    "change_config": 0.5,
}
"""The average weight of each operation on a pod."""


class PodUser(User):
    """Creates pods, and applies a few of the operations to them."""

    def __init__(self, world, plane):
        super().__init__(world, plane)
        self.kinds = ["Pod"]
        self.manifests = Manifests(self._random, NAMESPACE, self.kinds, allocatable_cpu(self._history.all("Node")[0]))
        self._weights = [weight * self._random.choice([0.1, 1, 2]) for weight in OPERATIONS.values()]
        self._names = NAMES["Pod"][: self._random.randint(1, 2)]

    async def prepare(self):
        await super().prepare()
        await self._client.create(build("ConfigMap", CONFIG_MAP, NAMESPACE, data={"value": "0"}))

    async def populate(self):
        for name in self._names:
            await self.attempt(self._create("Pod", name))

    async def act(self):
        name = self._random.choice(self._names)
        if pod := self._history.get("Pod", name, NAMESPACE):
            await self.interfere(pod)
        else:
            await self.attempt(self._create("Pod", name))

    async def interfere(self, obj):
        if isinstance(obj, core.Pod):
            [name] = self._random.choices(list(OPERATIONS), self._weights)
            self._world.count(f"user: {name}")
            await self.attempt(getattr(self, name)(obj))

    async def _change_spec(self, pod, spec, subresource=""):
        self._world.note(f"patch the spec of {pod.metadata.name}: {spec}")
        patch = {"metadata": {"uid": pod.metadata.uid}, "spec": spec}
        with suppress(errors.Invalid):  # the pod has been replaced, or has finished
            await self._client.patch(
                core.Pod, pod.metadata.name, patch, NAMESPACE, patch_type="strategic", subresource=subresource
            )
            self._world.count(f"accepted patch of {subresource or 'spec'}")

    async def delete_sooner(self, pod):
        """Delete a pod with a long grace period, and then shorten it."""
        await self._client.delete(core.Pod, pod.metadata.name, NAMESPACE, 8)
        await asyncio.sleep(self._random.random())
        await self._client.delete(core.Pod, pod.metadata.name, NAMESPACE, 3)

    async def change_image(self, pod):
        await self._change_spec(pod, {"containers": [{"name": "main", "image": f"box:{self._random.randint(2, 99)}"}]})

    async def resize(self, pod):
        resources = {"limits": {"memory": f"{self._random.randint(65, 99)}Mi"}}
        await self._change_spec(pod, {"containers": [{"name": "main", "resources": resources}]}, "resize")

    async def debug(self, pod):
        container = {"name": "debug", "image": IMAGE, "command": Program(3, stops_s=0).command}
        await self._change_spec(pod, {"ephemeralContainers": [container]}, "ephemeralcontainers")

    async def change_config(self, pod):
        config_map = self._history.get("ConfigMap", CONFIG_MAP, NAMESPACE)
        await self._patch(config_map, {"data": {"value": str(self._random.randint(1, 99))}})
