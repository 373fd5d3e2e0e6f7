"""The ConfigMap in which ``ctl up`` publishes the local registry, against a real API server."""

from unittest.mock import AsyncMock

import pytest
import yaml
from support.memory_client import MemoryClient

from knarr.control.api.errors import NotFound
from knarr.control.client import Client
from knarr.ctl.local.membership.registry_hosting import publish
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s.core_v1_pb2 import ConfigMap

NAME = "local-registry-hosting"
NAMESPACE = "kube-public"
KEY = "localRegistryHosting.v1"


async def test_the_config_map_follows_the_settings_unless_it_is_the_users_own(client: Client) -> None:
    async def hosting_after(**settings: object) -> dict[str, str]:
        await publish(client, Settings(node_name="node", node_ip="192.0.2.1", **settings))
        return yaml.safe_load((await client.get(ConfigMap, NAME, NAMESPACE)).data[KEY])

    assert await hosting_after() == {"host": "127.0.0.1:10262", "hostFromContainerRuntime": "127.0.0.1:10262"}
    assert (await hosting_after(port_offset=100))["host"] == "127.0.0.1:10362"
    with pytest.raises(NotFound):
        await hosting_after(pushes="nobody")
    await client.create(ConfigMap(metadata={"name": NAME, "namespace": NAMESPACE}, data={KEY: "host: mine:1"}))
    assert await hosting_after() == await hosting_after(pushes="nobody") == {"host": "mine:1"}


async def test_nothing_is_written_if_there_is_nothing_new_to_advertise() -> None:
    server = MemoryClient()
    server.update = AsyncMock()
    await publish(server, Settings("node", "192.0.2.1", pushes="nobody"))
    assert not server.objects
    for _ in range(2):
        await publish(server, Settings("node", "192.0.2.1"))
    server.update.assert_not_called()


async def test_a_config_map_that_the_user_has_just_replaced_is_not_deleted() -> None:
    metadata = {"name": NAME, "namespace": NAMESPACE}
    server = MemoryClient(ConfigMap(metadata={**metadata, "uid": "new"}))
    old = ConfigMap(metadata={**metadata, "uid": "old", "labels": {"app.kubernetes.io/managed-by": "knarr"}})
    server.get = AsyncMock(return_value=old)
    await publish(server, Settings("node", "192.0.2.1", pushes="nobody"))
    assert not server.deleted
