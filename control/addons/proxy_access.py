"""Give the proxies read access to the objects that the current Ingresses, Gateways and NetworkPolicies depend on.

knarr's API server decides this for each request, in ``node_authorizer.is_proxy_allowed``. The upstream API server needs
RBAC objects instead. This controller therefore maintains a Role for the Secrets in each namespace, and a ClusterRole
for pods and namespaces. It revokes access that is no longer needed.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import meta
from knarr.control.api.gateway import names
from knarr.control.api.gateway.gateways import Gateway, certificate_secrets, resolve_gateways, selects_namespaces
from knarr.control.api.networking.ingress import is_served, secrets_of
from knarr.control.api.security.component_roles import GROUP, PROXY_ON_DEMAND, PROXY_SUBJECTS, READ, rule
from knarr.control.api.serialization.encode import encode
from knarr.control.client import errors
from knarr.control.client.custom import CustomInformers
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass, NetworkPolicy
from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole, Role, RoleBinding, RoleRef

CLUSTER = "/"
"""The work queue key that triggers a cluster-wide sync. All other keys are namespace names."""


def needed_secrets(
    ingresses: Iterable[Ingress], classes: Iterable[IngressClass], gateways: Iterable[Gateway]
) -> dict[str, set[str]]:
    """Return the names of the Secrets that the proxies need for Ingresses and Gateways, grouped by namespace."""
    secrets = defaultdict(set)
    for namespace, name in map(meta.split_key, certificate_secrets(gateways)):
        secrets[namespace].add(name)
    classes_by_name = {obj.metadata.name: obj for obj in classes}
    for ingress in ingresses:
        if is_served(ingress, classes_by_name):
            secrets[ingress.metadata.namespace].update(name for name, _ in secrets_of(ingress))
    return secrets


def secret_grant(namespace: str, secrets: Collection[str]) -> tuple[Role, RoleBinding] | None:
    """Return a Role and a RoleBinding that let the proxies read the given Secrets.

    Return None if ``secrets`` is empty, because a rule without resourceNames would allow access to every Secret.
    """
    if not secrets:
        return None
    metadata = {"name": PROXY_ON_DEMAND, "namespace": namespace}
    access = rule(READ, "", "secrets")
    access.resourceNames.extend(sorted(secrets))
    reference = RoleRef(apiGroup=GROUP, kind="Role", name=PROXY_ON_DEMAND)
    binding = RoleBinding(metadata=metadata, subjects=PROXY_SUBJECTS, roleRef=reference)
    return Role(metadata=metadata, rules=[access]), binding


def cluster_role(policies: Collection[NetworkPolicy], gateways: Iterable[Gateway]) -> ClusterRole:
    """The role that lets the proxies read the objects that NetworkPolicies and Gateways select by label."""
    role = ClusterRole(metadata={"name": PROXY_ON_DEMAND})
    if policies:
        role.rules.append(rule(READ, "", "namespaces pods"))
    elif selects_namespaces(gateways):
        role.rules.append(rule(READ, "", "namespaces"))
    return role


class ProxyAccessController(Controller):
    """Reconciles the proxies' RBAC roles.

    It also implements the ``references.Cluster`` protocol to resolve Gateways.
    """

    name = "proxy-access"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._custom = CustomInformers(self.client, names.RESOURCES, lambda: self.queue.add(CLUSTER))
        self._secrets: dict[str, set[str]] = {}
        for kind in (Ingress, IngressClass, NetworkPolicy, ClusterRole, Role, RoleBinding):
            env.informer(kind).add_handler(lambda old, new: self.queue.add(CLUSTER))

    def list(self, resource: str) -> Iterable[Any]:
        """Return the cached objects of a Gateway API resource."""
        return self._custom.list(resource)

    def get(self, resource: str, key: str) -> None:
        """Always return None, because the proxies' permissions do not depend on individually fetched objects."""

    async def run(self) -> None:
        """Reconcile until canceled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self._custom.run(), name="gateway informers")
            await super().run()

    async def sync(self, key: str) -> None:
        """Bring the role of a namespace, or the ClusterRole, up to date."""
        if key != CLUSTER:
            await self._sync_namespace(key)
        elif self._custom.has_synced:
            await self._sync_cluster()

    async def _sync_cluster(self) -> None:
        informer = self.env.informer
        gateways = resolve_gateways(self)
        self._secrets = needed_secrets(informer(Ingress).list(), informer(IngressClass).list(), gateways)
        existing = (obj.metadata for kind in (Role, RoleBinding) for obj in informer(kind).list())
        for namespace in {*self._secrets, *(obj.namespace for obj in existing if obj.name == PROXY_ON_DEMAND)}:
            self.queue.add(namespace)
        await self._write(cluster_role(informer(NetworkPolicy).list(), gateways), "rules")

    async def _sync_namespace(self, namespace: str) -> None:
        grant = secret_grant(namespace, self._secrets.get(namespace, ()))
        if grant is None:
            await self._revoke(namespace)
            return
        role, binding = grant
        await self._write(role, "rules")
        await self._write(binding, "subjects")

    async def _revoke(self, namespace: str) -> None:
        for kind in (RoleBinding, Role):
            if self.env.informer(kind).get(f"{namespace}/{PROXY_ON_DEMAND}"):
                with suppress(errors.NotFound):
                    await self.client.delete(kind, PROXY_ON_DEMAND, namespace)

    async def _write(self, desired: Any, field: str) -> None:
        """Create an object, or replace it if ``field`` differs."""
        current = self.env.informer(type(desired)).get(meta.key(desired))
        if current is None:
            await self.client.create(desired)
        elif [*map(encode, getattr(current, field))] != [*map(encode, getattr(desired, field))]:
            await self.client.update(desired)
