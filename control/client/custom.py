"""Informers for custom resources whose CRDs may be installed, upgraded and removed at any time."""

import asyncio
import builtins
from collections.abc import Callable, Iterable
from typing import Any

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kinds import define
from knarr.control.client.client import Client
from knarr.control.client.informer import Informer
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition


class CustomInformers:
    """Caches the objects of custom resources, each named ``plural.group``, in the preferred version."""

    def __init__(self, client: Client, resources: Iterable[str], on_change: Callable[[], None]) -> None:
        """``on_change`` is called after any object or CRD has changed."""
        self._client = client
        self._on_change = on_change
        self._resources = tuple(resources)
        self._informers: dict[str, Informer[Any] | None] = {}
        self._messages: dict[str, type[Any]] = {}

    @property
    def has_synced(self) -> bool:
        """Whether every resource has been listed once, or is known not to be installed."""
        return len(self._informers) == len(self._resources)

    def list(self, resource: str) -> builtins.list[Any]:
        """Return the cached objects of a resource, or an empty list if its CRD is not installed."""
        informer = self._informers.get(resource)
        return informer.list() if informer is not None else []

    def message(self, resource: str) -> type[Any] | None:
        """The protobuf class of a resource's objects, if it is installed."""
        return self._messages.get(resource)

    async def run(self) -> None:
        """Watch the API server until canceled."""
        async with TaskGroup() as tasks:
            for resource in self._resources:
                tasks.create_task(self._watch_definition(resource, tasks), name=resource)

    async def _watch_definition(self, resource: str, tasks: TaskGroup) -> None:
        definitions = Informer(self._client, CustomResourceDefinition, field_selector=f"metadata.name={resource}")
        changed = asyncio.Event()
        definitions.add_handler(lambda old, new: changed.set())
        tasks.create_task(definitions.run(), name="definition")
        await definitions.synced()
        watched = None
        task = None
        while True:
            changed.clear()
            definition = definitions.get(resource)
            kinds = kinds_of(definition) if definition is not None else ()
            if kinds:
                define(resource, kinds)
            message = kinds[0].message if kinds else None
            if message is not watched and task is not None:
                task.cancel()
            if message is None:
                self._informers[resource] = None
                self._messages.pop(resource, None)
                self._on_change()
            elif message is not watched:
                task = tasks.create_task(self._watch_objects(resource, message), name="objects")
            watched = message
            await changed.wait()

    async def _watch_objects(self, resource: str, message: type[Any]) -> None:
        informer = Informer(self._client, message)
        informer.add_handler(lambda old, new: self._on_change())
        async with TaskGroup() as tasks:
            tasks.create_task(informer.run(), name="informer")
            await informer.synced()  # until then, the objects of the previous version stay visible
            self._informers[resource] = informer
            self._messages[resource] = message
            self._on_change()
