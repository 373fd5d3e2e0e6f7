"""The balancer's four rules, and the consistency of its connection counts."""

from random import Random

import hypothesis.strategies as st
import pytest
from hypothesis import settings
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from knarr.proxy.planning import balancer as module
from knarr.proxy.planning.balancer import SUSPECT_S, Backend, Balancer, Policy

POD_A, POD_B, POD_C = (Backend(f"10.244.0.{number}", 8080) for number in (2, 3, 4))


class Clock:
    """A clock that advances only when the test sets it."""

    def __init__(self):
        self.now = 1000.0

    def __call__(self):
        return self.now


def make(*backends, policy=Policy.ROUND_ROBIN, affinity_s=0, seed=1):
    clock = Clock()
    balancer = Balancer(clock, Random(seed), policy, affinity_s)
    balancer.update(backends)
    return balancer, clock


def picks(balancer, count, client="10.0.0.1"):
    return [balancer.pick(client).backend for _ in range(count)]


def test_round_robin_takes_each_in_turn():
    balancer, _ = make(POD_A, POD_B, POD_C)
    chosen = picks(balancer, 9)
    assert chosen == chosen[:3] * 3 and set(chosen) == {POD_A, POD_B, POD_C}


def test_round_robin_begins_anywhere():
    assert {picks(make(POD_A, POD_B, POD_C, seed=seed)[0], 1)[0] for seed in range(20)} == {POD_A, POD_B, POD_C}


def test_random_policy_reaches_every_backend():
    balancer, _ = make(POD_A, POD_B, POD_C, policy=Policy.RANDOM)
    assert set(picks(balancer, 50)) == {POD_A, POD_B, POD_C}


def test_least_connections_fills_up_the_emptier_of_two():
    balancer, _ = make(POD_A, POD_B, policy=Policy.LEAST_CONNECTIONS)
    slots = [balancer.pick("c") for _ in range(10)]
    assert sorted(slot.open for slot in balancer.slots()) == [5, 5]
    for slot in slots:
        if slot.backend == POD_A:
            balancer.closed(slot)
    assert picks(balancer, 5) == [POD_A] * 5


@pytest.mark.parametrize("policy", Policy)
def test_pick_returns_none_without_backends(policy):
    balancer, _ = make(policy=policy)
    assert balancer.pick("c") is None


@pytest.mark.parametrize("policy", Policy)
def test_retry_takes_each_backend_once_and_then_gives_up(policy):
    balancer, _ = make(POD_A, POD_B, POD_C, policy=policy)
    tried = []
    while (slot := balancer.pick("c", tried)) is not None:
        balancer.failed(slot)
        tried.append(slot)
    assert {slot.backend for slot in tried} == {POD_A, POD_B, POD_C} and len(tried) == 3


@pytest.mark.parametrize("policy", Policy)
def test_backend_that_refused_is_avoided_for_a_moment(policy):
    balancer, clock = make(POD_A, POD_B, policy=policy)
    slot = balancer.pick("c")
    balancer.failed(slot)
    assert slot.backend not in picks(balancer, 20)
    clock.now += SUSPECT_S
    assert slot.backend in picks(balancer, 20)


@pytest.mark.parametrize("policy", Policy)
def test_suspect_backends_are_chosen_when_no_other_is_left(policy):
    balancer, _ = make(POD_A, POD_B, policy=policy)
    for _ in range(4):
        balancer.failed(balancer.pick("c"))
    assert balancer.pick("c") is not None


def test_removed_backend_drains():
    balancer, _ = make(POD_A)
    slot = balancer.pick("c")
    balancer.update([POD_B])
    assert slot.draining and set(picks(balancer, 5)) == {POD_B}
    assert slot in balancer.slots()
    balancer.closed(slot)
    assert slot not in balancer.slots()


def test_backend_that_comes_back_keeps_its_count():
    balancer, _ = make(POD_A)
    slot = balancer.pick("c")
    balancer.update([])
    assert balancer.pick("c") is None
    balancer.update([POD_A])
    assert balancer.pick("c") is slot and slot.open == 2


def test_affinity_returns_a_client_to_its_backend_until_the_idle_timeout():
    balancer, clock = make(POD_A, POD_B, POD_C, affinity_s=100)
    first = balancer.pick("c")
    for _ in range(5):
        clock.now += 90
        assert balancer.pick("c") is first
    clock.now += 101
    assert balancer.pick("c") is not first  # in turn: the next one


def test_affinity_gives_way_to_draining_and_to_failure():
    balancer, _ = make(POD_A, POD_B, affinity_s=100)
    first = balancer.pick("c")
    balancer.failed(first)
    second = balancer.pick("c", [first])
    assert second is not first and balancer.pick("c") is second
    balancer.update([first.backend])
    assert balancer.pick("c") is first


