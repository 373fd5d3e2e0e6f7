"""Which objects ``ctl apply --prune`` deletes from a real API server."""

import math
from unittest.mock import AsyncMock

import pytest
from support.memory_client import MemoryClient

from knarr.control.commands.apply import LAST_APPLIED
from knarr.ctl.kubectl.common import prune as pruning
from knarr.ctl.kubectl.common.prune import Deletion, prune_objects
from knarr.ctl.lib.errors import CtlError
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


@pytest.mark.parametrize(
    ("flags", "is_replaced", "limits"),
    [({}, False, []), ({}, True, [False]), ({"wait": True, "timeout": "5s"}, False, [True])],
)
async def test_a_deletion_is_awaited_only_on_request_or_before_a_replacement(monkeypatch, flags, is_replaced, limits):
    monkeypatch.setattr(pruning, "wait_until_gone", wait := AsyncMock())
    server = MemoryClient(old := ConfigMap(metadata={"name": "old"}))
    await pruning.Deletion(grace_period=0, **flags).delete(server, old, is_replaced)
    assert server.deleted["old"]["grace_s"] == 0
    assert [math.isfinite(call.args[-1]) for call in wait.mock_calls] == limits


@pytest.mark.parametrize(("output", "printed"), [("", "configmap/old pruned\n"), ("json", "")])
async def test_a_pruned_object_is_named_unless_the_output_is_for_a_program(monkeypatch, capsys, output, printed):
    old = ConfigMap(metadata={"name": "old", "annotations": {pruning.LAST_APPLIED: "{}"}})
    applied = [ConfigMap(metadata={"namespace": "a", "uid": "new"})]
    monkeypatch.setattr(pruning, "list_all", AsyncMock(return_value=[old]))
    await pruning.prune_objects(
        MemoryClient(old), applied, "", ["core/v1/ConfigMap"], True, "none", output, pruning.Deletion()
    )
    assert capsys.readouterr().out == printed
