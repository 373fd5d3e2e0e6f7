"""New NetworkPolicies in a cluster with a node that cannot enforce them."""

import pytest
from support.waiting import until_async
from unit.control.kubelet.test_node_reporter import FakeRuntime

from knarr.control.api.cluster.nodes import ALLOW_UNENFORCED
from knarr.control.client import Client, errors
from knarr.control.kubelet.node.machine import read_machine
from knarr.control.kubelet.node.nodestatus import Identity, NodeReporter
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy


async def test_a_policy_is_refused_until_the_user_accepts_the_obstacle_or_removes_it(
    client: Client, monkeypatch: pytest.MonkeyPatch, tmp_path
) -> None:
    reporter = NodeReporter(client, FakeRuntime(), Identity("old", "192.0.2.1"), read_machine(tmp_path))
    reporter.find_policy_obstacle = lambda: "a module is missing"
    await client.create(NetworkPolicy(metadata={"name": "earlier", "namespace": "default"}))

    async def expect(outcome: str) -> None:
        async def is_outcome() -> bool:
            warnings: list[str] = []
            monkeypatch.setattr(client, "_warn", warnings.append)
            try:
                await client.create(NetworkPolicy(metadata={"name": "new", "namespace": "default"}), dry_run=True)
            except errors.Forbidden as err:
                assert "a module is missing" in str(err) and f"node old {ALLOW_UNENFORCED}=true" in str(err)
                return outcome == "refusal"
            return outcome == ("warning" if warnings else "silence")

        await until_async(is_outcome, f"a {outcome}")

    await reporter._report()
    await expect("refusal")
    await client.patch(NetworkPolicy, "earlier", {"metadata": {"labels": {"a": "b"}}}, namespace="default")
    await client.patch(Node, "old", {"metadata": {"annotations": {ALLOW_UNENFORCED: "true"}}})
    await expect("warning")
    reporter.find_policy_obstacle = str
    await reporter._report()
    await expect("silence")
