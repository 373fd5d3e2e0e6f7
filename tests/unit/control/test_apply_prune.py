"""Which objects ``ctl apply --prune`` deletes from a real API server."""

import pytest

from knarr.control.commands.apply import LAST_APPLIED
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.verbs.common.prune import Deletion, prune_objects
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Pod, Secret
from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole


async def test_only_applied_objects_of_the_selection_are_pruned(client):
    async def create(kind, name, namespace="default", app="web", annotation=LAST_APPLIED):
        metadata = {"name": name, "namespace": namespace, "labels": {"app": app}, "annotations": {annotation: "{}"}}
        return await client.create(kind(metadata=metadata))

    async def names():
        pages = [await client.list(kind, None, "app") for kind in (ConfigMap, Secret, ClusterRole)]
        return {item.metadata.name for page in pages for item in page.items}

    async def prune(*kinds, has_namespace=True, dry_run="none"):
        before = await names()
        await prune_objects(client, [current], "app=web", kinds, has_namespace, dry_run, "", Deletion())
        return before - await names()

    current = await create(ConfigMap, "current")
    await create(ConfigMap, "removed")
    await create(ConfigMap, "never-applied", annotation="note")
    await create(ConfigMap, "other-app", app="db")
    await create(ConfigMap, "other-namespace", "kube-system")
    await create(Secret, "secret")
    await create(ClusterRole, "role", "")
    roles = "rbac.authorization.k8s.io/v1/ClusterRole"
    assert await prune(dry_run="client") == set()
    assert await prune("core/v1/ConfigMap", roles) == {"removed"}
    assert await prune() == {"secret"}
    assert await prune(roles, has_namespace=False) == {"role"}
    with pytest.raises(CtlError, match="invalid GroupVersionKind"):
        await prune("v1/Secret")


@pytest.mark.parametrize(("flag", "expected_s"), [(-1, 30), (7, 7)])
async def test_a_pod_gets_its_grace_period_and_is_not_awaited(client, flag, expected_s):
    spec = {"nodeName": "n1", "containers": [{"name": "db", "image": "db"}]}
    pod = await client.create(Pod(metadata={"name": "db", "namespace": "default"}, spec=spec))
    await Deletion(grace_period=flag, timeout="1s").delete(client, pod)
    assert (await client.get(Pod, "db", "default")).metadata.deletionGracePeriodSeconds == expected_s
