"""Which devices a pod gets: selectors, counts, alternatives, constraints, taints and shared counters."""

from collections.abc import Callable
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.formats import semver
from knarr.control.scheduler.devices.allocation import CannotAllocate, allocate
from knarr.control.scheduler.devices.claims import PodClaims
from knarr.control.scheduler.devices.inventory import inventory_of
from knarr.control.scheduler.devices.selection import SelectorFailed, tolerates
from knarr.protos.k8s import resource_v1_pb2 as resource

GPU = "gpu.test"
GROUP = {"apiVersion": "resource.k8s.io/v1"}


def gpu(name: str, memory: str = "40Gi", board: int = 0, **more: Any) -> dict[str, Any]:
    attributes = {"model": {"string": name[0]}, "board": {"int": board}, "driver": {"version": f"1.{board}.0"}}
    return {"name": name, "attributes": attributes, "capacity": {"memory": {"value": memory}}, **more}


def slice_(*devices: dict[str, Any], node: str = "n1", generation: int = 1, count: int = 1, **more: Any) -> Any:
    place: dict[str, Any] = {"nodeName": node} if node else {"allNodes": True}
    pool = {"name": node or "net", "generation": generation, "resourceSliceCount": count}
    spec = {"driver": GPU, "pool": pool, "devices": list(devices), **place, **more}
    return from_json({**GROUP, "kind": "ResourceSlice", "metadata": {"name": f"{node}-{generation}"}, "spec": spec})


def request(name: str = "one", *selectors: str, **more: Any) -> dict[str, Any]:
    cel = [{"cel": {"expression": text}} for text in selectors]
    return {"name": name, "exactly": {"deviceClassName": "gpu", "selectors": cel, **more}}


def claim(*requests: dict[str, Any], name: str = "c", **more: Any) -> resource.ResourceClaim:
    spec = {"devices": {"requests": list(requests), **more}}
    metadata = {"name": name, "namespace": "default", "uid": name}
    return from_json({**GROUP, "kind": "ResourceClaim", "metadata": metadata, "spec": spec})


def gpus(name: str) -> resource.DeviceClass | None:
    spec = {"selectors": [{"cel": {"expression": f'device.driver == "{GPU}"'}}]}
    obj: resource.DeviceClass = from_json({**GROUP, "kind": "DeviceClass", "metadata": {"name": "gpu"}, "spec": spec})
    return obj if name == "gpu" else None


@pytest.fixture
def chosen() -> Callable[..., list[str]]:
    """The names of the devices that claims get on node n1."""

    def choose(slices: list[Any], *claims: resource.ResourceClaim, taken: tuple[str, ...] = ()) -> list[str]:
        used = {(GPU, "n1", name) for name in taken}
        choices = allocate(claims, gpus, inventory_of(slices), "n1", {}, used)
        return [f"{choice.request}:{choice.offered.key[2]}" for choice in choices]

    return choose


def test_selectors_and_counts(chosen: Any) -> None:
    pool = [slice_(gpu("a0"), gpu("b1", "80Gi", 1), gpu("b2", "80Gi", 2))]
    assert chosen(pool, claim(request())) == ["one:a0"]
    assert chosen(pool, claim(request()), taken=("a0",)) == ["one:b1"]
    large = f'device.capacity["{GPU}"].memory.compareTo(quantity("50Gi")) >= 0'
    assert chosen(pool, claim(request("big", large, count=2))) == ["big:b1", "big:b2"]
    newer = f'device.attributes["{GPU}"].driver.isGreaterThan(semver("1.1.5"))'
    assert chosen(pool, claim(request("new", newer))) == ["new:b2"]
    assert chosen(pool, claim(request("all", allocationMode="All"))) == ["all:a0", "all:b1", "all:b2"]
    assert chosen(pool, claim(request(), request("two"))) == ["one:a0", "two:b1"]
    with pytest.raises(CannotAllocate, match="cannot allocate all claims"):
        chosen(pool, claim(request("big", large, count=3)))
    with pytest.raises(CannotAllocate):
        chosen(pool, claim(request("all", allocationMode="All")), taken=("b1",))
    with pytest.raises(CannotAllocate, match="device class none does not exist"):
        chosen(pool, claim(request(deviceClassName="none")))
    with pytest.raises(SelectorFailed, match="fails for device"):
        chosen(pool, claim(request("odd", f'device.attributes["{GPU}"].color == "red"')))
    assert chosen(pool, claim(request("no", 'has(device.attributes["other"].x) || true'))) == ["no:a0"]


def test_the_search_backtracks(chosen: Any) -> None:
    """The first request must not get the only device that fits the second."""
    pool = [slice_(gpu("b1", "80Gi"), gpu("a0"))]
    large = f'device.capacity["{GPU}"].memory.isGreaterThan(quantity("50Gi"))'
    assert chosen(pool, claim(request()), claim(request("big", large), name="d")) == ["one:a0", "big:b1"]


def test_constraints(chosen: Any) -> None:
    pool = [slice_(gpu("a0", board=0), gpu("a1", board=1), gpu("a2", board=1), gpu("a3", board=2))]
    same = {"constraints": [{"matchAttribute": f"{GPU}/board"}]}
    assert chosen(pool, claim(request("one"), request("two"), **same)) == ["one:a1", "two:a2"]
    other = {"constraints": [{"distinctAttribute": f"{GPU}/board"}]}
    assert chosen(pool, claim(request(count=3), **other)) == ["one:a0", "one:a1", "one:a3"]


