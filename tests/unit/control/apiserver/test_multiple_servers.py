"""Multiple apiservers on one store: unique values are never allocated twice, and nothing is lost."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest
from support.waiting import until_async

from knarr.control.api import errors
from knarr.control.api.codec import to_envelope
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.background import endpoint_reconciler
from knarr.control.apiserver.background.service_cidrs import repair
from knarr.control.apiserver.main import Options, apiserver
from knarr.control.apiserver.objects import allocation
from knarr.control.apiserver.objects.reader import select
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.service_allocator import claims_of
from knarr.control.apiserver.store.storage import Storage, key_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import IPAddress, ServiceCIDR
from knarr.raftstore.client import Client as Etcd

pytestmark = pytest.mark.slow

SERVICES = by_name("services")
PODS = by_name("pods")
NODES = by_name("nodes")
ADDRESSES = by_name("ipaddresses")
EVENTS = by_name("events")
RANGES = by_name("servicecidrs")


@pytest.fixture
async def servers(store: Any) -> AsyncIterator[list[Registry]]:
    """Three servers with a small service CIDR."""
    options = Options((store.url,), "127.0.0.1:7443", service_cidr="10.96.0.0/27")
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(apiserver(options)) for _ in range(3)]


def service(name: str, **spec: Any) -> core.Service:
    spec = {"type": "NodePort", "ports": [{"port": 80}], **spec}
    return core.Service(metadata={"name": name, "namespace": "default"}, spec=spec)


def pod(name: str) -> core.Pod:
    spec = {"containers": [{"name": "c", "image": "i"}]}
    return core.Pod(metadata={"name": name, "namespace": "default"}, spec=spec)


async def list_all(server: Registry, kind: Any) -> list[Any]:
    return (await server.list(select(kind, "", "", ""))).items


async def check_addresses(server: Registry) -> None:
    """No two services share an address or port, and the IPAddresses are exactly the addresses in use."""
    services = await list_all(server, SERVICES)
    ips = Counter(ip for svc in services for ip in svc.spec.clusterIPs if ip != "None")
    ports = Counter((port.protocol, port.nodePort) for svc in services for port in svc.spec.ports if port.nodePort)
    assert set(ips.values()) == {1} and set(ports.values()) <= {1}
    assert {address.metadata.name for address in await list_all(server, ADDRESSES)} == set(ips)


@pytest.mark.parametrize("seed", range(3))
async def test_services_never_share_an_address_or_a_port(servers: list[Registry], seed: int) -> None:
    rng = random.Random(seed)

    async def work(number: int) -> Counter[str]:
        outcomes: Counter[str] = Counter()
        for _ in range(12):
            server = rng.choice(servers)
            name = f"s{rng.randrange(8)}"
            port = 30000 + rng.randrange(4)
            ip = f"10.96.0.{rng.randrange(20, 24)}"
            spec = rng.choice([{}, {"clusterIP": ip}, {"ports": [{"port": 80, "nodePort": port}]}])
            action = rng.choice(["create", "create", "external", "delete"])
            try:
                if action == "create":
                    await server.create(service(name, **spec))
                elif action == "delete":
                    await server.delete(SERVICES, "default", name)
                else:
                    external = {"type": "ExternalName", "externalName": "example.com", "clusterIP": None}
                    await server.patch(SERVICES, "default", name, "merge", {"spec": external})
                outcomes[action] += 1
            except (errors.AlreadyExists, errors.NotFound, errors.Invalid) as err:
                outcomes[type(err).__name__] += 1
        return outcomes

    totals = sum(await asyncio.gather(*(work(number) for number in range(6))), Counter())
    assert totals["create"] > 3 and totals["delete"] > 1, totals
    for server in servers:
        await check_addresses(server)


async def test_a_contended_node_port_is_allocated_once(servers: list[Registry]) -> None:
    for port in range(30100, 30105):
        spec = {"ports": [{"port": 80, "nodePort": port}]}
        creates = (server.create(service(f"s{port}-{n}", **spec)) for n, server in enumerate(servers))
        results = await asyncio.gather(*creates, return_exceptions=True)
        rejected = [result for result in results if isinstance(result, errors.Invalid)]
        assert len(rejected) == 2 and "port is already allocated" in str(rejected[0]), results


async def test_every_address_of_a_range_is_allocated_once(servers: list[Registry]) -> None:
    results = await asyncio.gather(
        *(servers[n % 3].create(service(f"s{n}")) for n in range(32)), return_exceptions=True
    )
    rejected = [result for result in results if isinstance(result, Exception)]
    assert len(rejected) == 4 and all(
        "is full" in str(error) for error in rejected
    )  # 30, less those of the API and DNS
    await check_addresses(servers[0])
    await servers[1].create(ServiceCIDR(metadata={"name": "more"}, spec={"cidrs": ["10.97.0.0/28"]}))
    added = await servers[2].create(service("added"))
    assert added.spec.clusterIP.startswith("10.97.0.")
    await servers[0].delete(RANGES, "", "more")
    with pytest.raises(errors.InternalError, match="is full"):
        await servers[1].create(service("late"))

    async def is_terminating() -> bool:
        (more,) = [cidr for cidr in await list_all(servers[0], RANGES) if cidr.metadata.name == "more"]
        return any(
            condition.reason == "Terminating" and added.spec.clusterIP in condition.message
            for condition in more.status.conditions
        )

    async def is_deleted() -> bool:
        return len(await list_all(servers[0], RANGES)) == 1

    await until_async(is_terminating, timeout_s=40)  # before the periodic repair
    await servers[1].delete(SERVICES, "default", "added")
    await until_async(is_deleted, timeout_s=40)


async def test_the_last_unit_of_a_quota_is_granted_once(servers: list[Registry]) -> None:
    quota = core.ResourceQuota(metadata={"name": "few", "namespace": "default"})
    quota.spec.hard["pods"].string = "1"
    await servers[0].create(quota)
    results = await asyncio.gather(*(servers[n % 3].create(pod(f"p{n}")) for n in range(12)), return_exceptions=True)
    assert sum(isinstance(result, core.Pod) for result in results) == 1
    assert all(isinstance(result, core.Pod | errors.Forbidden) for result in results)


async def test_concurrent_creates_leave_nothing_in_a_deleted_namespace(servers: list[Registry]) -> None:
    for number in range(5):
        name = f"n{number}"
        await servers[0].create(core.Namespace(metadata={"name": name}))
        creates = [
            servers[n % 3].create(core.ConfigMap(metadata={"name": f"c{n}", "namespace": name})) for n in range(9)
        ]
        results = await asyncio.gather(
            *creates, servers[1].delete(by_name("namespaces"), "", name), return_exceptions=True
        )
        assert all(
            isinstance(result, core.ConfigMap | errors.Forbidden | errors.NotFound | tuple) for result in results
        ), results

    async def are_deleted() -> bool:
        namespaces = await list_all(servers[2], by_name("namespaces"))
        return not any(namespace.metadata.name.startswith("n") for namespace in namespaces)

    await until_async(are_deleted)
    assert [item for item in await list_all(servers[0], by_name("configmaps")) if item.metadata.name[0] == "c"] == []


async def test_nodes_get_ranges_that_do_not_overlap(servers: list[Registry]) -> None:
    for name in ("a", "b", "c"):
        await servers[0].create(core.Node(metadata={"name": name}))
    patch = {"spec": {"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24"]}}
    patches = (server.patch(NODES, "", name, "merge", patch) for server, name in zip(servers, "abc", strict=True))
    results = await asyncio.gather(*patches, return_exceptions=True)
    rejected = [result for result in results if isinstance(result, errors.Conflict)]
    assert len(rejected) == 2 and "overlaps with the pod addresses of node" in rejected[0].message


async def test_a_new_node_cannot_register_with_an_overlapping_pod_cidr(servers: list[Registry]) -> None:
    def node(name: str, cidr: str) -> core.Node:
        return core.Node(metadata={"name": name}, spec={"podCIDR": cidr})

    await servers[0].create(node("a", "10.244.1.0/24"))
    with pytest.raises(errors.Conflict, match=r"10\.244\.0\.0/16 overlaps with the pod addresses of node a"):
        await servers[1].create(node("b", "10.244.0.0/16"))
    with pytest.raises(errors.AlreadyExists):  # so its kubelet knows that it is registered
        await servers[1].create(node("a", "10.244.1.0/24"))
    await servers[2].create(node("b", "10.244.2.0/24"))


async def test_objects_that_earlier_releases_stored_are_repaired(servers: list[Registry], store: Any) -> None:
    """Those releases created no IPAddress along with a service, so two servers could allocate the same address."""
    async with Etcd([store.url]) as etcd:
        storage = Storage(etcd)
        for name in ("old", "twin"):
            created = await servers[0].create(service(name, type="ClusterIP", clusterIP="None"))
            created.spec.clusterIP = "10.96.0.9"
            created.spec.clusterIPs[:] = ["10.96.0.9"]
            created.spec.type = "NodePort"
            created.spec.ports[0].nodePort = 30009
            key = key_of(SERVICES, "default", name)
            await storage.replace(SERVICES, key, created, int(created.metadata.resourceVersion))
        leaked = {"labels": {"ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"}, "name": "10.96.0.8"}
        parent = {"resource": "services", "namespace": "default", "name": "gone"}
        await servers[0].create(IPAddress(metadata=leaked, spec={"parentRef": parent}))
    await servers[1].feed.reach(await servers[1].revision(), 5)
    await repair(servers[1])
    names = {address.metadata.name for address in await list_all(servers[0], ADDRESSES)}
    assert "10.96.0.9" in names and "10.96.0.8" not in names
    events = {event.reason: event for event in await list_all(servers[0], EVENTS)}
    assert events.keys() == {"ClusterIPAlreadyAllocated", "PortAlreadyAllocated"}
    assert "is also allocated to service default/old" in events["PortAlreadyAllocated"].message
    assert events["PortAlreadyAllocated"].involvedObject.name == "twin"


async def test_the_kubernetes_service_lists_every_live_server(store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint_reconciler, "LEAVE_S", 60)
    monkeypatch.setattr(endpoint_reconciler, "ROUND_S", 0.1)

    async def wait_for_endpoints(server: Registry, *expected: str) -> None:
        async def are_listed() -> bool:
            endpoints = await server.get(by_name("endpoints"), "default", "kubernetes")
            slices = await server.list(select(by_name("endpointslices"), "default", "", ""))
            return (
                {f"{a.ip}:{subset.ports[0].port}" for subset in endpoints.subsets for a in subset.addresses}
                == {f"{e.addresses[0]}:{slice_.ports[0].port}" for slice_ in slices.items for e in slice_.endpoints}
                == {*expected}
            )

        await until_async(are_listed, f"the endpoints {expected}")

    def options(address: str) -> Options:
        return Options((store.url,), "127.0.0.1:1", rest_listen=address)

    async with apiserver(options("192.0.2.1:6443")) as first:
        async with apiserver(options("192.0.2.2:6443")), apiserver(options("192.0.2.3:7443")):
            await wait_for_endpoints(first, "192.0.2.1:6443", "192.0.2.2:6443", "192.0.2.3:7443")
            async with Etcd([store.url]) as etcd:  # a fourth server, which dies without deregistering
                lease = (await etcd.lease_grant(600)).ID
                dead = core.Endpoints(subsets=[{"addresses": [{"ip": "192.0.2.4"}], "ports": [{"port": 6443}]}])
                await etcd.put(endpoint_reconciler.PREFIX + b"192.0.2.4", to_envelope(dead), lease)
                await wait_for_endpoints(first, *(f"192.0.2.{n}:6443" for n in (1, 2, 4)), "192.0.2.3:7443")
                await etcd.lease_revoke(lease)  # as when it expires
            await wait_for_endpoints(first, "192.0.2.1:6443", "192.0.2.2:6443", "192.0.2.3:7443")
        stored = await first.get(by_name("endpoints"), "default", "kubernetes")  # removed before the leases expire
        assert [address.ip for subset in stored.subsets for address in subset.addresses] == ["192.0.2.1"]
        await wait_for_endpoints(first, "192.0.2.1:6443")


async def test_endpoints_from_an_earlier_release_get_the_skip_mirror_label(store: Any) -> None:
    options = Options((store.url,), "127.0.0.1:1", rest_listen="192.0.2.1:6443")
    async with apiserver(options) as before:
        await before.patch(
            endpoint_reconciler.ENDPOINTS, "default", "kubernetes", "merge", {"metadata": {"labels": None}}
        )
        async with apiserver(options) as after:
            endpoints = await after.get(endpoint_reconciler.ENDPOINTS, "default", "kubernetes")
    assert endpoints.metadata.labels == {endpoint_reconciler.SKIP_MIRROR: "true"}


async def test_creating_a_service_does_not_scan_the_others(
    servers: list[Registry], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = servers[0]
    inspected = []
    for number in range(20):
        await server.create(service(f"s{number}"))
    monkeypatch.setattr(allocation, "claims_of", lambda svc: inspected.append(svc) or claims_of(svc))
    await server.create(service("last"))
    assert 0 < len(inspected) < 20