def test_affinity_table_is_bounded(monkeypatch):
    monkeypatch.setattr(module, "AFFINITY_CLIENTS_MAX", 10)
    balancer, _ = make(POD_A, POD_B, affinity_s=100)
    for number in range(1000):
        balancer.pick(f"client{number}")
    assert len(balancer._clients) == 10 and "client999" in balancer._clients


class BalancerModel(RuleBasedStateMachine):
    """After any sequence of opens, closes, failures and updates, counts match a naive model and the rules hold."""

    def __init__(self):
        super().__init__()
        self.clock = Clock()
        self.balancer = Balancer(self.clock, Random(3))
        self.wanted = []
        self.open = []

    @rule(policy=st.sampled_from(list(Policy)), affinity_s=st.sampled_from([0, 10]))
    def configure(self, policy, affinity_s):
        self.balancer.policy = policy
        self.balancer.affinity_s = affinity_s

    @rule(numbers=st.sets(st.integers(1, 5)))
    def replace(self, numbers):
        self.wanted = [Backend("10.244.0.1", number) for number in sorted(numbers)]
        self.balancer.update(self.wanted)

    @rule(client=st.sampled_from("abc"))
    def pick(self, client):
        slot = self.balancer.pick(client)
        assert (slot is None) == (not self.wanted)
        if slot is not None:
            assert slot.backend in self.wanted and not slot.draining
            self.open.append(slot)

    @precondition(lambda self: self.open)
    @rule(data=st.data(), fails=st.booleans())
    def end(self, data, fails):
        slot = self.open.pop(data.draw(st.integers(0, len(self.open) - 1)))
        (self.balancer.failed if fails else self.balancer.closed)(slot)

    @rule(seconds=st.sampled_from([0.5, 5, 50]))
    def wait(self, seconds):
        self.clock.now += seconds

    @invariant()
    def books_balance(self):
        slots = self.balancer.slots()
        assert sum(slot.open for slot in slots) == len(self.open)
        assert all(slot.open == self.open.count(slot) for slot in slots)
        assert {slot.backend for slot in slots if not slot.draining} == set(self.wanted)
        assert all(slot.open for slot in slots if slot.draining)


BalancerModel.TestCase.settings = settings(max_examples=60, stateful_step_count=40)
TestBooks = BalancerModel.TestCase


def test_a_backend_that_is_closed_to_a_client_gets_none_of_its_connections():
    balancer, _ = make(POD_A._replace(closed_to=[[0x0A000001, 0x0A000002]]), POD_B, affinity_s=60)
    assert {backend.address for backend in picks(balancer, 4)} == {POD_B.address}
    assert {backend.address for client in range(3, 9) for backend in picks(balancer, 1, f"10.0.0.{client}")} == {
        POD_A.address,
        POD_B.address,
    }
    balancer.update([POD_A._replace(closed_to=[[0, 0xFFFFFFFF]])])
    assert balancer.pick("10.0.0.1") is None


def test_no_backend_is_closed_to_itself():
    balancer, _ = make(POD_A._replace(closed_to=[[0, 0xFFFFFFFF]]), POD_B._replace(closed_to=[[0, 0xFFFFFFFF]]))
    assert {backend.address for backend in picks(balancer, 4, POD_A.address)} == {POD_A.address}


def test_a_backend_reported_as_unresponsive_is_avoided():
    balancer, clock = make(POD_A, POD_B)
    balancer.avoid(POD_A.address, POD_A.port)
    balancer.avoid("10.244.0.9", 8080)  # already removed
    assert set(picks(balancer, 4)) == {POD_B}
    clock.now += module.SILENT_S
    assert set(picks(balancer, 4)) == {POD_A, POD_B}


@pytest.mark.parametrize("is_silent", [True, False])
def test_a_backend_that_timed_out_is_avoided_for_longer_than_one_that_refused(is_silent):
    balancer, clock = make(POD_A, POD_B)
    slot = balancer.pick("c")
    balancer.failed(slot, is_silent)
    assert slot.backend not in picks(balancer, 4)
    clock.now += 20
    assert (slot.backend not in picks(balancer, 4)) is is_silent


def test_a_hairpin_connection_from_the_kernel_returns_to_the_same_backend():
    balancer, _ = make()
    balancer.allows_hairpin = True
    balancer.update([POD_A, POD_B])
    assert set(picks(balancer, 4, client=POD_B.address)) == {POD_B}
    assert set(picks(balancer, 4)) == {POD_A, POD_B}
    itself = balancer.pick(POD_B.address)
    assert balancer.pick(POD_B.address, (itself,)).backend == POD_A
