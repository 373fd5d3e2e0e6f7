"""What the proxy does when a pod comes or goes: whom it admits, what it records, and which Services it plans again."""

import asyncio

import pytest
from support.clocks import run_in_virtual_time
from support.memory_client import MemoryClient, fill

from knarr.concurrency.tasks import background
from knarr.control.api.networking.isolation import isolate
from knarr.control.client import Informer
from knarr.control.client.messages import WatchEvent
from knarr.network import ranges
from knarr.network.policy_holders import holder_of
from knarr.protos.k8s.core_v1_pb2 import Node, Pod
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.protos.knarr.proxy_pb2 import AwaitPoliciesRequest
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.planning.services import Listener
from knarr.proxy.policy.admission import Admissions
from knarr.proxy.policy.enforcer import LINGER_S, Enforcer
from knarr.proxy.policy.guards import Guards
from knarr.proxy.policy.packetfilter import PacketFilter

WEB, OPEN, CLIENT = "10.244.0.2", "10.244.0.3", "10.244.0.4"


def pod(app, address, sandbox_s=0):
    ready = {"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": {"seconds": sandbox_s}}
    metadata = {"name": app, "uid": app, "namespace": "a", "labels": {"app": app}}
    return Pod(metadata=metadata, status={"podIP": address, "conditions": [ready]})


def policy(app, **spec):
    metadata = {"name": app, "uid": app, "namespace": "a", "resourceVersion": "5"}
    return NetworkPolicy(metadata=metadata, spec={"podSelector": {"matchLabels": {"app": app}}, **spec})


POLICIES = [
    policy("jailed", policyTypes=["Egress"]),
    policy("web", policyTypes=["Ingress"], ingress=[{"from": [{"podSelector": {"matchLabels": {"app": "friend"}}}]}]),
]


def reaches(isolation, server):
    return not ranges.contains(isolation.denied_clients(ranges.number(server), "TCP", 80), ranges.number(CLIENT))


@pytest.mark.parametrize("order", [1, -1])
def test_of_two_pods_that_report_an_address_only_the_newer_has_its_access(order):
    claimants = [pod("friend", CLIENT, 1), pod("heir", CLIENT, 2)][::order]
    assert not reaches(isolate(POLICIES, [pod("web", WEB), *claimants], [], []), WEB)


class Filter(PacketFilter):
    """Keeps the rules in memory, unless ``refusal`` is set."""

    isolation = None
    refusal = ""

    def filter_bridges(self, isolation, local_pods):
        pass

    def keep(self, isolation, closed):
        self._table_error = self.refusal
        self.isolation = self.isolation if self.refusal else isolation
        return not self.refusal


class Proxy:
    """An enforcer whose informers the test fills."""

    def __init__(self, monkeypatch, holders):
        self.informers = {}

        async def list_once(informer):
            self.informers[informer._cls] = informer
            fill(informer, *{NetworkPolicy: POLICIES, Pod: [pod("web", WEB)]}.get(informer._cls, ()))
            informer._synced.set()

        monkeypatch.setattr(Informer, "run", list_once)
        self.filter = Filter("", "")
        self.admissions = Admissions()
        self.enforcer = Enforcer(MemoryClient(), [], self.filter, admissions=self.admissions, holders=holders)

    def run(self, scenario):
        async def main():
            ready = asyncio.Event()
            async with background(self.enforcer.run(ready, lambda: None)):
                await ready.wait()
                await scenario()

        run_in_virtual_time(main())

    def update(self, *pods):
        fill(self.informers[Pod], *pods)
        self.enforcer.refresh([], list)
        self.enforcer.enforce()
        self.enforcer.admit([])

    async def admits(self, uid, **policies):
        request = AwaitPoliciesRequest(uid=uid, address=CLIENT, node="n", policies=policies)
        asyncio.get_running_loop().call_later(1, self.update)
        try:
            async with asyncio.timeout(2):
                await self.admissions.wait(request)
        except TimeoutError:
            return False
        return True


@pytest.fixture
def proxy(monkeypatch, tmp_path):
    return Proxy(monkeypatch, tmp_path)


def test_a_pod_is_admitted_once_the_rules_have_its_address_and_its_policies(proxy, tmp_path):
    async def scenario():
        proxy.update(pod("friend", CLIENT, 1))
        assert holder_of(tmp_path, CLIENT) == "friend"
        assert not await proxy.admits("jailed", jailed=5)

        proxy.filter.refusal = "no memory"
        proxy.update(pod("jailed", CLIENT, 2))
        assert not await proxy.admits("jailed", jailed=5)
        assert holder_of(tmp_path, CLIENT) == "friend"

        proxy.filter.refusal = ""
        assert not await proxy.admits("jailed", jailed=6)
        assert not await proxy.admits("jailed", jailed=5, newer=1)
        assert await proxy.admits("jailed", jailed=5)
        assert not reaches(proxy.filter.isolation, OPEN)

        proxy.update(pod("heir", CLIENT, 3))
        assert await proxy.admits("heir")
        assert holder_of(tmp_path, CLIENT) == ""
        assert [reaches(proxy.filter.isolation, server) for server in (OPEN, WEB)] == [True, False]

    proxy.run(scenario)


def test_a_pod_starts_without_rules_only_on_a_node_that_allows_unenforced_policies(proxy):
    async def scenario():
        proxy.filter.refusal = "no nftables"
        proxy.update(pod("jailed", CLIENT))
        assert not await proxy.admits("jailed", jailed=5)
        annotations = {"knarr.dev/allow-unenforced-policies": "true"}
        fill(proxy.informers[Node], Node(metadata={"name": "n", "annotations": annotations}))
        assert await proxy.admits("jailed", jailed=5)

    proxy.run(scenario)


def test_a_pod_that_is_deleted_while_it_runs_stays_isolated_for_a_while(proxy):
    async def scenario():
        proxy.update(jailed := pod("jailed", CLIENT))
        proxy.informers[Pod]._apply(WatchEvent("DELETED", jailed, "9"))
        proxy.update()
        assert not reaches(proxy.filter.isolation, OPEN)
        await asyncio.sleep(LINGER_S + 1)
        proxy.update()
        assert reaches(proxy.filter.isolation, OPEN)

    proxy.run(scenario)


def test_a_new_client_plans_only_the_services_whose_backends_deny_different_clients():
    def listeners(*addresses):
        backends = tuple(Backend(address, 80) for address in addresses)
        return [Listener("a", "s", "", "TCP", "10.96.0.5", 80, "ClusterIP", backends)]

    denied = {}
    guards = Guards(denied.update)
    before = isolate(POLICIES, [pod("web", WEB)], [], [])
    (uniform,) = guards.apply("uniform", listeners(WEB), before)
    (mixed,) = guards.apply("mixed", listeners(WEB, OPEN), before)
    assert ranges.contains(denied[uniform.guard], ranges.number(CLIENT))
    assert [ranges.contains(backend.closed_to, ranges.number(CLIENT)) for backend in mixed.backends] == [True, False]

    assert guards.update(isolate(POLICIES, [pod("web", WEB), pod("friend", CLIENT)], [], [])) == {"mixed"}
    assert not ranges.contains(denied[uniform.guard], ranges.number(CLIENT))
    assert [ranges.contains(closed.clients, ranges.number(CLIENT)) for closed in guards.closed()] == [False]

    assert guards.apply("uniform", listeners(WEB), None) == listeners(WEB)
    guards.drop_unused()
    assert not denied[uniform.guard]
