"""New NetworkPolicies in a cluster with a node that cannot enforce them."""

import pytest
from support.waiting import until_async

from knarr.concurrency.tasks import background
from knarr.control.api.cluster.nodes import ALLOW_UNENFORCED
from knarr.control.client import Client, errors
from knarr.protos.k8s.core_v1_pb2 import Node
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.proxy.policy import enforcer
from knarr.proxy.policy.packetfilter import PacketFilter


async def test_a_policy_is_refused_until_the_user_accepts_the_obstacle_or_removes_it(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    obstacles = ["a module is missing"]
    monkeypatch.setattr(PacketFilter, "find_obstacle", lambda _: obstacles[-1])
    monkeypatch.setattr(enforcer, "REPORT_INTERVAL_S", 0.01)
    await client.create(Node(metadata={"name": "old"}))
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

    async with background(enforcer.Enforcer(client, []).report("old")):
        await expect("refusal")
        await client.patch(NetworkPolicy, "earlier", {"metadata": {"labels": {"a": "b"}}}, namespace="default")
        await client.patch(Node, "old", {"metadata": {"annotations": {ALLOW_UNENFORCED: "true"}}})
        await expect("warning")
        obstacles.append("")
        await expect("silence")
