"""Grants the proxies what Ingresses, Gateways and NetworkPolicies need now, and revokes it afterwards.

knarr's API server decides this for each request (``node_authorizer.is_proxy_allowed``). Kubernetes' needs roles: one in
each namespace with the names of its Secrets, and a ClusterRole for pods and namespaces.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from knarr.control.api import meta
from knarr.control.api.gateway import names
from knarr.control.api.gateway.gateways import certificate_secrets, resolve_gateways, selects_namespaces
from knarr.control.api.networking.ingress import is_served, secrets_of
from knarr.control.api.security.component_roles import GROUP, PROXY_ON_DEMAND, PROXY_SUBJECTS, READ, rule
from knarr.control.api.serialization.encode import encode
from knarr.control.client import errors
from knarr.control.client.custom import CustomInformers
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass, NetworkPolicy
from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole, Role, RoleBinding, RoleRef

CLUSTER = "/"
"""The key for the ClusterRole, which also queues the namespaces. Every other key is a namespace."""


class ProxyAccessController(Controller):
    """Reconciles the roles. It is also the ``references.Cluster`` of the Gateways."""

    name = "proxy-access"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._custom = CustomInformers(self.client, names.RESOURCES, lambda: self.queue.add(CLUSTER))
        self._secrets: dict[str, set[str]] = {}
        for kind in (Ingress, IngressClass, NetworkPolicy, ClusterRole, Role, RoleBinding):
            env.informer(kind).add_handler(lambda old, new: self.queue.add(CLUSTER))

    def list(self, resource: str) -> Iterable[Any]:
        """See ``references.Cluster``."""
        return self._custom.list(resource)

    def get(self, resource: str, key: str) -> None:
        """See ``references.Cluster``. Permissions depend on none of these objects."""

    async def run(self) -> None:
        """Reconcile until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._custom.run(), name="gateway informers")
            await super().run()

    async def sync(self, key: str) -> None:
        """Bring the role of a namespace, or the ClusterRole, up to date."""
        if key != CLUSTER:
            await self._sync_namespace(key)
        elif self._custom.has_synced:
            self._secrets = self._needed_secrets()
            existing = (obj.metadata for kind in (Role, RoleBinding) for obj in self.env.informer(kind).list())
            for namespace in {*self._secrets, *(obj.namespace for obj in existing if obj.name == PROXY_ON_DEMAND)}:
                self.queue.add(namespace)
            await self._sync_cluster_role()

    def _needed_secrets(self) -> dict[str, set[str]]:
        """The names of the Secrets that the proxies serve, by namespace."""
        secrets = defaultdict(set)
        for namespace, name in map(meta.split_key, certificate_secrets(resolve_gateways(self))):
            secrets[namespace].add(name)
        classes = {obj.metadata.name: obj for obj in self.env.informer(IngressClass).list()}
        for ingress in self.env.informer(Ingress).list():
            if is_served(ingress, classes):
                secrets[ingress.metadata.namespace].update(name for name, _ in secrets_of(ingress))
        return secrets

    async def _sync_cluster_role(self) -> None:
        role = ClusterRole(metadata={"name": PROXY_ON_DEMAND})
        if self.env.informer(NetworkPolicy).list():
            role.rules.append(rule(READ, "", "namespaces pods"))
        elif selects_namespaces(resolve_gateways(self)):
            role.rules.append(rule(READ, "", "namespaces"))
        await self._write(role, "rules")

    async def _sync_namespace(self, namespace: str) -> None:
        # A rule without resourceNames would allow all Secrets, so the role is deleted instead of emptied.
        if not (secrets := self._secrets.get(namespace)):
            for kind in (RoleBinding, Role):
                if self.env.informer(kind).get(f"{namespace}/{PROXY_ON_DEMAND}"):
                    with suppress(errors.NotFound):
                        await self.client.delete(kind, PROXY_ON_DEMAND, namespace)
            return
        metadata = {"name": PROXY_ON_DEMAND, "namespace": namespace}
        access = rule(READ, "", "secrets")
        access.resourceNames.extend(sorted(secrets))
        await self._write(Role(metadata=metadata, rules=[access]), "rules")
        reference = RoleRef(apiGroup=GROUP, kind="Role", name=PROXY_ON_DEMAND)
        await self._write(RoleBinding(metadata=metadata, subjects=PROXY_SUBJECTS, roleRef=reference), "subjects")

    async def _write(self, desired: Any, field: str) -> None:
        """Create an object, or replace it if ``field`` differs."""
        current = self.env.informer(type(desired)).get(meta.key(desired))
        if current is None:
            await self.client.create(desired)
        elif [*map(encode, getattr(current, field))] != [*map(encode, getattr(desired, field))]:
            await self.client.update(desired)
