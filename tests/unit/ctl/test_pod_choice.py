"""The pod that ``ctl exec deployment/NAME`` and similar commands choose."""

from typing import Any

import pytest

from knarr.ctl.client.objects import pods
from knarr.protos.k8s import core_v1_pb2 as core


def pod(name: str, ready_since_s: int = 0, is_terminating: bool = False) -> core.Pod:
    obj = core.Pod(metadata={"name": name}, spec={"nodeName": "node"}, status={"phase": "Running"})
    if ready_since_s:
        obj.status.conditions.add(type="Ready", status="True", lastTransitionTime={"seconds": ready_since_s})
    if is_terminating:
        obj.metadata.deletionTimestamp.seconds = 1000
    return obj


@pytest.mark.parametrize(
    ("candidates", "expected"),
    [
        ([pod("new", 20), pod("old", 10)], "old"),
        ([pod("old", 10, is_terminating=True), pod("new", 20)], "new"),
        ([pod("new"), pod("old", 10, is_terminating=True)], "old"),
    ],
    ids=["ready for longest", "not terminating", "ready although terminating"],
)
async def test_the_best_pod_is_chosen(
    monkeypatch: pytest.MonkeyPatch, candidates: list[core.Pod], expected: str
) -> None:
    class Client:
        async def get(self, message: Any, name: str, namespace: str) -> Any:
            return message()

    async def pods_of(client: Client, obj: Any) -> list[core.Pod]:
        return candidates

    monkeypatch.setattr(pods, "pods_of", pods_of)
    assert (await pods.resolve_pod(Client(), "deployment/web", "default")).metadata.name == expected
