"""Addresses and pod CIDRs stay unique even when two controllers both act as leader."""

import asyncio

from support.waiting import until_async

from knarr.control.client import Client, errors
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.network.load_balancer import ServiceLBController
from knarr.control.controllers.nodes.ipam import NodeIPAMController
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import IPAddress


def load_balancer(number: int) -> core.Service:
    metadata = {"name": f"s{number}", "namespace": "default"}
    return core.Service(metadata=metadata, spec={"type": "LoadBalancer", "ports": [{"port": 80 + number}]})


async def test_no_address_or_range_is_allocated_twice(client: Client) -> None:
    async def services() -> list[core.Service]:
        return [item for item in (await client.list(core.Service, "default")).items if item.spec.type == "LoadBalancer"]

    def ingress_ips(service: core.Service) -> list[str]:
        return [entry.ip for entry in service.status.loadBalancer.ingress]

    async with asyncio.TaskGroup() as tasks:
        running = []
        for _ in range(2):
            env = Environment(client)
            instances = (ServiceLBController(env, "10.98.0.0/29"), NodeIPAMController(env, "10.1.0.0/21"))
            running += [tasks.create_task(component.run()) for component in (env, *instances)]
        await asyncio.gather(*(client.create(load_balancer(number)) for number in range(6)))
        await asyncio.gather(*(client.create(core.Node(metadata={"name": f"n{number}"})) for number in range(8)))

        async def all_have_address() -> bool:
            return all(ingress_ips(item) for item in await services())

        await until_async(all_have_address, retry_on=errors.NotFound)
        addresses = {address for item in await services() for address in ingress_ips(item)}
        assert addresses == {f"10.98.0.{number}" for number in range(1, 7)}
        claims = [item.metadata.name for item in (await client.list(IPAddress)).items]
        assert addresses <= {*claims}

        async def all_have_range() -> bool:
            return all(node.spec.podCIDR for node in (await client.list(core.Node)).items)

        await until_async(all_have_range, retry_on=errors.NotFound)
        assert len({node.spec.podCIDR for node in (await client.list(core.Node)).items}) == 8

        await client.create(load_balancer(6))
        await client.delete(core.Service, "s0", namespace="default")

        async def replaced() -> bool:
            return len([item for item in await services() if ingress_ips(item)]) == 6 and bool(
                ingress_ips(await client.get(core.Service, "s6", namespace="default"))
            )

        await until_async(replaced, retry_on=errors.NotFound)
        for task in running:
            task.cancel()