def test_the_first_available_alternative_is_chosen(chosen: Any) -> None:
    def first_available(*names: str) -> dict[str, Any]:
        cel = 'device.attributes["gpu.test"].model == "{}"'
        alternatives = [
            {"name": name, "deviceClassName": "gpu", "selectors": [{"cel": {"expression": cel.format(name)}}]}
            for name in names
        ]
        return {"name": "any", "firstAvailable": alternatives}

    assert chosen([slice_(gpu("a0"), gpu("b1"))], claim(first_available("x", "b", "a"))) == ["any/b:b1"]


def test_admin_access_taints_and_counters(chosen: Any) -> None:
    tainted = gpu("a1", taints=[{"key": "broken", "effect": "NoSchedule"}])
    pool = [slice_(gpu("a0"), tainted)]
    assert chosen(pool, claim(request(adminAccess=True)), taken=("a0",)) == ["one:a0"]
    with pytest.raises(CannotAllocate):
        chosen(pool, claim(request()), taken=("a0",))
    tolerant = request(tolerations=[{"key": "broken", "operator": "Exists"}])
    assert chosen(pool, claim(tolerant), taken=("a0",)) == ["one:a1"]

    def part(name: str, amount: str) -> dict[str, Any]:
        return gpu(name, consumesCounters=[{"counterSet": "card", "counters": {"memory": {"value": amount}}}])

    counters = [{"name": "card", "counters": {"memory": {"value": "40Gi"}}}]
    parts = [slice_(part("whole", "40Gi"), part("half0", "20Gi"), part("half1", "20Gi"), sharedCounters=counters)]
    assert chosen(parts, claim(request(count=2))) == ["one:half0", "one:half1"]
    with pytest.raises(CannotAllocate):
        chosen(parts, claim(request()), taken=("whole",))


@pytest.mark.parametrize(
    ("selector", "effect", "left"),
    [
        (None, "NoSchedule", ["a0", "a1"]),
        ({}, "NoSchedule", []),
        ({}, "None", ["a0", "a1"]),
        ({"driver": GPU, "pool": "n1", "device": "a0"}, "NoExecute", ["a1"]),
        ({"driver": "other.test", "device": "a0"}, "NoSchedule", ["a0", "a1"]),
        ({"pool": "n2"}, "NoSchedule", ["a0", "a1"]),
    ],
)
def test_a_rule_taints_the_devices_that_it_selects(selector: Any, effect: str, left: list[str]) -> None:
    rule = resource.DeviceTaintRule(spec={"deviceSelector": selector, "taint": {"key": "broken", "effect": effect}})
    devices = [*inventory_of([slice_(gpu("a0"), gpu("a1"))], [rule]).all()]
    assert [device.key[2] for device in devices if tolerates(device, ())] == left
    assert all(tolerates(device, [resource.DeviceToleration(key="broken", operator="Exists")]) for device in devices)


def test_only_devices_of_complete_and_reachable_pools_are_allocated(chosen: Any) -> None:
    old, new = slice_(gpu("old")), slice_(gpu("new"), generation=2)
    assert chosen([old, new], claim(request())) == ["one:new"]
    with pytest.raises(CannotAllocate):
        chosen([slice_(gpu("a"), count=2)], claim(request()))  # the driver has not published the other slice yet
    with pytest.raises(CannotAllocate, match="incomplete"):
        chosen([slice_(gpu("a"), count=2)], claim(request(allocationMode="All")))
    assert chosen([slice_(gpu("far"), node="n2"), slice_(gpu("net"), node="")], claim(request())) == ["one:net"]


def test_an_allocation_describes_its_devices_and_ties_the_claim_to_their_node() -> None:
    settings = [{"requests": ["one"], "opaque": {"driver": GPU, "parameters": {"fast": True}}}]
    pod_claims = PodClaims(
        unallocated=[claim(request(), config=settings)], inventory=inventory_of([slice_(gpu("a"))]), classes=gpus
    )
    assert pod_claims.refusal({}, "n2") == "cannot allocate all claims"
    assert pod_claims.refusal({}, "n1") == ""
    (allocation,) = pod_claims.results("n1").values()
    assert [(result.request, result.pool, result.device) for result in allocation.devices.results] == [
        ("one", "n1", "a")
    ]
    assert [config.source for config in allocation.devices.config] == ["FromClaim"]
    allocated = claim(request())
    allocated.status.allocation.CopyFrom(allocation)
    assert [PodClaims(allocated=[allocated]).refusal({}, node) for node in ("n1", "n2")] == [
        "",
        "resourceclaim not available on the node",
    ]


def test_the_order_of_versions() -> None:
    mixed = ["1.10.0", "1.0.0", "1.0.0-beta.11", "1.0.0-alpha.1", "1.2.0", "1.0.0-beta.2", "1.0.0-alpha"]
    ordered = ["1.0.0-alpha", "1.0.0-alpha.1", "1.0.0-beta.2", "1.0.0-beta.11", "1.0.0", "1.2.0", "1.10.0"]
    assert sorted(mixed, key=semver.parse) == ordered


def test_a_node_with_an_earlier_alternative_is_preferred() -> None:
    alternatives = [{"name": name, "deviceClassName": "gpu", "count": n} for name, n in (("two", 2), ("one", 1))]
    inventory = inventory_of([slice_(gpu("a")), slice_(gpu("a"), gpu("b"), node="n2")])
    claimed = PodClaims("", [], [claim({"name": "any", "firstAvailable": alternatives})], inventory, gpus)
    assert [claimed.refusal({}, node) or claimed.preference(node) for node in ("n1", "n2")] == [7, 8]
