"""Huge pages as a resource of nodes and containers, and as the medium of volumes."""

from pathlib import Path
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.validation import validate
from knarr.control.kubelet.decisions import hugepages
from knarr.control.kubelet.node.machine import Machine
from knarr.control.kubelet.node.nodestatus import Identity, RuntimeHealth, node_status
from knarr.protos.k8s import core_v1_pb2 as core

MACHINE = Machine(2, 8 << 30, 100 << 30, "host", "mid", "bid", "6.18", "Debian", "amd64")


def pod(*limits: dict[str, str], **requests: str) -> core.Pod:
    containers = [
        {"name": f"c{index}", "image": "i", "resources": {"limits": container_limits, "requests": requests}}
        for index, container_limits in enumerate(limits)
    ]
    obj: core.Pod = from_json(
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": containers}}
    )
    return obj


def test_huge_pages_are_subtracted_from_allocatable_memory(tmp_path: Path) -> None:
    for kilobytes, number in ((2048, 512), (1048576, 0)):
        (tmp_path / f"hugepages-{kilobytes}kB").mkdir()
        (tmp_path / f"hugepages-{kilobytes}kB/nr_hugepages").write_text(f"{number}\n")
    pages = hugepages.read_hugepages(tmp_path)
    assert pages == (("2Mi", 1 << 30), ("1Gi", 0))
    machine = Machine(**{**vars(MACHINE), "hugepages": pages})
    status = node_status(core.NodeStatus(), Identity("n1", "10.0.0.1"), machine, (), RuntimeHealth(), 0.0)
    allocatable = {name: amount.string for name, amount in status.allocatable.items()}
    assert (allocatable["hugepages-2Mi"], allocatable["hugepages-1Gi"], allocatable["memory"]) == ("1Gi", "0", "7Gi")
    assert status.capacity["memory"].string == "8Gi"


def test_a_container_gets_only_the_pages_that_it_requests() -> None:
    web = pod({"hugepages-2Mi": "4Mi", "cpu": "1"})
    spec = web.spec.containers[0]
    limits = {entry.page_size: entry.limit for entry in hugepages.limits(web, spec, ("2Mi", "1Gi"))}
    assert limits == {"2MB": 4 << 20, "1GB": 0}
    assert hugepages.limits(pod({}), pod({}).spec.containers[0], ()) == []
    web.spec.resources.limits["hugepages-2Mi"].string = "8Mi"
    assert [hugepages.limits(web, own, ())[0].limit for own in (spec, core.Container())] == [4 << 20, 8 << 20]


def test_a_volume_has_the_page_size_that_containers_request() -> None:
    small = {"hugepages-2Mi": "2Mi"}
    both = {"hugepages-2Mi": "2Mi", "hugepages-1Gi": "1Gi"}
    assert hugepages.page_bytes(pod({}, small), "HugePages") == 2 << 20
    assert hugepages.page_bytes(pod(both), "HugePages-1Gi") == 1 << 30
    for limits, medium, message in (
        ({}, "HugePages", "request none"),
        (both, "HugePages", "hugepages-1Gi, hugepages-2Mi"),
        (small, "HugePages-1Gi", "requests hugepages-1Gi"),
    ):
        with pytest.raises(ValueError, match=message):
            hugepages.page_bytes(pod(limits), medium)


@pytest.mark.parametrize(
    ("limits", "requests", "why"),
    [
        ({"hugepages-2Mi": "4Mi", "memory": "1Mi"}, {"hugepages-2Mi": "2Mi"}, "must be equal to hugepages-2Mi limit"),
        ({"hugepages-2Mi": "4Mi"}, {}, "HugePages require cpu or memory"),
        ({"hugepages-2Mi": "4Mi", "memory": "1Mi"}, {"hugepages-2Mi": "4Mi"}, None),
    ],
)
def test_requests_for_pages_equal_their_limits(limits: Any, requests: Any, why: str | None) -> None:
    messages = [error.message for error in validate(pod(limits, **requests)) if "ugepages" in error.message.lower()]
    assert messages == [] if why is None else why in messages[0]
