"""Publishes two lists as ConfigMaps, for readers that cannot get them from Kubernetes' API server.

| list | reader |
| --- | --- |
| the images of workloads | the kubelets, which protect them from pruning, but may not read workloads |
| the IngressClasses | the admission policy that warns about an Ingress whose class does not exist |
"""

from collections import Counter
from typing import Any

from knarr.control.api.networking.ingress import CLASS_LIST
from knarr.control.api.pods.images import KINDS, LIST_KEY, LIST_NAME, LIST_NAMESPACE, images_of
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.core_v1_pb2 import ConfigMap
from knarr.protos.k8s.networking_v1_pb2 import IngressClass


class PublishedListsController(Controller):
    """Writes a ConfigMap, whose name is the key, when its list has changed."""

    name = "published-lists"
    workers = 2

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._image_users: Counter[str] = Counter()
        self._published: dict[str, dict[str, str]] = {}
        for kind in KINDS:
            env.informer(kind.message).add_handler(self._workload_changed)
        env.informer(IngressClass).add_handler(lambda old, new: self.queue.add(CLASS_LIST))
        self.queue.add(LIST_NAME)

    def _workload_changed(self, old: Any, new: Any) -> None:
        before, after = (images_of(obj) if obj is not None else set() for obj in (old, new))
        if before != after:
            self._image_users.update(after)
            self._image_users -= Counter(before)
            self.queue.add(LIST_NAME)

    async def sync(self, key: str) -> None:
        """Write a list if it has changed."""
        if key == CLASS_LIST:
            data = {obj.metadata.name: obj.spec.controller for obj in self.env.informer(IngressClass).list()}
        else:
            data = {LIST_KEY: "\n".join(sorted(self._image_users))}
        if data != self._published.get(key):
            # Unlike a create request, an apply request has the name by which the role is restricted.
            document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": key}, "data": data}
            await self.client.patch(ConfigMap, key, document, LIST_NAMESPACE, patch_type="apply", force=True)
            self._published[key] = data
