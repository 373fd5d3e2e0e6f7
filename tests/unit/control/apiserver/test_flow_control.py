"""API Priority and Fairness: flow classification, concurrency limits, and fair queuing."""

import asyncio
from typing import Any

import aiohttp
import pytest
from support.waiting import until_async

from knarr.control.apiserver.identity import AUTHENTICATED, LOCAL, User, account_groups
from knarr.control.apiserver.requests import fair_queuing
from knarr.control.apiserver.requests.default_flows import built_in
from knarr.control.apiserver.requests.fair_queuing import Full, Level
from knarr.control.apiserver.requests.flow_matching import flow_of, matches, sort_by_precedence
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import flowcontrol_v1_pb2 as flowcontrol

SCHEMAS = sort_by_precedence(obj for obj in built_in() if isinstance(obj, flowcontrol.FlowSchema))


@pytest.mark.parametrize(
    ("user", "about", "flow"),
    [
        (LOCAL, Attributes("get", "pods"), "exempt "),
        (User("anna", (AUTHENTICATED,)), Attributes("list", "pods", "", "shop"), "global-default anna"),
        (
            User("system:node:n1", ("system:nodes",)),
            Attributes("update", "nodes/status"),
            "system-node-high system:node:n1",
        ),
        (User("system:node:n1", ("system:nodes",)), Attributes("get", "pods", "", "a"), "system-nodes system:node:n1"),
        (User("system:kube-scheduler"), Attributes("get", "pods", "", "shop"), "kube-scheduler shop"),
        (
            User("system:serviceaccount:shop:robot", account_groups("shop")),
            Attributes("update", "leases", "coordination.k8s.io", "shop"),
            "workload-leader-election system:serviceaccount:shop:robot",
        ),
        (
            User("system:serviceaccount:kube-system:dns", account_groups("kube-system")),
            Attributes("list", "services"),
            "kube-system-service-accounts ",
        ),
    ],
)
def test_requests_are_classified_into_flows(user: User, about: Attributes, flow: str) -> None:
    assert flow_of(next(schema for schema in SCHEMAS if matches(schema, user, about)), user, about) == flow


async def test_a_flooding_flow_does_not_starve_others() -> None:
    level = Level("one", seats=1, queues=64, hand_size=6, length_max=50)
    assert level.enter()
    served: list[str] = []

    async def request(flow: str) -> None:
        await level.wait(flow)
        served.append(flow)
        level.leave()

    async with asyncio.TaskGroup() as tasks:
        for flow in [*["flood"] * 30, "anna", "anna", "ben"]:
            tasks.create_task(request(flow))
        await asyncio.sleep(0)
        assert (level.waiting, level.enter()) == (33, False)
        level.leave()
    assert max(index for index, flow in enumerate(served) if flow != "flood") < 20
    assert (level.executing, level.waiting) == (0, 0)


async def test_a_request_is_rejected_when_it_would_wait_too_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fair_queuing, "WAIT_S", 0.01)
    level = Level("one", seats=1, queues=1, length_max=2)
    assert level.enter()
    waiting = [asyncio.create_task(level.wait("a")) for _ in range(2)]
    await asyncio.sleep(0)
    with pytest.raises(Full, match="queue-full"):
        await level.wait("a")
    assert [str(error) for error in await asyncio.gather(*waiting, return_exceptions=True)] == ["time-out"] * 2
    with pytest.raises(Full, match="concurrency-limit"):
        await Level("reject", seats=0).wait("a")
    level.leave()
    assert level.enter()


async def test_idle_seats_are_lent() -> None:
    busy = Level("busy", seats=1, borrowable=2, queues=1, length_max=9)
    idle = Level("idle", seats=4, lendable=3)
    busy.others = idle.others = (busy, idle)
    assert [busy.enter() for _ in range(4)] == [True, True, True, False]
    assert [idle.enter() for _ in range(5)] == [True, True, True, True, False]  # it gets its own share at once


async def test_a_saturated_priority_level_rejects_requests_while_others_are_served(
    server: Any, client: Client, free_port: int
) -> None:
    """The level ``tiny`` has one seat and no queue, and a watch needs none."""
    limits = {"nominalConcurrencyShares": 0, "limitResponse": {"type": "Reject"}}
    level = flowcontrol.PriorityLevelConfiguration(
        metadata={"name": "tiny"}, spec={"type": "Limited", "limited": limits}
    )
    await client.create(level)
    rule = {
        "subjects": [{"kind": "Group", "group": {"name": "system:masters"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": [""], "resources": ["secrets"], "namespaces": ["*"]}],
    }
    spec = {"priorityLevelConfiguration": {"name": "tiny"}, "matchingPrecedence": 2, "rules": [rule]}
    await client.create(flowcontrol.FlowSchema(metadata={"name": "tiny"}, spec=spec))
    exempt = await client.get(flowcontrol.FlowSchema, "exempt")
    exempt.spec.rules[0].resourceRules[0].apiGroups[:] = ["apps"]
    exempt.metadata.resourceVersion = ""  # the server writes its status at the same time
    await client.update(exempt)

    async def rejection() -> str:
        try:
            await client.list(core.Secret, "default")
        except errors.TooManyRequests as err:
            return str(err)
        return ""

    async def is_dangling() -> bool:
        conditions = (await client.get(flowcontrol.FlowSchema, "tiny")).status.conditions
        return [condition.status for condition in conditions] == ["True"]

    assert "too many requests, please try again later" in await until_async(rejection, "the level to apply")
    assert (await client.list(core.ConfigMap, "default")) is not None
    await client.delete(flowcontrol.PriorityLevelConfiguration, "tiny")
    await until_async(is_dangling, "the FlowSchema to report its missing level")
    assert await rejection() == ""  # the next matching FlowSchema applies


async def test_http_responses_identify_the_flow_schema_and_priority_level(
    store: Any, make_server: Any, free_port: int
) -> None:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    try:
        async with aiohttp.ClientSession() as session, Client(server.address) as client:
            async with session.get(f"http://127.0.0.1:{free_port}/api/v1/namespaces") as response:
                uids = {
                    name: response.headers[f"X-Kubernetes-PF-{name}-UID"] for name in ("FlowSchema", "PriorityLevel")
                }
            schema = await client.get(flowcontrol.FlowSchema, "exempt")
            level = await client.get(flowcontrol.PriorityLevelConfiguration, "exempt")
            assert uids == {"FlowSchema": schema.metadata.uid, "PriorityLevel": level.metadata.uid}
    finally:
        await server.stop()
