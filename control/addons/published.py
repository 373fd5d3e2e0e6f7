"""Publish two lists as ConfigMaps, for components that cannot get them from the upstream API server.

- The images that workloads use. Kubelets must not prune these images, but are not allowed to read workloads.
- The IngressClasses. An admission policy uses this list to warn about an Ingress whose class does not exist.
"""

from collections import Counter
from typing import Any

from knarr.control.api.networking.ingress import CLASS_LIST
from knarr.control.api.pods.images import KINDS, LIST_KEY, LIST_NAME, LIST_NAMESPACE, images_of
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.core_v1_pb2 import ConfigMap
from knarr.protos.k8s.networking_v1_pb2 import IngressClass


class PublishedListsController(Controller):
    """Keeps the ConfigMaps that list workload images and IngressClasses up to date."""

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
        """Write the ConfigMap named ``key`` if its content has changed."""
        if key == CLASS_LIST:
            data = {obj.metadata.name: obj.spec.controller for obj in self.env.informer(IngressClass).list()}
        else:
            data = {LIST_KEY: "\n".join(sorted(self._image_users))}
        if data != self._published.get(key):
            # Use apply, because the role is restricted by resourceNames, which cannot match a create request.
            document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": key}, "data": data}
            await self.client.patch(ConfigMap, key, document, LIST_NAMESPACE, patch_type="apply", force=True)
            self._published[key] = data
