"""Watches Ingresses and Gateways, and runs and configures the HTTP server while there is anything to serve."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import meta
from knarr.control.api.gateway import names
from knarr.control.api.gateway.gateways import certificate_secrets, resolve_gateways, selects_namespaces
from knarr.control.api.networking.ingress import TLS_SECRET, is_served, secrets_of
from knarr.control.client import Client, Informer
from knarr.control.client.custom import CustomInformers
from knarr.linux.host_access import lowest_host_port
from knarr.protos.k8s.core_v1_pb2 import Namespace, Secret
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass
from knarr.proxy.ingress.addresses import Addresses
from knarr.proxy.ingress.dev_names import DevNames, add_dev_names
from knarr.proxy.ingress.gateways import add_gateways
from knarr.proxy.ingress.ingresses import add_ingresses
from knarr.proxy.ingress.plan import Directory, Plan, Planner
from knarr.proxy.ingress.workers import Workers

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

log = logging.getLogger(__name__)

RESTART_S = 0.5
"""The delay before a crashed HTTP server is restarted, in seconds."""
RETRY_S = 30.0
"""The delay, in seconds, before trying again to acquire a port that is in use."""
SYNC_S = 5.0
"""How many seconds to wait for a new watch to sync, so that an unreadable Secret does not block other routes."""

Scope = tuple[type[Any], str, str]
"""The class, the namespace and the field selector of a watch."""


class IngressWatch:
    """Watches Ingresses and Gateways, and keeps the HTTP server's routing table up to date.

    Services are looked up through ``directory``, so call ``wake`` when they change. A node may read only the Secrets
    and Namespaces that it needs, so those watches start and stop on demand. This class implements the
    ``references.Cluster`` protocol.
    """

    def __init__(
        self,
        client: Client,
        directory: Directory,
        addresses: Addresses,
        on_first: Callable[[str], None] = lambda address: None,
        local_ca: str = "",
        dev_names: Callable[[], DevNames] = DevNames,
        on_addresses: Callable[[], None] = lambda: None,
    ) -> None:
        """``on_first`` is called with a backend's address when that backend receives its first connection.

        ``local_ca`` is the directory of the local CA. ``dev_names`` returns the Services that have HTTPS hostnames from
        ``ctl dev``. ``on_addresses`` is called after ``addresses`` is updated, and before the server listens on them.
        """
        self._on_addresses = on_addresses
        self._local_ca = local_ca
        self._dev_names = dev_names
        self._client = client
        self._directory = directory
        self._addresses = addresses
        self._on_first = on_first
        self._ingresses = Informer(client, Ingress)
        self._classes = Informer(client, IngressClass)
        self._gateway_api = CustomInformers(client, names.RESOURCES, self.wake)
        self._has_gateways = asyncio.Event()
        self._watches: dict[Scope, tuple[Informer[Any], asyncio.Future[None]]] = {}
        self._watched: dict[str, dict[str, Any]] = {"secrets": {}, "namespaces": {}}
        self._wake = asyncio.Event()
        self.hostnames: dict[str, str] = {}
        """Maps each route's hostname pattern to the cluster IP that serves it."""

    def wake(self) -> None:
        """Schedule a rebuild of the routing table."""
        self._wake.set()

    def watch_gateways(self) -> None:
        """Start watching the Gateway API's resources. Call this when the first Gateway's Service appears."""
        self._has_gateways.set()

    def list(self, resource: str) -> Iterable[Any]:
        """Return the Gateway API objects of one resource type.

        The result is empty until all types have synced, because one object may restrict another.
        """
        return self._gateway_api.list(resource) if self._gateway_api.has_synced else ()

    def get(self, resource: str, key: str) -> ApiObject | None:
        """Return a cached Service, Secret or Namespace, or None if it is not known."""
        return self._directory.service(key) if resource == "services" else self._watched[resource].get(key)

    async def run(self) -> None:
        """Watch the cluster and run the HTTP server whenever it is needed, until canceled."""
        for informer in (self._ingresses, self._classes):
            informer.add_handler(lambda old, new: self.wake())
        async with TaskGroup() as tasks:
            tasks.create_task(self._ingresses.run(), name="ingresses")
            tasks.create_task(self._follow_gateways(), name="gateways")
            await self._ingresses.synced()
            while not (self._ingresses.list() or self._has_gateways.is_set() or self._dev_names().services):
                await self._wait_for_change()
            tasks.create_task(self._classes.run(), name="ingress classes")
            await self._classes.synced()
            while True:
                if await self._plan(tasks):
                    await self._serve(tasks)
                await self._wait_for_change()

    async def _follow_gateways(self) -> None:
        await self._has_gateways.wait()
        await self._gateway_api.run()

    async def _plan(self, tasks: TaskGroup) -> Plan:
        ingresses = self._ingresses.list()
        classes = {obj.metadata.name: obj for obj in self._classes.list()}
        gateways = resolve_gateways(self)
        served = (ingress for ingress in ingresses if is_served(ingress, classes))
        secrets = {(ingress.metadata.namespace, *secret) for ingress in served for secret in secrets_of(ingress)}
        secrets |= {(*meta.split_key(key), TLS_SECRET) for key in certificate_secrets(gateways)}
        scopes: set[Scope] = {(Secret, space, f"metadata.name={name},type={type_}") for space, name, type_ in secrets}
        if selects_namespaces(gateways):
            scopes.add((Namespace, "", ""))
        await self._update_watches(scopes, tasks)
        planner = Planner(self._directory, lowest_host_port(), self._local_ca)
        add_ingresses(planner, ingresses, classes, self._watched["secrets"])
        add_gateways(planner, self)
        add_dev_names(planner, self._dev_names())
        self.hostnames = planner.hostnames
        return planner.result()

    async def _update_watches(self, scopes: set[Scope], tasks: TaskGroup) -> None:
        """Start and stop the Secret and Namespace watches to match ``scopes``, and cache their objects."""
        for scope in self._watches.keys() - scopes:
            self._watches.pop(scope)[1].cancel()
        started = []
        for cls, namespace, selector in scopes - self._watches.keys():
            informer = Informer(self._client, cls, namespace, field_selector=selector)
            informer.add_handler(lambda old, new: self.wake())
            self._watches[cls, namespace, selector] = informer, tasks.create_task(informer.run(), name=cls.__name__)
            started.append(informer)
        with suppress(TimeoutError):
            async with asyncio.timeout(SYNC_S):
                for informer in started:
                    await informer.synced()
        objects = [obj for informer, _ in self._watches.values() for obj in informer.list()]
        for resource, cls in (("secrets", Secret), ("namespaces", Namespace)):
            self._watched[resource] = {meta.key(obj): obj for obj in objects if isinstance(obj, cls)}

    async def _wait_for_change(self) -> None:
        await self._wake.wait()
        self._wake.clear()

    def _on_unavailable(self, router: str, address: str, cause: str) -> None:
        self._addresses.on_unavailable(router, address, cause)
        self.wake()

    async def _serve(self, tasks: TaskGroup) -> None:
        """Run server processes for as long as there is something to serve."""
        workers = Workers(self._on_first, self.wake, on_unavailable=self._on_unavailable)
        first = workers.all[0]
        first.ending.add_done_callback(lambda _: self.wake())
        try:
            while (plan := await self._plan(tasks)) and not first.ending.done():
                assigned = self._addresses.assign(plan, self._directory.host_addresses)
                self._on_addresses()
                workers.send_plan(assigned)
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if self._addresses.is_complete else RETRY_S):
                        await self._wait_for_change()
        finally:
            self._addresses.assign({}, ())
            code = await workers.leave()
        self._on_addresses()
        if plan:
            log.error("HTTP server died: starting another", extra={"exit_code": code})
            await asyncio.sleep(RESTART_S)
            self.wake()
