"""Several apiservers on one store: nothing that must be unique is given twice, and nothing is lost."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest

from control.api import errors
from control.api.codec import to_envelope
from control.api.kinds import by_name
from control.apiserver.background import endpoint_reconciler
from control.apiserver.background.service_cidrs import repair
from control.apiserver.main import Options, apiserver
from control.apiserver.objects import allocation
from control.apiserver.objects.reader import select
from control.apiserver.objects.registry import Registry
from control.apiserver.objects.service_allocator import claims_of
from control.apiserver.store.storage import Storage, key_of
from protos.k8s import core_v1_pb2 as core
from protos.k8s.networking_v1_pb2 import IPAddress, ServiceCIDR
from raftstore.client import Client as Etcd

SERVICES, PODS, NODES = by_name("services"), by_name("pods"), by_name("nodes")
ADDRESSES, EVENTS, RANGES = by_name("ipaddresses"), by_name("events"), by_name("servicecidrs")


@pytest.fixture
async def servers(store: Any) -> AsyncIterator[list[Registry]]:
    """Three, with few addresses for services."""
    options = Options((store.url,), "127.0.0.1:7443", service_cidr="10.96.0.0/27")
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(apiserver(options)) for _ in range(3)]


def service(name: str, **spec: Any) -> core.Service:
    spec = {"type": "NodePort", "ports": [{"port": 80}], **spec}
    return core.Service(metadata={"name": name, "namespace": "default"}, spec=spec)


def pod(name: str) -> core.Pod:
    spec = {"containers": [{"name": "c", "image": "i"}]}
    return core.Pod(metadata={"name": name, "namespace": "default"}, spec=spec)


async def listed(server: Registry, kind: Any) -> list[Any]:
    return (await server.list(select(kind, "", "", ""))).items


async def check_addresses(server: Registry) -> None:
    """No address or port has two services, and the IPAddresses are exactly the addresses in use."""
    services = await listed(server, SERVICES)
    ips = Counter(ip for each in services for ip in each.spec.clusterIPs if ip != "None")
    ports = Counter((port.protocol, port.nodePort) for each in services for port in each.spec.ports if port.nodePort)
    assert set(ips.values()) == {1} and set(ports.values()) <= {1}
    assert {each.metadata.name for each in await listed(server, ADDRESSES)} == set(ips)


@pytest.mark.parametrize("seed", range(3))
async def test_services_never_share_an_address_or_a_port(servers: list[Registry], seed: int) -> None:
    wanted = random.Random(seed)

    async def work(number: int) -> Counter[str]:
        done: Counter[str] = Counter()
        for _ in range(12):
            server, name = wanted.choice(servers), f"s{wanted.randrange(8)}"
            port, ip = 30000 + wanted.randrange(4), f"10.96.0.{wanted.randrange(20, 24)}"
            asked = wanted.choice([{}, {"clusterIP": ip}, {"ports": [{"port": 80, "nodePort": port}]}])
            action = wanted.choice(["create", "create", "external", "delete"])
            try:
                if action == "create":
                    await server.create(service(name, **asked))
                elif action == "delete":
                    await server.delete(SERVICES, "default", name)
                else:
                    external = {"type": "ExternalName", "externalName": "example.com", "clusterIP": None}
                    await server.patch(SERVICES, "default", name, "merge", {"spec": external})
                done[action] += 1
            except (errors.AlreadyExists, errors.NotFound, errors.Invalid) as err:
                done[type(err).__name__] += 1
        return done

    done = sum(await asyncio.gather(*(work(number) for number in range(6))), Counter())
    assert done["create"] > 3 and done["delete"] > 1, done
    for server in servers:
        await check_addresses(server)


async def test_a_port_that_many_ask_for_is_given_once(servers: list[Registry]) -> None:
    for port in range(30100, 30105):
        wanted = {"ports": [{"port": 80, "nodePort": port}]}
        asked = (server.create(service(f"s{port}-{n}", **wanted)) for n, server in enumerate(servers))
        results = await asyncio.gather(*asked, return_exceptions=True)
        refused = [each for each in results if isinstance(each, errors.Invalid)]
        assert len(refused) == 2 and "port is already allocated" in str(refused[0]), results


async def test_every_address_of_a_range_is_given_once(servers: list[Registry]) -> None:
    results = await asyncio.gather(
        *(servers[n % 3].create(service(f"s{n}")) for n in range(32)), return_exceptions=True
    )
    refused = [each for each in results if isinstance(each, Exception)]
    assert len(refused) == 4 and all("is full" in str(each) for each in refused)  # 30, less those of the API and DNS
    await check_addresses(servers[0])
    await servers[1].create(ServiceCIDR(metadata={"name": "more"}, spec={"cidrs": ["10.97.0.0/28"]}))
    added = await servers[2].create(service("added"))
    assert added.spec.clusterIP.startswith("10.97.0.")
    await servers[0].delete(RANGES, "", "more")
    with pytest.raises(errors.InternalError, match="is full"):
        await servers[1].create(service("late"))

    async def waits() -> None:
        while True:
            (more,) = [each for each in await listed(servers[0], RANGES) if each.metadata.name == "more"]
            if any(
                each.reason == "Terminating" and added.spec.clusterIP in each.message for each in more.status.conditions
            ):
                return
            await asyncio.sleep(0.05)

    await asyncio.wait_for(waits(), 10)
    await servers[1].delete(SERVICES, "default", "added")

    async def gone() -> None:
        while len(await listed(servers[0], RANGES)) > 1:  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    await asyncio.wait_for(gone(), 10)


async def test_the_last_piece_of_a_quota_is_given_once(servers: list[Registry]) -> None:
    quota = core.ResourceQuota(metadata={"name": "few", "namespace": "default"})
    quota.spec.hard["pods"].string = "1"
    await servers[0].create(quota)
    results = await asyncio.gather(*(servers[n % 3].create(pod(f"p{n}")) for n in range(12)), return_exceptions=True)
    assert sum(isinstance(each, core.Pod) for each in results) == 1
    assert all(isinstance(each, core.Pod | errors.Forbidden) for each in results)


async def test_nothing_is_created_in_a_namespace_that_ends(servers: list[Registry]) -> None:
    for number in range(5):
        name = f"n{number}"
        await servers[0].create(core.Namespace(metadata={"name": name}))
        later = [servers[n % 3].create(core.ConfigMap(metadata={"name": f"c{n}", "namespace": name})) for n in range(9)]
        results = await asyncio.gather(
            *later, servers[1].delete(by_name("namespaces"), "", name), return_exceptions=True
        )
        assert all(isinstance(each, core.ConfigMap | errors.Forbidden | errors.NotFound | tuple) for each in results), (
            results
        )

    async with asyncio.timeout(20):
        names = by_name("namespaces")
        while any(each.metadata.name.startswith("n") for each in await listed(servers[2], names)):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    assert [each for each in await listed(servers[0], by_name("configmaps")) if each.metadata.name[0] == "c"] == []


async def test_nodes_get_ranges_that_do_not_overlap(servers: list[Registry]) -> None:
    for name in ("a", "b", "c"):
        await servers[0].create(core.Node(metadata={"name": name}))
    given = {"spec": {"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24"]}}
    tried = (server.patch(NODES, "", name, "merge", given) for server, name in zip(servers, "abc", strict=True))
    done = await asyncio.gather(*tried, return_exceptions=True)
    refused = [each for each in done if isinstance(each, errors.Conflict)]
    assert len(refused) == 2 and "overlaps with the pod addresses of node" in refused[0].message


async def test_a_new_node_may_not_come_with_the_range_of_another(servers: list[Registry]) -> None:
    def node(name: str, cidr: str) -> core.Node:
        return core.Node(metadata={"name": name}, spec={"podCIDR": cidr})

    await servers[0].create(node("a", "10.244.1.0/24"))
    with pytest.raises(errors.Conflict, match=r"10\.244\.0\.0/16 overlaps with the pod addresses of node a"):
        await servers[1].create(node("b", "10.244.0.0/16"))
    with pytest.raises(errors.AlreadyExists):  # so its kubelet knows that it is registered
        await servers[1].create(node("a", "10.244.1.0/24"))
    await servers[2].create(node("b", "10.244.2.0/24"))


async def test_objects_that_earlier_releases_stored_are_repaired(servers: list[Registry], store: Any) -> None:
    """They wrote no IPAddress in the transaction of a service, and two of them could give one address twice."""
    async with Etcd([store.url]) as etcd:
        storage = Storage(etcd)
        for name in ("old", "twin"):
            created = await servers[0].create(service(name, type="ClusterIP", clusterIP="None"))
            created.spec.clusterIP, created.spec.clusterIPs[:] = "10.96.0.9", ["10.96.0.9"]
            created.spec.type, created.spec.ports[0].nodePort = "NodePort", 30009
            key = key_of(SERVICES, "default", name)
            await storage.replace(SERVICES, key, created, int(created.metadata.resourceVersion))
        left = {"labels": {"ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"}, "name": "10.96.0.8"}
        parent = {"resource": "services", "namespace": "default", "name": "gone"}
        await servers[0].create(IPAddress(metadata=left, spec={"parentRef": parent}))
    await servers[1].feed.reach(await servers[1].revision(), 5)
    await repair(servers[1])
    names = {each.metadata.name for each in await listed(servers[0], ADDRESSES)}
    assert "10.96.0.9" in names and "10.96.0.8" not in names
    events = {each.reason: each for each in await listed(servers[0], EVENTS)}
    assert events.keys() == {"ClusterIPAlreadyAllocated", "PortAlreadyAllocated"}
    assert "is also allocated to service default/old" in events["PortAlreadyAllocated"].message
    assert events["PortAlreadyAllocated"].involvedObject.name == "twin"


async def test_the_service_kubernetes_has_every_living_server(store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint_reconciler, "TTL_S", 1)
    monkeypatch.setattr(endpoint_reconciler, "ROUND_S", 0.1)

    async def shown(server: Registry, *wanted: str) -> None:
        async with asyncio.timeout(15):
            while True:
                endpoints = await server.get(by_name("endpoints"), "default", "kubernetes")
                slices = await server.list(select(by_name("endpointslices"), "default", "", ""))
                both = (
                    {f"{a.ip}:{subset.ports[0].port}" for subset in endpoints.subsets for a in subset.addresses},
                    {f"{e.addresses[0]}:{each.ports[0].port}" for each in slices.items for e in each.endpoints},
                )
                if both == ({*wanted}, {*wanted}):
                    return
                await asyncio.sleep(0.05)

    def options(address: str) -> Options:
        return Options((store.url,), "127.0.0.1:1", rest_listen=address)

    async with apiserver(options("192.0.2.1:6443")) as first:
        async with apiserver(options("192.0.2.2:6443")), apiserver(options("192.0.2.3:7443")):
            await shown(first, "192.0.2.1:6443", "192.0.2.2:6443", "192.0.2.3:7443")
            async with Etcd([store.url]) as etcd:  # one more, which dies without a word
                lease = (await etcd.lease_grant(1)).ID
                dead = core.Endpoints(subsets=[{"addresses": [{"ip": "192.0.2.4"}], "ports": [{"port": 6443}]}])
                await etcd.put(endpoint_reconciler.PREFIX + b"192.0.2.4", to_envelope(dead), lease)
            await shown(first, *(f"192.0.2.{n}:6443" for n in (1, 2, 4)), "192.0.2.3:7443")
            await shown(first, "192.0.2.1:6443", "192.0.2.2:6443", "192.0.2.3:7443")
        stored = await first.get(by_name("endpoints"), "default", "kubernetes")  # gone at once, not with a lease
        assert [each.ip for subset in stored.subsets for each in subset.addresses] == ["192.0.2.1"]
        await shown(first, "192.0.2.1:6443")


async def test_endpoints_of_an_early_release_get_the_label_that_ends_their_mirrored_slice(store: Any) -> None:
    options = Options((store.url,), "127.0.0.1:1", rest_listen="192.0.2.1:6443")
    async with apiserver(options) as before:
        await before.patch(
            endpoint_reconciler.ENDPOINTS, "default", "kubernetes", "merge", {"metadata": {"labels": None}}
        )
        async with apiserver(options) as after:
            endpoints = await after.get(endpoint_reconciler.ENDPOINTS, "default", "kubernetes")
    assert endpoints.metadata.labels == {endpoint_reconciler.SKIP_MIRROR: "true"}


async def test_a_new_service_costs_no_look_at_the_others(
    servers: list[Registry], monkeypatch: pytest.MonkeyPatch
) -> None:
    server, looks = servers[0], []
    for number in range(20):
        await server.create(service(f"s{number}"))
    monkeypatch.setattr(allocation, "claims_of", lambda each: looks.append(each) or claims_of(each))
    await server.create(service("last"))
    assert 0 < len(looks) < 20
