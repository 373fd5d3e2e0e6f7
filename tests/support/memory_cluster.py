"""The calls of a cluster client that ``ctl dev`` makes, on objects in memory. A patch changes only metadata."""

import os
from copy import deepcopy
from types import SimpleNamespace

from knarr.control.api.kinds import by_message
from knarr.control.api.patching.patch import strategic
from knarr.control.api.serialization.decode import from_json
from knarr.control.api.serialization.encode import to_json
from knarr.control.client import errors
from knarr.protos.k8s.authentication_v1_pb2 import SelfSubjectReview
from knarr.protos.k8s.core_v1_pb2 import Namespace, PersistentVolumeClaim
from knarr.protos.knarr.insight_pb2 import ObjectRef, Version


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

    async def list(self, cls, namespace=None, label_selector="", **_):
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


class RecordingCluster(MemoryCluster):
    """It also applies whole patches, empties a deleted namespace, and keeps the history that ``ctl undo`` reads."""

    def __init__(self, *documents):
        super().__init__(*documents)
        self._versions = []
        self._trace_id = ""

    def set_trace_id(self, trace_id):
        """Writes without a trace count as those of a controller."""
        self._trace_id = trace_id

    def without_warnings(self):
        return self

    async def changes(self, request):
        return SimpleNamespace(versions=self._versions[::-1])

    async def history(self, request):
        return SimpleNamespace(versions=[item for item in self._versions[::-1] if item.object == request.object])

    async def create(self, obj, dry_run=False):
        if isinstance(obj, SelfSubjectReview):
            return obj
        if (type(obj), obj.metadata.namespace, obj.metadata.name) in self.objects:
            raise errors.AlreadyExists(obj.metadata.name)
        return obj if dry_run else self._record("create", await super().create(obj))

    async def update(self, obj, dry_run=False):
        stored = self.objects[type(obj), obj.metadata.namespace, obj.metadata.name]
        if isinstance(obj, PersistentVolumeClaim) and obj.spec.storageClassName != stored.spec.storageClassName:
            raise errors.Invalid("spec is immutable after creation")
        if dry_run or stored == obj:
            return obj
        stored.CopyFrom(obj)
        return self._record("update", stored)

    async def patch(self, cls, name, patch, namespace="", *_, dry_run=False):
        document = to_json(await self.get(cls, name, namespace))
        return await self.update(from_json(strategic(document, patch, cls.DESCRIPTOR)), dry_run)

    async def delete(self, cls, name, namespace="", **_):
        self._record("delete", await self.get(cls, name, namespace))
        await super().delete(cls, name, namespace)
        if cls is Namespace:
            self.objects = {key: obj for key, obj in self.objects.items() if key[1] != name}

    def _record(self, verb, obj):
        kind = by_message(obj)
        metadata = obj.metadata
        metadata.resourceVersion = str(len(self._versions) + 1)
        version = Version(
            object=ObjectRef(
                api_version=kind.api_version, kind=kind.kind, namespace=metadata.namespace, name=metadata.name
            ),
            resource_version=metadata.resourceVersion,
            verb=verb,
            user="ann" if self._trace_id else "system:controller",
            trace_id=self._trace_id,
            content={"value": obj.SerializeToString()},
        )
        self._versions.append(version)
        return deepcopy(obj)
