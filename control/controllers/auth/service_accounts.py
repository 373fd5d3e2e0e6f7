"""The service account controller: creates the ``default`` account and the root CA ConfigMap in every namespace.

knarr's API server does this itself. This controller is for clusters with the Kubernetes API server, which leaves it to
the controllers, and only runs with ``--root-ca-file``.
"""

from contextlib import suppress

from knarr.control.api import meta
from knarr.control.api.meta import ApiObject
from knarr.control.client import errors
from knarr.control.client.informer import latest
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core

ACCOUNT = "default"
ROOT_CA = "kube-root-ca.crt"
KEY = "ca.crt"


class AccountController(Controller):
    """Ensures that every namespace has the default ServiceAccount and the root CA ConfigMap."""

    name = "account"

    def __init__(self, env: Environment, ca: str) -> None:
        """Create the controller. ``ca`` is the root CA certificate in PEM format."""
        super().__init__(env)
        self._ca = ca
        self._namespaces = env.informer(core.Namespace)
        self._namespaces.add_handler(self.enqueue_object)
        env.informer(core.ServiceAccount).add_handler(self._on_change)
        env.informer(core.ConfigMap).add_handler(self._on_change)

    def _on_change(self, old: ApiObject | None, new: ApiObject | None) -> None:
        changed = latest(old, new).metadata
        if changed.name in (ACCOUNT, ROOT_CA):
            self.queue.add(changed.namespace)

    async def sync(self, key: str) -> None:
        """Create the objects that are missing in namespace ``key``."""
        namespace = self._namespaces.get(key)
        if namespace is None or meta.is_deleting(namespace):
            return
        config_map = self.env.informer(core.ConfigMap).get(f"{key}/{ROOT_CA}")
        if self.env.informer(core.ServiceAccount).get(f"{key}/{ACCOUNT}") is None:
            with suppress(errors.AlreadyExists):
                await self.create(core.ServiceAccount(metadata={"name": ACCOUNT, "namespace": key}))
        desired = core.ConfigMap(metadata={"name": ROOT_CA, "namespace": key}, data={KEY: self._ca})
        if config_map is None:
            with suppress(errors.AlreadyExists):
                await self.create(desired)
        elif config_map.data != desired.data:
            desired.metadata.CopyFrom(config_map.metadata)
            await self.client.update(desired)
