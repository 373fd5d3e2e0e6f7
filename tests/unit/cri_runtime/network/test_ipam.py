"""The address pool against a plain dict, and its records."""

from ipaddress import IPv4Interface
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from knarr.cri_runtime.network.errors import AddressesExhausted
from knarr.cri_runtime.network.ipam import AddressPool
from knarr.cri_runtime.network.types import Subnet


def pool(directory: Path, cidr: str = "10.250.1.0/29") -> AddressPool:
    instance = AddressPool(directory / "addresses", cidr)
    instance.load()
    return instance


def test_the_first_host_address_is_the_gateways(tmp_path: Path) -> None:
    assert pool(tmp_path).gateway == IPv4Interface("10.250.1.1/29")
    assert pool(tmp_path).allocate("a") == IPv4Interface("10.250.1.2/29")


def test_a_freed_address_is_reused_last(tmp_path: Path) -> None:
    addresses = pool(tmp_path)
    first = addresses.allocate("a")
    addresses.release("a")
    allocated = [addresses.allocate(owner) for owner in "bcde"]
    assert first not in allocated[:4]
    assert addresses.allocate("f") == first


def test_a_freed_address_is_reused_last_after_a_restart(tmp_path: Path) -> None:
    before = pool(tmp_path)
    for owner in "abc":
        before.allocate(owner)
    before.release("a")
    assert str(pool(tmp_path).allocate("d").ip) == "10.250.1.5"


def test_allocation_is_idempotent_per_owner(tmp_path: Path) -> None:
    addresses = pool(tmp_path)
    assert addresses.allocate("a") == addresses.allocate("a") == pool(tmp_path).allocate("a")


def test_records_of_an_earlier_cidr_are_freed_only_with_their_owner(tmp_path: Path) -> None:
    pool(tmp_path).allocate("old")
    moved = pool(tmp_path, "10.250.2.0/29")
    assert str(moved.allocate("new").ip) == "10.250.2.2"
    moved.reconcile({"new"})
    assert [link.name for link in (tmp_path / "addresses").iterdir()] == ["10.250.2.2"]


@settings(max_examples=30, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(steps=st.lists(st.tuples(st.sampled_from(["take", "free", "crash"]), st.sampled_from("abcdefgh")), max_size=40))
def test_owners_and_addresses_stay_one_to_one(steps: list[tuple[str, str]], tmp_path: Path) -> None:
    addresses = pool(tmp_path)
    addresses.reconcile(set())
    held: dict[str, IPv4Interface] = {}
    for step, owner in steps:
        if step == "crash":
            addresses = pool(tmp_path)
        elif step == "free":
            addresses.release(owner)
            held.pop(owner, None)
        elif len(held) == 5 and owner not in held:
            with pytest.raises(AddressesExhausted):
                addresses.allocate(owner)
        else:
            held[owner] = addresses.allocate(owner)
        assert {o: a for a, o in addresses.owners().items()} == {o: i.ip for o, i in held.items()}
        assert len(set(held.values())) == len(held)


def test_a_pod_takes_over_the_free_address_of_its_lineage(tmp_path: Path) -> None:
    addresses = pool(tmp_path)
    first = addresses.allocate("a", lineage="default/web")
    assert addresses.allocate("b", lineage="default/web") != first
    addresses.release("a")
    addresses = pool(tmp_path)  # the runtime has restarted
    assert addresses.allocate("c", lineage="other/web") != first
    assert addresses.allocate("d", lineage="default/web") == first


def test_a_subnet_gives_away_the_address_of_a_stopped_service_last(tmp_path: Path) -> None:
    addresses = AddressPool(tmp_path / "pool", Subnet("10.0.0.0/29"))
    addresses.load()
    first = addresses.allocate("web", lineage="web")
    addresses.release("web")
    assert [addresses.allocate(owner) == first for owner in "abcde"] == [False, False, False, False, True]


def test_an_address_leaves_its_lineage_when_another_pod_gets_it(tmp_path: Path) -> None:
    addresses = pool(tmp_path)
    first = addresses.allocate("a", lineage="default/web")
    addresses.release("a")
    addresses.allocate("b", first.ip)
    addresses.release("b")
    assert addresses.allocate("c", lineage="default/web") != first
