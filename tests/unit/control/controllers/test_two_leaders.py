"""Two controllers that both believe to lead: what must be unique is still given once."""

import asyncio
from typing import Any

from control.client import Client
from control.controllers.controller import Environment
from control.controllers.network.load_balancer import ServiceLBController
from control.controllers.nodes.ipam import NodeIPAMController
from protos.k8s import core_v1_pb2 as core
from protos.k8s.networking_v1_pb2 import IPAddress


def balanced(number: int) -> core.Service:
    metadata = {"name": f"s{number}", "namespace": "default"}
    return core.Service(metadata=metadata, spec={"type": "LoadBalancer", "ports": [{"port": 80 + number}]})


async def test_no_address_and_no_range_is_given_twice(client: Client, until: Any) -> None:
    async def services() -> list[core.Service]:
        return [each for each in (await client.list(core.Service, "default")).items if each.spec.type == "LoadBalancer"]

    def given(service: core.Service) -> list[str]:
        return [entry.ip for entry in service.status.loadBalancer.ingress]

    async with asyncio.TaskGroup() as tasks:
        running = []
        for _ in range(2):
            env = Environment(client)
            every = (ServiceLBController(env, "10.98.0.0/29"), NodeIPAMController(env, "10.1.0.0/21"))
            running += [tasks.create_task(each.run()) for each in (env, *every)]
        await asyncio.gather(*(client.create(balanced(number)) for number in range(6)))
        await asyncio.gather(*(client.create(core.Node(metadata={"name": f"n{number}"})) for number in range(8)))

        async def all_served() -> bool:
            return all(given(each) for each in await services())

        await until(all_served)
        addresses = {address for each in await services() for address in given(each)}
        assert addresses == {f"10.98.0.{number}" for number in range(1, 7)}
        claims = [each.metadata.name for each in (await client.list(IPAddress)).items]
        assert addresses <= {*claims}

        async def all_ranged() -> bool:
            return all(node.spec.podCIDR for node in (await client.list(core.Node)).items)

        await until(all_ranged)
        assert len({node.spec.podCIDR for node in (await client.list(core.Node)).items}) == 8

        await client.create(balanced(6))
        await client.delete(core.Service, "s0", namespace="default")

        async def replaced() -> bool:
            return len([each for each in await services() if given(each)]) == 6 and bool(
                given(await client.get(core.Service, "s6", namespace="default"))
            )

        await until(replaced)
        for task in running:
            task.cancel()
