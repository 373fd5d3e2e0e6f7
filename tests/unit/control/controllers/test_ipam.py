"""Node IPAM: every node gets its own pod CIDR."""

import asyncio
from ipaddress import IPv4Network

from support.waiting import until_async

from knarr.control.client import Client, errors
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.nodes.ipam import NodeIPAMController, free_range, natural_sort_key
from knarr.protos.k8s import core_v1_pb2 as core


def test_the_next_range_is_allocated_before_freed_ones_are_reused() -> None:
    cluster = IPv4Network("10.1.0.0/22")
    assert free_range(cluster, []) == "10.1.0.0/24"
    assert free_range(cluster, ["10.1.0.0/24", "10.1.2.0/25"]) == "10.1.3.0/24"
    assert free_range(cluster, ["10.1.0.0/24", "10.1.3.0/24", "10.2.0.0/24"]) == "10.1.1.0/24"
    assert free_range(cluster, ["10.1.0.0/23", "10.1.2.0/23"]) is None
    assert free_range(IPv4Network("10.1.0.0/26"), []) == "10.1.0.0/26"


def test_node_names_sort_naturally() -> None:
    assert sorted(["n-10", "n-2", "n"], key=natural_sort_key) == ["n", "n-2", "n-10"]


async def test_no_two_nodes_get_the_same_range(client: Client) -> None:
    await client.create(core.Node(metadata={"name": "old"}, spec={"podCIDR": "10.1.1.0/24"}))
    env = Environment(client)
    controller = NodeIPAMController(env, "10.1.0.0/22")
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(env.run()), tasks.create_task(controller.run())]
        await asyncio.gather(*(client.create(core.Node(metadata={"name": f"n{number}"})) for number in range(3)))

        async def all_allocated() -> bool:
            return len([node for node in (await client.list(core.Node)).items if node.spec.podCIDR]) == 4

        await until_async(all_allocated, retry_on=errors.NotFound)
        cidrs = {node.spec.podCIDR for node in (await client.list(core.Node)).items}
        assert cidrs == {f"10.1.{number}.0/24" for number in range(4)}
        await client.create(core.Node(metadata={"name": "late"}))
        await client.delete(core.Node, "old")

        async def replaced() -> bool:
            return (await client.get(core.Node, "late")).spec.podCIDR == "10.1.1.0/24"

        await until_async(replaced, retry_on=errors.NotFound)
        for task in running:
            task.cancel()


async def test_the_range_of_a_deleted_node_is_reused_when_no_other_is_left(client: Client) -> None:
    env = Environment(client)
    controller = NodeIPAMController(env, "10.1.0.0/22")

    async def has_range() -> bool:
        return bool((await client.get(core.Node, "replaced")).spec.podCIDR)

    allocated = []
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(env.run()), tasks.create_task(controller.run())]
        for _ in range(6):
            await client.create(core.Node(metadata={"name": "replaced"}))
            await until_async(has_range, retry_on=errors.NotFound)
            allocated.append((await client.get(core.Node, "replaced")).spec.podCIDR)
            await client.delete(core.Node, "replaced")
        for task in running:
            task.cancel()
    assert allocated == [f"10.1.{number}.0/24" for number in (0, 1, 2, 3, 0, 1)]
