"""The calls of a cluster client that ``ctl dev`` makes, on objects in memory. A patch changes only metadata."""

import os
from copy import deepcopy
from types import SimpleNamespace

from knarr.control.api.serialization.decode import from_json
from knarr.control.client import errors


class MemoryCluster:
    def __init__(self, *documents):
        self.objects = {}
        for document in documents:
            self.add(from_json(document))

    def add(self, obj):
        obj.metadata.uid = os.urandom(8).hex()
        self.objects[type(obj), obj.metadata.namespace, obj.metadata.name] = obj
        return obj

    def names(self):
        return {name for _, _, name in self.objects}

    async def learn(self):
        pass

    async def get(self, cls, name, namespace=""):
        if (cls, namespace, name) not in self.objects:
            raise errors.NotFound(name)
        return deepcopy(self.objects[cls, namespace, name])

    async def list(self, cls, namespace=None, label_selector=""):
        def matches(obj):
            labels = {"", *obj.metadata.labels, *(f"{key}={value}" for key, value in obj.metadata.labels.items())}
            return namespace in (None, obj.metadata.namespace) and {*label_selector.split(",")} <= labels

        return SimpleNamespace(
            items=[deepcopy(obj) for obj in self.objects.values() if type(obj) is cls and matches(obj)]
        )

    async def create(self, obj, dry_run=False):
        return self.add(deepcopy(obj))

    async def update(self, obj):
        return self.add(deepcopy(obj))

    async def patch(self, cls, name, patch, namespace="", *_, **__):
        metadata = self.objects[cls, namespace, name].metadata
        for section in ("labels", "annotations"):
            getattr(metadata, section).update(patch.get("metadata", {}).get(section) or {})
        return await self.get(cls, name, namespace)

    async def delete(self, cls, name, namespace="", **_):
        await self.get(cls, name, namespace)
        del self.objects[cls, namespace, name]
