"""The gateway controller: provides the GatewayClass, creates a Service for each Gateway, and writes the status.

The proxies serve the traffic. The controller does nothing until the CRDs are installed.
"""

import asyncio
from collections.abc import Coroutine, Iterable, Sequence
from typing import Any

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import meta
from knarr.control.api.formats import times
from knarr.control.api.gateway import names, status
from knarr.control.api.gateway.gateways import Gateway, resolve_classes, resolve_gateways
from knarr.control.api.gateway.routes import Route, attach_routes
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.custom_objects import content_of, set_content
from knarr.control.api.serialization.encode import encode
from knarr.control.client import Informer, errors
from knarr.control.client.custom import CustomInformers
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.core_v1_pb2 import Namespace, Secret, Service

KEY = "gateways"
"""The single work queue key. All Gateway API objects are reconciled together, because they affect each other."""


def desired_service(gateway: Gateway) -> dict[str, Any]:
    """Build the manifest of a Gateway's Service. It has no selector, because each node's proxy handles the traffic."""
    namespace, name = meta.split_key(gateway.service_key)
    infrastructure = gateway.spec.get("infrastructure", {})
    labels = {
        **infrastructure.get("labels", {}),
        names.NAME_LABEL: gateway.obj.metadata.name[: names.LABEL_MAX].rstrip("-."),
        names.MANAGER_LABEL: names.MANAGER,
    }
    protocols = {listener.port: listener.protocol.lower() for listener in gateway.listeners if not listener.rejected}
    ports = [{"name": f"{protocol}-{port}", "port": port, "protocol": "TCP"} for port, protocol in protocols.items()]
    spec: dict[str, Any] = {"type": "LoadBalancer", "ports": ports}
    if len(gateway.requested_addresses) == 1:
        spec["loadBalancerIP"] = gateway.requested_addresses[0]
    metadata = {
        "name": name,
        "namespace": namespace,
        "labels": labels,
        "annotations": infrastructure.get("annotations", {}),
        "ownerReferences": [encode(meta.owner_reference(gateway.obj))],
    }
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}


class GatewayController(Controller):
    """Reconciles all Gateway API objects together. It also implements the ``references.Cluster`` lookup interface."""

    name = "gateway"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._definitions = env.informer(CustomResourceDefinition)
        self._services = env.informer(Service)
        self._built_in: dict[str, Informer[Any]] = {
            "services": self._services,
            "secrets": env.informer(Secret),
            "namespaces": env.informer(Namespace),
        }
        self._custom = CustomInformers(self.client, names.RESOURCES, lambda: self.queue.add(KEY))
        self._applied: dict[str, tuple[dict[str, Any], str]] = {}
        """The last manifest that was applied to each Service, and the resulting resource version."""

    def list(self, resource: str) -> Iterable[Any]:
        """Return the cached objects of a Gateway API resource."""
        return self._custom.list(resource)

    def get(self, resource: str, key: str) -> Any | None:
        """Return a cached Service, Secret or Namespace, or None."""
        return self._built_in[resource].get(key)

    async def run(self) -> None:
        """Wait for the CRDs, then reconcile until canceled."""
        installed = asyncio.Event()
        self._definitions.add_handler(lambda old, new: installed.set() if self._is_installed() else None)
        await installed.wait()
        for informer in self._built_in.values():
            informer.add_handler(lambda old, new: self.queue.add(KEY))
        async with TaskGroup() as tasks:
            tasks.create_task(self._custom.run(), name="gateway informers")
            await super().run()

    def _is_installed(self) -> bool:
        definition = self._definitions.get(names.CLASSES)
        return definition is not None and not meta.is_deleting(definition)

    async def sync(self, key: str) -> None:
        """Write whatever differs from the desired state. A write that fails does not hold up the others."""
        if not self._custom.has_synced:
            return
        now = times.format_seconds(int(self.env.now()))
        gateways = resolve_gateways(self)
        routes = attach_routes(self, gateways)
        failures: list[errors.ApiError] = []

        async def attempt(write: Coroutine[Any, Any, None]) -> None:
            try:
                await write
            except errors.NotFound:
                pass  # the watch will report the deletion
            except errors.ApiError as err:
                failures.append(err)

        await attempt(self._provide_class())
        for obj, rejected in resolve_classes(self):
            await attempt(self._write_status(obj, status.class_status(obj, rejected, now)))
        for gateway in gateways:
            await attempt(self._sync_gateway(gateway, routes, now))
        for route in routes:
            await attempt(self._write_status(route.obj, status.route_status(route, now)))
        await attempt(self._delete_unused_services(gateways))
        if failures:
            raise next((err for err in failures if not errors.is_in_vain(err)), failures[0])

    async def _provide_class(self) -> None:
        message = self._custom.message(names.CLASSES)
        if message is None or not self._is_installed():
            return
        if all(obj.metadata.name != names.CLASS for obj in self.list(names.CLASSES)):
            obj = message(metadata={"name": names.CLASS})
            set_content(obj, {"spec": {"controllerName": names.CONTROLLER}})
            await self.create(obj)

    async def _sync_gateway(self, gateway: Gateway, routes: Sequence[Route], now: str) -> None:
        service = self._services.get(gateway.service_key)
        rejection = None
        no_service = ""
        if service is not None and not meta.is_controlled_by(service, gateway.obj):
            service = None
            no_service = "it exists and does not belong to this Gateway"
        elif not gateway.rejected:
            try:
                service = await self._apply_service(gateway, service)
            except (errors.Invalid, errors.Forbidden) as err:  # such as an exhausted quota
                rejection = err
                no_service = err.message
        entries = service.status.loadBalancer.ingress if service is not None and not gateway.rejected else ()
        addresses = [entry.ip for entry in entries if entry.ip]
        await self._write_status(gateway.obj, status.gateway_status(gateway, routes, addresses, no_service, now))
        if rejection is not None:
            raise rejection

    async def _apply_service(self, gateway: Gateway, service: Service | None) -> Service:
        manifest = desired_service(gateway)
        key = gateway.service_key
        if service is None or self._applied.get(key) != (manifest, service.metadata.resourceVersion):
            namespace, name = meta.split_key(key)
            service = await self.client.patch(
                Service, name, manifest, namespace, patch_type="apply", field_manager=names.MANAGER, force=True
            )
            self._applied[key] = manifest, service.metadata.resourceVersion
        return service

    async def _delete_unused_services(self, gateways: Sequence[Gateway]) -> None:
        """Delete the Services of Gateways that have moved to another class or no longer exist.

        The garbage collector would miss these Services if the Gateway CRD was removed. A rejected Gateway keeps its
        Service and address.
        """
        keys = {gateway.service_key for gateway in gateways}
        self._applied = {key: applied for key, applied in self._applied.items() if key in keys}
        owners = {gateway.obj.metadata.uid for gateway in gateways}
        owners |= {obj.metadata.uid for obj in self.list(names.GATEWAYS) if meta.is_deleting(obj)}  # may orphan it
        for service in filter(names.is_gateway_service, self._services.list()):
            owner = meta.controller_of(service)
            metadata = service.metadata
            if (
                owner is not None
                and owner.kind == "Gateway"
                and owner.uid not in owners
                and not meta.is_deleting(service)
            ):
                version = metadata.resourceVersion
                await self.client.delete(Service, metadata.name, metadata.namespace, resource_version=version)

    async def _write_status(self, obj: ApiObject, desired: dict[str, Any]) -> None:
        if desired != status.status_of(obj):
            updated = meta.copy_of(obj)
            set_content(updated, {**content_of(obj), "status": desired})
            await self.client.update_status(updated)
