"""The kernel gets only the listeners that it can execute as the proxy would."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from random import Random
from typing import Any, NamedTuple

import pytest

from knarr.network import ranges
from knarr.proxy.executors import Executors, kernel_supports
from knarr.proxy.kernel.client_groups import client_groups
from knarr.proxy.kernel.table import KernelTable
from knarr.proxy.planning.balancer import Backend, Balancer, Policy
from knarr.proxy.planning.services import Listener

PODS = ranges.network("10.244.0.0/16")
WEB = Listener("a", "web", "", "TCP", "10.96.0.10", 80, "ClusterIP", (Backend("10.244.0.2", 8080),))
CLOSED = Backend("10.244.0.3", 8080, closed_to=ranges.network("10.244.1.0/24"))
SCATTERED = tuple((number, number) for number in range(0, 4000, 2))


@pytest.mark.parametrize(
    ("changes", "for_pods", "for_outside"),
    [
        ({}, True, True),
        ({"protocol": "UDP", "policy": Policy.RANDOM, "role": "LoadBalancer"}, True, True),
        ({"backends": (CLOSED,)}, True, True),  # the packet filter knows both pods
        ({"backends": (*WEB.backends, CLOSED)}, True, True),
        ({"backends": (*WEB.backends, CLOSED._replace(closed_to=SCATTERED))}, False, True),  # too many rules
        ({"backends": ()}, False, True),
        ({"backends": (*WEB.backends, Backend("192.0.2.1", 6443))}, False, True),  # not a pod
        ({"policy": Policy.LEAST_CONNECTIONS}, False, True),
        ({"affinity_s": 60}, True, True),
        ({"sources": ("192.0.2.0/24",)}, True, True),
        ({"address": "0.0.0.0", "role": "NodePort"}, False, True),
        ({"protocol": "SCTP"}, False, False),
        ({"address": "fd00::1", "backends": (Backend("fd00::2", 8080),)}, False, False),
    ],
)
def test_the_kernel_gets_only_supported_listeners(changes: dict[str, Any], for_pods: bool, for_outside: bool) -> None:
    assert kernel_supports(replace(WEB, **changes), PODS) == for_pods
    assert kernel_supports(replace(WEB, **changes, from_outside=True), PODS) == for_outside


@dataclass(frozen=True)
class LimitedListener(Listener):
    connections_max: int = 0


class WeightedBackend(NamedTuple):
    address: str
    port: int
    closed_to: ranges.Ranges = ()
    weight: int = 1


@pytest.mark.parametrize("from_outside", [False, True])
def test_a_new_policy_or_field_keeps_the_listeners_that_use_it_in_the_proxy(from_outside: bool) -> None:
    web = LimitedListener("a", "web", "", "TCP", "10.96.0.10", 80, "ExternalIP", from_outside=from_outside)
    pod = WeightedBackend("10.244.0.2", 8080)
    web = replace(web, backends=(pod,))  # type: ignore[arg-type]
    assert kernel_supports(web, PODS)
    changes: dict[str, Any] = {"policy": "fastest", "connections_max": 9, "backends": (pod._replace(weight=3),)}
    assert [name for name, value in changes.items() if kernel_supports(replace(web, **{name: value}), PODS)] == []


def test_the_balancer_has_no_rule_for_plain_listeners_that_the_kernel_lacks() -> None:
    """The kernel picks backends round-robin, regardless of the client, the nodes and the open connections.

    A rule that changes this needs a field of ``Listener`` or a ``Policy``, or it never applies to pods.
    """
    backends = [Backend(f"10.244.{at % 2}.{at + 2}", 8080 + at, f"a/web-{at}", f"node-{at % 2}") for at in range(5)]
    rng = Random(1)
    picks = []
    balancer = Balancer(lambda: float(len(picks)), rng)
    balancer.update(backends)
    for _ in range(500):
        slot = balancer.pick(f"10.244.{rng.randrange(3)}.{rng.randrange(100, 110)}")
        assert slot is not None
        picks.append(backends.index(slot.backend))
        if slot.backend != backends[0]:
            balancer.closed(slot)
    assert picks == [(picks[0] + at) % 5 for at in range(500)]


def test_the_kernel_offers_each_client_the_same_backends_as_the_proxy() -> None:
    rng = Random(1)
    pods = [f"10.244.0.{number}" for number in range(16)]
    for _ in range(50):
        backends = [Backend(pod, 80, closed_to=ranges.addresses(rng.sample(pods, 9))) for pod in rng.sample(pods, 3)]
        sources = rng.choice([(), ("10.244.0.0/29", "fd00::/64")])
        groups = client_groups(replace(WEB, backends=tuple(backends), sources=sources))
        balancer = Balancer(lambda: 0.0, rng)
        balancer.update(backends)
        for client in pods:
            (group,) = (group for group in groups if ranges.contains([group.span], ranges.number(client)))
            picked = {slot.backend for _ in backends if (slot := balancer.pick(client))}
            assert set(group.backends) == (set() if sources and client in pods[8:] else picked)


class Recorder(dict[str, list[bool]]):
    def replace(self, service: str, listeners: Iterable[Listener]) -> None:
        self[service] = [listener.by_kernel for listener in listeners]


def test_the_proxy_gets_every_address_once_and_the_kernel_only_for_the_first_service() -> None:
    proxy = Recorder()
    executors = Executors(proxy, KernelTable("knarr_pods_test", True))
    executors.replace("a/web", [WEB, replace(WEB, from_outside=True)])
    assert proxy == {"a/web": [False]}, "the pods of this machine are not known yet"
    executors.place(["10.244.0.0/24"], [])
    executors.replace("b/web", [WEB])
    assert proxy == {"a/web": [True], "b/web": [False]}
    executors.replace("a/web", [])
    executors.replace("b/web", [WEB])
    assert proxy == {"a/web": [], "b/web": [True]}
