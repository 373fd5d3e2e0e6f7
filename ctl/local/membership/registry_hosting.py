"""Publishes the address of the local registry, so that tools such as Tilt push their images there.

Source: KEP-1755, "Standard for communicating a local registry".
"""

from contextlib import suppress
from typing import TYPE_CHECKING

from knarr.control.api.errors import Conflict, NotFound
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s.core_v1_pb2 import ConfigMap

if TYPE_CHECKING:
    from knarr.control.client import Client

NAME = "local-registry-hosting"
NAMESPACE = "kube-public"
KEY = "localRegistryHosting.v1"
MANAGED_BY = "app.kubernetes.io/managed-by"
MANAGER = "knarr"


async def publish(client: Client, settings: Settings) -> None:
    """Publish the ``local-registry-hosting`` ConfigMap, or delete it if pushes are disabled. Raises ApiError.

    A ConfigMap that knarr did not create is left unchanged.
    """
    # There is no hostFromClusterNetwork, because the registry listens only on loopback.
    # Its borrowed port is not announced, because that may lead to another registry.
    address = settings.address("registry")
    text = f'host: "{address}"\nhostFromContainerRuntime: "{address}"\n'
    accepts_pushes = settings.pushes != "nobody"
    try:
        current = await client.get(ConfigMap, NAME, NAMESPACE)
    except NotFound:
        if accepts_pushes:
            metadata = {"name": NAME, "namespace": NAMESPACE, "labels": {MANAGED_BY: MANAGER}}
            await client.create(ConfigMap(metadata=metadata, data={KEY: text}))
        return
    if current.metadata.labels.get(MANAGED_BY) != MANAGER:
        return
    if not accepts_pushes:
        with suppress(NotFound, Conflict):  # the user has deleted or replaced it meanwhile
            await client.delete(ConfigMap, NAME, NAMESPACE, uid=current.metadata.uid)
    elif current.data.get(KEY) != text:
        current.data[KEY] = text
        await client.update(current)
