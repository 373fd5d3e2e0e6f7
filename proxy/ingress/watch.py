"""Run the HTTP server: start it with the first ingress, send it every change, stop it with the last."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from control.api import meta
from control.api.ingress import is_served, secrets_of
from control.client import Client, Informer
from protos.k8s.core_v1_pb2 import Secret
from protos.k8s.networking_v1_pb2 import Ingress, IngressClass
from proxy.ingress.plan import Directory, Plan, plan
from proxy.ingress.workers import Workers

log = logging.getLogger(__name__)

RESTART_S = 0.5
"""Pause before a server that died is replaced, seconds."""
SECRET_S = 5.0
"""How long a plan waits for a new secret, seconds. One that cannot be read must not hold up the other ingresses."""


class IngressWatch:
    """Watches the ingresses. ``directory`` looks up services; call ``wake`` when they have changed."""

    def __init__(
        self, client: Client, directory: Directory, on_first: Callable[[str], None] = lambda address: None
    ) -> None:
        """``on_first`` is called with the address of a backend that has got its first connection."""
        self._directory, self._on_first = directory, on_first
        self._ingresses, self._classes = Informer(client, Ingress), Informer(client, IngressClass)
        self._client = client
        self._secrets: dict[tuple[str, str, str], tuple[Informer[Secret], asyncio.Task[None]]] = {}
        self._wake = asyncio.Event()

    def wake(self) -> None:
        """Plan again soon, because objects may have changed."""
        self._wake.set()

    async def run(self) -> None:
        """Run until cancelled."""
        for informer in (self._ingresses, self._classes):
            informer.add_handler(lambda old, new: self.wake())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._ingresses.run(), name="ingresses")
            await self._ingresses.synced()
            while not self._ingresses.list():
                await self._changed()
            tasks.create_task(self._classes.run(), name="ingress classes")
            await self._classes.synced()
            while True:
                if await self._plan(tasks):
                    await self._serve(tasks)
                await self._changed()

    async def _plan(self, tasks: asyncio.TaskGroup) -> Plan:
        ingresses, classes = self._ingresses.list(), {each.metadata.name: each for each in self._classes.list()}
        served = (each for each in ingresses if is_served(each, classes))
        named = {(ingress.metadata.namespace, *secret) for ingress in served for secret in secrets_of(ingress)}
        return plan(ingresses, classes, await self._read_secrets(named, tasks), self._directory)

    async def _read_secrets(self, named: set[tuple[str, str, str]], tasks: asyncio.TaskGroup) -> dict[str, Secret]:
        """The secrets with these namespaces, names and types. Each has its own watch: a node may read no others."""
        for key in self._secrets.keys() - named:
            self._secrets.pop(key)[1].cancel()
        fresh = []
        for namespace, name, type_ in named - self._secrets.keys():
            informer = Informer(self._client, Secret, namespace, field_selector=f"metadata.name={name},type={type_}")
            informer.add_handler(lambda old, new: self.wake())
            self._secrets[namespace, name, type_] = informer, tasks.create_task(informer.run(), name="secret")
            fresh.append(informer)
        with suppress(TimeoutError):
            async with asyncio.timeout(SECRET_S):
                for informer in fresh:
                    await informer.synced()
        return {meta.key(each): each for informer, _ in self._secrets.values() for each in informer.list()}

    async def _changed(self) -> None:
        await self._wake.wait()
        self._wake.clear()

    async def _serve(self, tasks: asyncio.TaskGroup) -> None:
        """Run server processes for as long as there is something to serve."""
        workers = Workers(self._on_first, self.wake)
        first = workers.all[0]
        try:
            while (wanted := await self._plan(tasks)) and not first.ending.done():
                workers.tell(wanted)
                changing = asyncio.create_task(self._changed())
                await asyncio.wait((changing, first.ending), return_when=asyncio.FIRST_COMPLETED)
                changing.cancel()
        finally:
            code = await workers.leave()
        if wanted:
            log.error("HTTP server died: starting another", extra={"exit_code": code})
            await asyncio.sleep(RESTART_S)
            self.wake()
